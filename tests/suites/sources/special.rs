//! Rows that need custom steps.

use crate::client::Got;
use crate::cluster::Cluster;

/// Runs the steps of a row and returns the observation, as `Err` if it contradicts the row.
pub(crate) type Special = fn(&Cluster) -> Result<String, String>;

/// Returns an error that describes the download `what`, unless `is_right`.
pub(crate) fn expect(is_right: bool, what: &str, got: &Got) -> Result<(), String> {
    if is_right {
        return Ok(());
    }
    let left = got.bytes.as_ref().map(Vec::len);
    Err(format!(
        "{what}: exit {:?} after {:.1?} with {left:?} bytes ({})",
        got.code, got.took, got.said
    ))
}

/// Turns an observation into the result of a row.
pub(crate) fn told(is_right: bool, seen: String) -> Result<String, String> {
    if is_right { Ok(seen) } else { Err(seen) }
}
