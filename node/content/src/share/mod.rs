//! Shared folders, on both sides.
//!
//! A folder is a [`List`] and its *parts*. A large file is a part of its own. Small files lie together in *packs*,
//! because a task and a descriptor for each would cost more than their bytes.
//!
//! The sharer turns a [`Tree`] into parts. A receiver fills the draft of an [`OutputFolder`], and [`Unpacker`]s write the
//! small files while their packs arrive.

mod downloaded_files;
mod file_list;
mod folder_scan;
mod output;
mod path_encoding;
mod subpath_lookup;
#[cfg(test)]
mod tests;
mod unpack;

use std::io;
use std::path::Path;

pub use self::file_list::{File, FileOrPack, Folder, Link, List, MAX_LIST_BYTES, MAX_PARTS};
pub use self::folder_scan::{PartFiles, PartSource, Tree, open_file};
pub use self::output::OutputFolder;
pub use self::path_encoding::on_disk;
pub use self::subpath_lookup::FileOrSubfolder;
pub use self::unpack::Unpacker;

/// Adds the path to an error's message.
fn at(path: &Path) -> impl Fn(io::Error) -> io::Error + use<'_> {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", shown(path)))
}

fn invalid(path: &Path, what: &str) -> io::Error {
    let what = format!("{} {what}", shown(path));
    io::Error::new(io::ErrorKind::InvalidInput, what)
}

fn shown(path: &Path) -> String {
    crate::safe_output_path::real(path)
        .to_string_lossy()
        .replace(char::is_control, "?")
}
