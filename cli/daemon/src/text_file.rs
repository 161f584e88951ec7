//! Reads a text file that an argument names.

use std::fs::File;
use std::io;
use std::path::Path;

use anyhow::Context;
use dfnode_base::redact;
use dfnode_node::text;

/// The longest file that is read.
pub(crate) const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// Reads a file, or stdin for `-`, as [`text::read`] does.
pub fn read(path: &Path) -> anyhow::Result<String> {
    read_up_to(path, MAX_FILE_BYTES)
}

/// Like [`read`], with another limit.
pub fn read_up_to(path: &Path, limit: u64) -> anyhow::Result<String> {
    if path == Path::new("-") {
        return text::read(io::stdin(), limit).context("cannot read stdin");
    }
    let read = File::open(path).and_then(|file| text::read(file, limit));
    read.with_context(|| format!("cannot read {}", redact::file_name(path)))
}
