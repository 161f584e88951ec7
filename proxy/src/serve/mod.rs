//! Responds to requests, from the node or from the upstream.

pub(crate) mod blob;
pub(crate) mod checked_blob;
pub(crate) mod download;
pub(crate) mod expect_continue;
pub(crate) mod failover;
pub(crate) mod file;
mod first_request;
pub(crate) mod invalidation;
pub(crate) mod lookup;
pub(crate) mod manifest;
pub(crate) mod multipart;
pub(crate) mod range;
pub(crate) mod relay;
pub(crate) mod sha512;
pub(crate) mod shared_image;
pub(crate) mod sparse;
pub(crate) mod test_image;
pub(crate) mod token;
pub(crate) mod tunnel;
pub(crate) mod uncached;
