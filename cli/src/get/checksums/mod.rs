//! The checksum files that `--digest-from` names.

pub(super) mod file;
pub(super) mod location;
