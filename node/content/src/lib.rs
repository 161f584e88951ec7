//! The caller's side of folders: which files to download, where they go, and which are there already.
//!
//! `local` and `helper` are the two sources that the caller reads itself, with its own rights. [`share`] has both sides
//! of a shared folder.
//!
//! This crate is internal to dfnode and has no stable interface.

pub mod destination;
pub mod helper;
pub mod hub_cache;
pub mod local;
mod selection;
pub mod share;
pub mod stamp;
mod walk;

pub use self::selection::Selection;
pub use self::walk::{Files, Walk, is_folder};
