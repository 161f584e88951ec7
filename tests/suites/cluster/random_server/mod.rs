//! The server and the cases of `random_source`.

pub(crate) mod answers;
pub(crate) mod case;
