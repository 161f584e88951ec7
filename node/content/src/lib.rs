//! What users name, and the files behind it.
//!
//! A [`Target`] is a file, a folder, a model, an image or a share, and [`resolve()`] finds its [`ResolvedFiles`].
//!
//! - [`catalogue`] remembers what each name stood for.
//! - [`image`] has the names, manifests and logins of images. [`registry`] asks for them through [`upstream`], for
//!   preheats and for the proxy alike.
//! - [`file_scheme`] and [`source_helper`] are the two sources that the caller reads itself, with its own rights.
//! - [`share`] has both sides of a shared folder.
//! - [`safe_output_path`], [`hub_cache`] and [`download_stamp`] say where files go, and which are there already.
//! - [`overwrite_check`] gives a new output the owner and the permissions of the old one.
//!
//! This crate is internal to dfnode and has no stable interface.

pub mod catalogue;
pub mod download_stamp;
pub mod file_scheme;
pub mod fs_capabilities;
pub mod hub_cache;
pub mod image;
pub mod overwrite_check;
mod paged_listing;
mod proxy_cluster_ops;
pub mod registry;
mod resolve;
pub mod safe_output_path;
mod selection;
pub mod share;
pub mod source_helper;
mod target;
pub mod upstream;
mod walk;

pub use self::paged_listing::PagedListing;
pub use self::resolve::{File, ResolvedFiles, SourceAccessor, moved, resolve};
pub use self::selection::Selection;
pub use self::target::Target;
