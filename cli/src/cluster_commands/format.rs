//! Times and tables, as the commands that steer print them.

use std::time::{Duration, UNIX_EPOCH};

use crate::node_commands::table::table;

/// A time in UTC, to the second.
pub(super) fn time(unix_ms: u64) -> String {
    // The formatter takes no later time.
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(1 << 47));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// A table, or a sentence if it has no rows.
pub(super) fn table_or<const N: usize>(
    none: &str,
    heading: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() {
        format!("{none}\n")
    } else {
        table(heading, &rows)
    }
}
