//! How a node learns that some of its tasks are the parts of shared folders, which only the crates above know.

use std::fmt::Debug;

/// Corrects a count in which each task is one file.
pub trait FileCountCorrector: Debug + Send + Sync {
    /// The number of users' files in a cache that has this many `counted` ones. Blocking.
    fn correct(&self, counted: u64) -> u64;
}
