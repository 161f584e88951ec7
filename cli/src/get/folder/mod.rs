//! Downloads the files of folders and lists of URLs.

pub(super) mod dry_run;
pub(super) mod file_download;
pub(super) mod hub_cache_index;
pub(super) mod listing;
pub(super) mod listing_comparison;
pub(super) mod paging;
pub(crate) mod parallel_downloads;
pub(super) mod plan;
pub(super) mod progress_to_node;
pub(super) mod unlisted_files;
