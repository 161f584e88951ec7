//! Shortens the tables of engines, vendors and installations whose rows are dear.

use crate::sizes::full;

/// Returns the first of `rows`, or all of them with `DFNODE_FULL=1`.
pub fn first_or_all<T>(rows: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    rows.into_iter().take(if full() { usize::MAX } else { 1 })
}
