//! Authenticates and encrypts what passes between members.

pub(crate) mod certificate;
pub(crate) mod replay;
pub(crate) mod seal;
pub(crate) mod tls;
