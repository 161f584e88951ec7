//! What every part of a node needs: the clock, memory, limits, safe files and DNS.
//!
//! This crate is internal to dfnode and has no stable interface. `dfnode-node` exports what is public.

pub mod ambient;
pub mod backoff;
pub mod blocking;
pub mod buffers;
pub mod disk;
pub mod dns;
pub mod folder;
pub mod host_local_addresses;
pub mod limits;
pub mod memory;
pub mod memory_budget;
pub mod metrics;
mod operator_warning;
pub mod private_file;
pub mod redact;
pub mod service_user;
pub mod simulated;
pub mod text_encoding;
pub mod trusted_path;
pub mod untrusted_fd;

pub use dfnode_macros::compiled_once;
pub use operator_warning::{Warning, WarningKind};

/// The registry of shared images. Names under `.invalid` never resolve, so it shadows no other.
pub const IMAGE_REGISTRY: &str = "dfnode.invalid";
