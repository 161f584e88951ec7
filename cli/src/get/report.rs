//! The result of a download, as a summary line or a JSON object.

use std::path::Path;
use std::time::Duration;

use dfnode_node::get::{GetProgress, GetSummary};
use indicatif::{BinaryBytes, HumanBytes};
use serde::Serialize;
use url::Url;

use crate::exit::{Exit, ExitError};

/// The object that `--json` prints.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Report {
    url: String,
    pub(super) output: String,
    bytes: u64,
    seconds: f64,
    from_peers: u64,
    /// What `from_peers` took on the link, after compression and deltas, if that is known.
    from_peers_on_wire: Option<u64>,
    pub(super) from_source: u64,
    /// The part of `from_source` that a parent cluster has supplied, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) from_parent: Option<u64>,
    from_cache: u64,
    peers: u32,
    digest: Option<String>,
    exit: u8,
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    pub(super) unconfirmed: bool,
    /// Whether the output was there already.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unchanged: bool,
    /// Whether `from_source` includes what a parent cluster has sent.
    #[serde(skip)]
    pub(super) has_parent: bool,
    /// The age of the oldest confirmation that was used instead of asking the source.
    #[serde(skip)]
    pub(super) confirmed_seconds_ago: Option<u64>,
}

impl Report {
    /// Creates an empty report.
    pub(super) fn new(url: &Url, output: &Path) -> Self {
        Self {
            url: shown(url),
            output: output.display().to_string(),
            bytes: 0,
            seconds: 0.0,
            from_peers: 0,
            from_peers_on_wire: Some(0),
            from_source: 0,
            from_parent: None,
            from_cache: 0,
            peers: 0,
            digest: None,
            exit: Exit::Other.code(),
            error: None,
            note: None,
            unconfirmed: false,
            unchanged: false,
            has_parent: false,
            confirmed_seconds_ago: None,
        }
    }

    /// The report of a file that a dry run has found.
    pub(super) fn planned(url: &Url, output: &Path, length: Option<u64>) -> Self {
        Self {
            bytes: length.unwrap_or_default(),
            exit: Exit::Ok.code(),
            ..Self::new(url, output)
        }
    }

    /// The report of a file that could not be begun.
    pub(super) fn failed(url: &Url, output: &Path, failure: &ExitError) -> Self {
        Self {
            exit: failure.exit.code(),
            error: Some(format!("{:#}", failure.error)),
            ..Self::new(url, output)
        }
    }

    /// Records that the output is there already.
    pub(super) fn set_unchanged(&mut self, length: Option<u64>) {
        (self.unchanged, self.bytes) = (true, length.unwrap_or_default());
    }

    /// The bytes that were written.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn took(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    pub(super) const fn is_unchanged(&self) -> bool {
        self.unchanged
    }

    /// Adds the bytes that another download has moved.
    pub(super) fn add(&mut self, other: &Self) {
        self.bytes += if other.unchanged { 0 } else { other.bytes };
        self.from_peers += other.from_peers;
        let both = self.from_peers_on_wire.zip(other.from_peers_on_wire);
        self.from_peers_on_wire = both.map(|(own, other)| own + other);
        self.from_source += other.from_source;
        if let Some(bytes) = other.from_parent {
            *self.from_parent.get_or_insert(0) += bytes;
        }
        self.from_cache += other.from_cache;
        self.peers = self.peers.max(other.peers);
        self.has_parent |= other.has_parent;
        self.confirmed_seconds_ago = self.confirmed_seconds_ago.max(other.confirmed_seconds_ago);
    }

    /// Formats the summary line for `files`, of which some are `unchanged`.
    pub(super) fn line_of_many(&self, files: usize, unchanged: usize) -> String {
        let count = if files == 1 {
            "1 file".to_owned()
        } else {
            format!("{files} files")
        };
        match unchanged {
            0 => format!("{}: {count}, {}", self.output, self.figures()),
            _ if unchanged == files => format!("{}: {count}, unchanged{}", self.output, self.age()),
            _ => format!(
                "{}: {count}, {unchanged} unchanged, {}",
                self.output,
                self.figures()
            ),
        }
    }

    /// Records progress.
    pub(super) fn progress(&mut self, progress: &GetProgress) {
        self.bytes = progress.done_bytes;
        self.from_peers = progress.from_peers;
        self.set_saved(None);
        self.from_source = progress.from_source;
        self.from_cache = progress.from_cache;
        self.peers = progress.peers;
    }

    /// Records the summary of a successful download.
    pub(super) fn summary(&mut self, summary: &GetSummary) {
        self.bytes = summary.bytes;
        self.from_peers = summary.from_peers;
        self.set_saved(None);
        self.from_source = summary.from_source;
        self.from_cache = summary.from_cache;
        self.peers = summary.peers;
        self.digest = summary.digest.as_ref().map(ToString::to_string);
        self.doubts(summary);
    }

    /// Records how many of the bytes from peers did not cross the link, or that this is unknown.
    pub(super) fn set_saved(&mut self, saved: Option<u64>) {
        self.from_peers_on_wire = match self.from_peers {
            0 => Some(0),
            plain => saved.map(|saved| plain.saturating_sub(saved)),
        };
    }

    /// Records what the node could not confirm.
    pub(super) fn doubts(&mut self, summary: &GetSummary) {
        self.note.clone_from(&summary.note);
        self.unconfirmed = summary.is_unconfirmed();
        if self.unconfirmed {
            // Older clients compare the node's words, which call even a pinned version the newest.
            let note = "this version is unconfirmed: the source is down or may not be asked, so there may be a newer one";
            self.note = Some(note.to_owned());
        }
    }

    /// Adds to the node's notice.
    pub(super) fn add_note(&mut self, note: Option<String>) {
        let both = self.note.take().into_iter().chain(note);
        self.note = both.reduce(|first, second| format!("{first}; {second}"));
    }

    /// Records a digest that this process has checked.
    pub(super) fn verified(&mut self, digest: String) {
        self.digest = Some(digest);
        self.confirmed_seconds_ago = None;
    }

    /// Returns the node's notice about a successful download, if any.
    pub(super) fn note(&self) -> Option<&str> {
        self.note.as_deref()
    }

    /// Records the duration and outcome.
    pub(super) fn end(&mut self, seconds: f64, outcome: &Result<Exit, ExitError>) {
        self.seconds = seconds;
        match outcome {
            Ok(exit) => self.exit = exit.code(),
            Err(failure) => {
                self.exit = failure.exit.code();
                self.error = Some(format!("{:#}", failure.error));
            }
        }
    }

    /// Formats the summary line.
    pub(super) fn line(&self) -> String {
        if self.unchanged {
            let checked = self.digest.as_ref().map_or("", |_| "; digest verified");
            return format!("{}: unchanged{checked}{}", self.output, self.age());
        }
        format!("{}: {}", self.output, self.figures())
    }

    fn figures(&self) -> String {
        let on_wire = match self.from_peers_on_wire {
            Some(bytes) if bytes < self.from_peers => format!(" ({} on the wire)", size(bytes)),
            _ => String::new(),
        };
        let from_parent = self.from_parent.unwrap_or(0);
        let from_source = self.from_source.saturating_sub(from_parent);
        let or_parent = if self.has_parent && self.from_parent.is_none() {
            " or the parent cluster"
        } else {
            ""
        };
        let parts = [
            (
                self.from_peers,
                format!(
                    "{} from {}{on_wire}",
                    size(self.from_peers),
                    peers(self.peers)
                ),
            ),
            (
                from_parent,
                format!("{} from the parent cluster", size(from_parent)),
            ),
            (
                from_source,
                format!("{} from the source{or_parent}", size(from_source)),
            ),
            (
                self.from_cache,
                format!("{} from the cache", size(self.from_cache)),
            ),
        ];
        let parts: Vec<_> = parts
            .into_iter()
            .filter(|(bytes, _)| *bytes > 0)
            .map(|(_, text)| text)
            .collect();
        let split = if parts.is_empty() {
            String::new()
        } else {
            format!(": {}", parts.join(", "))
        };
        let rate = HumanBytes(rate(self.bytes, self.seconds));
        let checked = if self.digest.is_some() && (self.note.is_none() || self.unconfirmed) {
            "; digest verified"
        } else {
            ""
        };
        format!(
            "{} in {:.1} s ({rate}/s){split}{checked}{}",
            size(self.bytes),
            self.seconds,
            self.age()
        )
    }

    fn age(&self) -> String {
        let words = |seconds| format!("; last checked with the source {seconds} s ago");
        self.confirmed_seconds_ago.map_or_default(words)
    }
}

/// Returns the URL without user and password.
fn shown(url: &Url) -> String {
    let mut url = url.clone();
    // These fail only for URLs without a host, which are refused earlier.
    let _ = url.set_username("");
    let _ = url.set_password(None);
    url.into()
}

fn size(bytes: u64) -> BinaryBytes {
    BinaryBytes(bytes)
}

fn peers(count: u32) -> String {
    if count == 1 {
        "1 peer".to_owned()
    } else {
        format!("{count} peers")
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    clippy::cast_sign_loss,
    reason = "the rate is only displayed"
)]
fn rate(bytes: u64, seconds: f64) -> u64 {
    (bytes as f64 / seconds.max(1e-3)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        Report::new(
            &"https://me:secret@host/a?b".parse().unwrap(),
            Path::new("a"),
        )
    }

    #[test]
    fn json_has_documented_fields_and_no_password() {
        let mut report = report();
        report.summary(&GetSummary {
            bytes: 3,
            from_peers: 1,
            from_source: 2,
            peers: 1,
            ..GetSummary::default()
        });
        report.end(0.5, &Ok(Exit::Ok));
        let value = serde_json::to_value(&report).unwrap();
        let keys: Vec<_> = value.as_object().unwrap().keys().cloned().collect();
        let documented = [
            "url",
            "output",
            "bytes",
            "seconds",
            "from_peers",
            "from_peers_on_wire",
            "from_source",
            "from_cache",
            "peers",
            "digest",
            "unconfirmed",
            "exit",
            "error",
        ];
        assert!(
            documented
                .iter()
                .all(|key| keys.contains(&(*key).to_owned()))
                && keys.len() == documented.len()
        );
        assert_eq!(value["url"], "https://host/a?b");
        assert_eq!(value["exit"], 0);
    }

    #[test]
    fn json_includes_the_error_message() {
        let mut report = report();
        report.end(0.5, &Err(ExitError::usage("no")));
        let value = serde_json::to_value(&report).unwrap();
        assert_eq!((&value["exit"], &value["error"]), (&2.into(), &"no".into()));
    }

    #[test]
    fn json_includes_the_note() {
        let mut report = report();
        report.summary(&GetSummary {
            note: Some("another digest".to_owned()),
            ..GetSummary::default()
        });
        let value = serde_json::to_value(&report).unwrap();
        assert_eq!(value["note"], "another digest");
    }

    #[test]
    fn bytes_on_the_wire_add_up_if_known() {
        let (mut total, mut file) = (report(), report());
        file.from_peers = 1024;
        for (saved, ending) in [
            (Some(0), "peers"),
            (Some(512), "peers (1.50 KiB on the wire)"),
            (None, "peers"),
        ] {
            file.set_saved(saved);
            total.add(&file);
            assert!(total.line().ends_with(ending), "{}", total.line());
        }
    }

    #[test]
    fn the_line_names_only_where_bytes_came_from() {
        let mut report = report();
        report.summary(&GetSummary {
            bytes: 2048,
            from_peers: 2048,
            peers: 2,
            ..GetSummary::default()
        });
        report.end(1.0, &Ok(Exit::Ok));
        assert_eq!(
            report.line(),
            "a: 2.00 KiB in 1.0 s (2.00 KiB/s): 2.00 KiB from 2 peers"
        );
    }
}
