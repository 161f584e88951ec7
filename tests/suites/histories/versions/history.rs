//! The record of one file: what its source answered, what its callers got, and which nodes were absent meanwhile.

use std::ops::Range;
use std::time::Duration;

use crate::timeline::{Absence, Outcome, list_events};

/// The last segment of a URL. All URLs of a file are in one folder.
pub(crate) type Name = &'static str;

/// One content of a file. A rollback brings an earlier number back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Version(pub(crate) usize);

#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    /// In the order of [`Reply::asked`].
    pub(crate) replies: Vec<Reply>,
    pub(crate) changes: Vec<Change>,
    /// The times in which the source failed every request for the file.
    pub(crate) outages: Vec<Range<Duration>>,
    pub(crate) downloads: Vec<Download>,
    pub(crate) absences: Vec<Absence>,
}

/// A request that reached the source, with its response.
#[derive(Debug, Clone)]
pub(crate) struct Reply {
    pub(crate) url: Name,
    /// When the source chose the response.
    pub(crate) asked: Duration,
    /// When the source sent the last byte, or lost the connection.
    pub(crate) ended: Duration,
    pub(crate) says: Says,
    /// The freshness lifetime that remains, or `Duration::MAX` if the response states none.
    pub(crate) lifetime: Duration,
    /// The request's conditions and the response's status and validators, for the report.
    pub(crate) detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Says {
    /// Status 200, 206 or 304.
    Version {
        version: Version,
        is_public: bool,
    },
    Redirect(Name),
    /// Any other status.
    Nothing,
}

/// The source began to serve something else.
#[derive(Debug, Clone)]
pub(crate) struct Change {
    pub(crate) at: Duration,
    pub(crate) kind: &'static str,
    pub(crate) detail: String,
}

/// How a caller downloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// Over the control socket; only the complete file counts.
    File,
    /// Over the control socket; each byte counts as soon as it is readable.
    Stream,
    /// `dfnode get -o FILE --json`.
    GetFile,
    /// `dfnode get -o -`.
    GetStream,
    /// A plain request through the proxy.
    Proxy,
    /// A proxy client asks for the rest with `Range`, as wget and curl do.
    Resume,
    /// A proxy client that has the start of this version asks for the rest with `Range` and `If-Range`, and gets a 206.
    ResumeIfRange(Version),
}

impl Way {
    pub(crate) const fn is_file(self) -> bool {
        matches!(self, Self::File | Self::GetFile)
    }

    pub(crate) const fn is_resumption(self) -> bool {
        matches!(self, Self::Resume | Self::ResumeIfRange(_))
    }

    pub(crate) const fn is_proxied(self) -> bool {
        self.is_resumption() || matches!(self, Self::Proxy)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Download {
    pub(crate) node: usize,
    pub(crate) way: Way,
    pub(crate) url: Name,
    /// The caller's `--max-age`, or the node's.
    pub(crate) max_age: Duration,
    /// Read before the caller sends its request.
    pub(crate) came: Duration,
    /// Read after the caller has its last byte.
    pub(crate) ended: Duration,
    pub(crate) got: Got,
    pub(crate) outcome: Outcome,
    /// Whether `dfnode get` called the version unconfirmed. `None` for other callers.
    pub(crate) says_unconfirmed: Option<bool>,
}

/// The bytes that a caller received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Got {
    /// Too few bytes to tell versions apart.
    Nothing,
    /// The version from the requested offset to its end.
    Whole(Version),
    /// Bytes of the version that stop before its end.
    Part(Version),
    /// Bytes that begin as this version and go on differently.
    Mixture(Version),
    /// Bytes that begin as no version does.
    Garbage,
}

impl Got {
    /// The version of the first bytes.
    pub(crate) const fn version(self) -> Option<Version> {
        match self {
            Self::Whole(version) | Self::Part(version) | Self::Mixture(version) => Some(version),
            Self::Nothing | Self::Garbage => None,
        }
    }
}

impl History {
    /// Lists the events up to `until` in the order of their beginnings, one per line.
    pub(crate) fn to_text(&self, until: Duration) -> String {
        let replies = self.replies.iter().map(|reply| {
            let Reply { url, detail, .. } = reply;
            (reply.asked..reply.ended, format!("source /{url} {detail}"))
        });
        let changes = self.changes.iter().map(|change| {
            let Change { at, kind, detail } = change;
            (*at..*at, format!("CHANGE {kind}: {detail}"))
        });
        let outages = self.outages.iter();
        let outages = outages.map(|during| (during.clone(), "OUTAGE".to_owned()));
        let downloads = self.downloads.iter();
        let downloads = downloads.map(|one| (one.came..one.ended, one.to_text()));
        let events = replies.chain(changes).chain(outages).chain(downloads);
        list_events(events.collect(), &self.absences, until)
    }
}

impl Download {
    pub(crate) fn to_text(&self) -> String {
        let label = match self.says_unconfirmed {
            Some(true) => ", called unconfirmed",
            Some(false) | None => "",
        };
        format!(
            "CALLER on node {}, {:?} of /{}, max-age {:?}: {:?}, {:?}{label}",
            self.node, self.way, self.url, self.max_age, self.outcome, self.got
        )
    }
}
