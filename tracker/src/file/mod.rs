//! What identifies a file and its versions, and how it is divided.

pub(crate) mod blocks;
pub(crate) mod digest_ledger;
pub(crate) mod ids;
pub(crate) mod layout;
pub(crate) mod meta;
pub(crate) mod signed_url;
pub(crate) mod version_rule;
pub(crate) mod wanted_ranges;
pub(crate) mod window;
