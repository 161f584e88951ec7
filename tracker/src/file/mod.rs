//! What identifies a file and its versions, and how it is divided.

pub(crate) mod block_set;
pub(crate) mod digest_ledger;
pub(crate) mod ids;
pub(crate) mod layout;
pub(crate) mod memory_window;
pub(crate) mod meta;
pub(crate) mod signed_url;
pub(crate) mod version_rule;
pub(crate) mod wanted_ranges;
