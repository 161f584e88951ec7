//! Decides which TLS connections are intercepted, and issues their certificates.

pub(crate) mod ca;
pub(crate) mod client_identity;
pub(crate) mod hello;
pub(crate) mod host_trust;
pub(crate) mod leaf;
pub(crate) mod registry_probe;
pub(crate) mod rejections;
