//! Finds and lists what the store has.

pub(crate) mod locate;
pub(crate) mod search;
pub(crate) mod url_filter;
pub(crate) mod view;
