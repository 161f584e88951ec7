//! Finds and lists what the store has.

pub(crate) mod locate;
pub(crate) mod report_types;
pub(crate) mod search;
pub(crate) mod url_filter;
