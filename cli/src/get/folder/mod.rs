//! Downloads the files of folders and lists of URLs.

pub(crate) mod batch;
pub(super) mod dry_run;
pub(super) mod hub_tree;
pub(super) mod item;
pub(super) mod listed_files;
pub(super) mod listing;
pub(super) mod paging;
pub(super) mod plan;
pub(super) mod progress_report;
pub(super) mod unlisted_files;
