//! Reads and writes the blocks of cached files.

pub(crate) mod committer;
pub(crate) mod disk_rate;
pub(crate) mod files;
pub(crate) mod progress;
pub(crate) mod put;
pub(crate) mod read;
pub(crate) mod read_all;
pub(crate) mod read_range;
pub(crate) mod room_for_clients;
pub(crate) mod writer;
