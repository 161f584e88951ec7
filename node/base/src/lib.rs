//! What every part of a node needs: the clock, memory, limits, safe files and DNS.
//!
//! This crate is internal to dfnode and has no stable interface. `dfnode-node` exports what is public.

pub mod ambient;
pub mod backoff;
pub mod blocking;
pub mod budget;
pub mod buffers;
pub mod descriptor;
pub mod disk;
pub mod folder;
pub mod limits;
pub mod locality;
pub mod lookup;
pub mod memory;
pub mod metrics;
pub mod private_file;
pub mod redact;
pub mod service_user;
pub mod simulated;
pub mod text;
pub mod trusted_path;
mod warning;

pub use dfnode_macros::compiled_once;
pub use warning::{Warning, WarningKind};

/// The registry of shared images. Names under `.invalid` never resolve, so it shadows no other.
pub const IMAGE_REGISTRY: &str = "dfnode.invalid";
