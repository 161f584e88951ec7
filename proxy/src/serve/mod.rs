//! Responds to requests, from the node or from the upstream.

mod authorizing_request;
pub(crate) mod bad_sha512_copies;
pub(crate) mod blob;
pub(crate) mod bypassed_versions;
pub(crate) mod checked_blob;
pub(crate) mod download;
pub(crate) mod expect_continue;
pub(crate) mod failover;
pub(crate) mod file;
pub(crate) mod manifest;
pub(crate) mod multipart;
pub(crate) mod ping_and_head;
pub(crate) mod range;
pub(crate) mod refusal_invalidation;
pub(crate) mod relay;
pub(crate) mod shared_image;
pub(crate) mod sparse_range_bypass;
pub(crate) mod test_image;
pub(crate) mod token_coalescing;
pub(crate) mod tunnel;
