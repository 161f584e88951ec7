//! What the proxy knows about registries: their paths, credentials, authorizations and tokens.

pub(crate) mod authorization_cache;
pub(crate) mod base;
pub(crate) mod credential;
pub(crate) mod images;
pub(crate) mod path;
pub(crate) mod sha512;
pub(crate) mod token_state;
