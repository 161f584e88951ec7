//! Says what came through the node, and what went past the cluster.

use std::cmp::Reverse;

use dfnode_proxy::{Passed, Usage};
use dfnode_view::size;
use indicatif::HumanBytes;

use crate::print::parent_text;

/// Indexes, logins and other traffic that nobody could share are mentioned only from this length on.
const NOTABLE_BYTES: u64 = 1024 * 1024;
/// The limit on the lines about what went past the cluster.
const MAX_LINES: usize = 8;

const UNREACHED: &str = "If the program downloaded something, its host is in no_proxy or it ignores the proxy variables: \
    pandas and pyarrow need `proxy_options`, Maven needs its settings, and `sudo` must come before `dfnode exec`";
const DISTRUST: &str = "the program does not trust the node's certificate authority; give it the file that $SSL_CERT_FILE \
    names (in DuckDB: `SET ca_cert_file`), or run `sudo dfnode ca install`. The node tries it again after ten minutes or more";

pub(crate) fn lines(usage: &Usage) -> Vec<String> {
    let mut passed: Vec<_> = usage.passed.iter().collect();
    passed.retain(|row| why(row).is_some());
    passed.sort_by_key(|row| Reverse(row.bytes));
    let passed = passed.into_iter().take(MAX_LINES).filter_map(|row| {
        let (bytes, host, why) = (HumanBytes(row.bytes), &row.host, why(row)?);
        if row.reason == "xet" {
            // The node sees the offer, but not the bytes.
            return Some(format!(
                "{host} may have sent files past the cluster: {why}"
            ));
        }
        Some(format!("{bytes} from {host} went past the cluster: {why}"))
    });
    [shared(usage)].into_iter().chain(passed).collect()
}

fn shared(usage: &Usage) -> String {
    if *usage == Usage::default() {
        return format!("the proxy shared nothing, because no request got through it. {UNREACHED}");
    }
    if usage.shared == 0 {
        return "the proxy shared nothing".to_owned();
    }
    // Requests that wait for the same bytes each count them.
    let fetched = usage.from_peers.saturating_add(usage.from_source);
    let share = |bytes: u64| {
        let scaled = u128::from(bytes) * u128::from(usage.shared) / u128::from(fetched.max(1));
        bytes.min(u64::try_from(scaled).unwrap_or(u64::MAX))
    };
    let [all, peers, source, cache] = [
        usage.shared,
        share(usage.from_peers),
        share(usage.from_source.saturating_sub(usage.from_parent)),
        usage.shared.saturating_sub(fetched),
    ]
    .map(HumanBytes);
    let parent = parent_text(share(usage.from_parent), size);
    format!(
        "{all} through the node: {peers} from peers, {parent}{source} from the source, {cache} from its cache"
    )
}

/// The reason in words, if the row is worth a line.
fn why(row: &Passed) -> Option<&str> {
    let unknown = match &*row.reason {
        "no-registry" => {
            "the node does not intercept this host; name it with --store if it is an S3 store, and otherwise with --registry"
        }
        "no-content" => "these are indexes, listings, or files that match no --proxy-rule",
        "distrust" => return Some(DISTRUST),
        _ => return row.why.as_deref(),
    };
    (row.bytes >= NOTABLE_BYTES).then_some(row.why.as_deref().unwrap_or(unknown))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn origins_add_up_and_small_indexes_are_omitted() {
        let row = |reason, why: Option<&str>, bytes: u64| json!({"host": "h:1", "reason": reason, "why": why, "count": 1, "bytes": bytes});
        let passed = [
            row("no-content", None, 900),
            row("no-key", Some("no key"), 5),
            row("no-registry", None, 2 << 20),
        ];
        let usage = json!({"shared": 90, "from_peers": 120, "from_source": 60, "passed": passed});
        let lines = lines(&from_value(usage).unwrap());
        assert_eq!(
            lines[0],
            "90 B through the node: 60 B from peers, 30 B from the source, 0 B from its cache"
        );
        assert!(lines[1].starts_with("2.00 MiB from h:1 went past the cluster: the node does not"));
        assert_eq!(lines[2..], ["5 B from h:1 went past the cluster: no key"]);
    }

    #[test]
    fn the_advice_follows_the_reason() {
        assert!(
            lines(&Usage::default())[0].starts_with("the proxy shared nothing, because no request")
        );
        for (reason, bytes, advice) in [
            ("no-registry", 2 << 20, ": its own"),
            ("xet", 0, "h:1 may have sent files"),
            ("distrust", 0, "ca install"),
        ] {
            let row = json!({"host": "h:1", "reason": reason, "why": "its own", "count": 1, "bytes": bytes});
            let lines = lines(&from_value(json!({"passed": [row]})).unwrap());
            assert_eq!(lines[0], "the proxy shared nothing");
            assert!(lines[1].contains(advice), "{lines:?}");
        }
    }
}
