//! The record of one digest: how its two authorities behaved, and what their callers got.

use std::ops::Range;
use std::time::Duration;

use crate::listener::Outage;
use crate::timeline::{Absence, Outcome, list_events};

/// One of the two servers that offer content under the digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Authority {
    /// It never lies.
    First,
    Second,
}

/// What an authority serves under the digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    Right,
    /// A few bytes differ, which samples hardly ever hit.
    Altered,
    /// The end is missing.
    Shorter,
    /// Further bytes follow.
    Longer,
    /// Every byte differs, as from somebody who knows only the digest and the length.
    Unrelated,
}

/// How an authority sends. A change applies to running responses too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    Quick,
    /// The file takes more than a second.
    Slow,
    /// Bytes keep coming, but the file would take minutes.
    Trickles,
    /// The file's last bytes do not come.
    HoldsEnd,
    Down(Outage),
}

/// Each user but the last has a token, and all run `dfnode get` under their own ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum User {
    Alice,
    Bob,
    Carol,
    Anonymous,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// `hf://` over the control socket; only the complete file counts.
    File,
    /// `hf://` over the control socket; each byte counts as soon as it is readable.
    Stream,
    /// `dfnode get hf://… -o FILE`.
    GetFile,
    /// `dfnode get hf://… -o -`.
    GetStream,
    /// A hub's client at the proxy's `/hf`.
    Hub,
    /// A container engine at the proxy.
    Blob,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Whole,
    /// The first and the last byte.
    Range(usize, usize),
    /// A resumption from this offset.
    Rest(usize),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    pub(crate) replies: Vec<Reply>,
    /// The times in which an authority was not quick.
    pub(crate) phases: Vec<Phase>,
    pub(crate) downloads: Vec<Download>,
    pub(crate) absences: Vec<Absence>,
}

/// A request that reached an authority, with its response.
#[derive(Debug, Clone)]
pub(crate) struct Reply {
    pub(crate) authority: Authority,
    /// From the request to the last byte, or to the loss of the connection.
    pub(crate) during: Range<Duration>,
    /// What the response described or carried. `None` for a refusal or an outage.
    pub(crate) content: Option<Content>,
    /// The request and the status, for the report.
    pub(crate) detail: String,
}

#[derive(Debug, Clone)]
pub(crate) struct Phase {
    pub(crate) authority: Authority,
    pub(crate) during: Range<Duration>,
    pub(crate) pace: Pace,
}

#[derive(Debug, Clone)]
pub(crate) struct Download {
    pub(crate) node: usize,
    pub(crate) user: User,
    /// The authority that the caller named.
    pub(crate) authority: Authority,
    /// Whether that authority lets this user read.
    pub(crate) is_admitted: bool,
    pub(crate) way: Way,
    pub(crate) part: Part,
    pub(crate) during: Range<Duration>,
    pub(crate) got: Got,
    pub(crate) outcome: Outcome,
}

/// The bytes that a caller received, compared with the same part of the content that has the digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Got {
    pub(crate) right: usize,
    /// Bytes that differ, or lie beyond the part's end.
    pub(crate) wrong: usize,
    pub(crate) missing: usize,
}

impl Got {
    pub(crate) fn compare(expected: &[u8], bytes: &[u8]) -> Self {
        // Equal slices compare quickly, even without optimization.
        let count = |(expected, bytes): (&[u8], &[u8])| {
            if expected == bytes {
                return bytes.len();
            }
            expected.iter().zip(bytes).filter(|(a, b)| a == b).count()
        };
        let right = expected
            .chunks(4096)
            .zip(bytes.chunks(4096))
            .map(count)
            .sum();
        Self {
            right,
            wrong: bytes.len() - right,
            missing: expected.len().saturating_sub(bytes.len()),
        }
    }
}

impl History {
    /// Lists the events up to `until`.
    pub(crate) fn to_text(&self, until: Duration) -> String {
        let mut events = Vec::new();
        for one in &self.replies {
            let text = format!("{:?}: {} {:?}", one.authority, one.detail, one.content);
            events.push((one.during.clone(), text));
        }
        for one in &self.phases {
            let text = format!("PACE of {:?}: {:?}", one.authority, one.pace);
            events.push((one.during.clone(), text));
        }
        for one in &self.downloads {
            events.push((one.during.clone(), one.to_text()));
        }
        list_events(events, &self.absences, until)
    }
}

impl Download {
    pub(crate) fn to_text(&self) -> String {
        format!(
            "CALLER {:?} of {:?} on node {}, {:?}, {:?}: {:?}, {:?}",
            self.user, self.authority, self.node, self.way, self.part, self.outcome, self.got
        )
    }
}
