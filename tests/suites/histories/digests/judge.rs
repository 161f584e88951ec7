//! Judges the downloads of a [`History`]. It is pure, and knows nothing of the nodes' insides.
//!
//! - A caller whose own authority has never lied receives no wrong byte, even in a failed or partial download.
//! - A successful download of the whole file has the digest, whatever its authority sends.
//! - A caller whom its authority refuses gets nothing. One whose authority has never had any of the content gets none of it.
//! - A download succeeds if its own authority is honest and reachable, and its own node runs. An earlier lie of that
//!   authority excuses only a caller that has received some of it, and those that the proxy cannot tell from that one:
//!   the hub's clients that resume on the same node.
//!
//! Nothing that the other authority does is an excuse. Bytes are judged exactly; only for failures does the judge allow
//! for the time that messages between nodes take.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::time::Duration;

use super::history::{Content, Download, Got, History, Pace, Part, Reply, Way};
use crate::timeline::{
    CALLER_TIMEOUT, Cause, HANG_TIME, Outcome, TRANSIT, calm_time, delays, length,
};

/// Why the rules allow a download.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Allowed {
    Right,
    /// No digest covers a range, so it is as wrong as the caller's own authority.
    RangeOfOwnLiar,
    Cancelled,
    Refused,
    FailedWithLie,
    FailedWithSource,
    FailedWithNode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Violation {
    /// The caller of an honest authority received a wrong byte.
    AlteredBytes,
    /// A success with a whole file that lacks the digest, or with less than an honest authority's range.
    FalseSuccess,
    /// A caller received bytes that its authority would not or could not give it.
    Leak,
    /// A failure, although the caller's authority was honest and reachable.
    NeedlessFailure,
    /// A download from such an authority took [`HANG_TIME`], whether or not it ended.
    Hang,
}

pub(crate) type Verdict = Result<Allowed, Violation>;

/// Returns a verdict for each download, in order.
pub(crate) fn judge(history: &History) -> Vec<Verdict> {
    let delays = &delays(&history.absences);
    let verdict = |download| {
        Judge {
            history,
            delays,
            download,
        }
        .verdict()
    };
    history.downloads.iter().map(verdict).collect()
}

struct Judge<'a> {
    history: &'a History,
    /// The times that are not calm.
    delays: &'a [Range<Duration>],
    download: &'a Download,
}

impl Judge<'_> {
    fn verdict(&self) -> Verdict {
        let download = self.download;
        let Got {
            right,
            wrong,
            missing,
        } = download.got;
        let mut contents = self.replies().filter_map(|reply| reply.content);
        let has_content = contents.any(|content| content != Content::Unrelated);
        if (!download.is_admitted && right + wrong > 0) || (!has_content && right > 0) {
            return Err(Violation::Leak);
        }
        let has_lied = self.lies().next().is_some();
        if wrong > 0 && !has_lied {
            return Err(Violation::AlteredBytes);
        }
        let is_late = calm_time(self.delays, download.during.clone()) >= HANG_TIME;
        match download.outcome {
            Outcome::Done if wrong + missing > 0 => {
                if has_lied && download.part != Part::Whole {
                    Ok(Allowed::RangeOfOwnLiar)
                } else {
                    Err(Violation::FalseSuccess)
                }
            }
            Outcome::Hung if is_late && !self.met_outage() => Err(Violation::Hang),
            Outcome::Done if is_late && self.excuse().is_none() => Err(Violation::Hang),
            Outcome::Done => Ok(Allowed::Right),
            Outcome::Cancelled => Ok(Allowed::Cancelled),
            Outcome::Failed(_) => self.excuse().ok_or(Violation::NeedlessFailure),
            Outcome::Hung => self.excuse().ok_or(Violation::Hang),
        }
    }

    fn excuse(&self) -> Option<Allowed> {
        if !self.download.is_admitted {
            Some(Allowed::Refused)
        } else if self.met_lie() || self.may_resume_a_lie() {
            Some(Allowed::FailedWithLie)
        } else if self.met_outage() {
            Some(Allowed::FailedWithSource)
        } else {
            self.lost_node().then_some(Allowed::FailedWithNode)
        }
    }

    fn met_lie(&self) -> bool {
        self.download.got.wrong > 0 || self.lies().any(|lie| self.met(&lie.during))
    }

    /// Whether it resumes at a proxy that has given some client the beginning of a lie.
    fn may_resume_a_lie(&self) -> bool {
        let own = self.download;
        let is_spoilt = |download: &Download| {
            (download.node, download.authority) == (own.node, own.authority)
                && matches!(download.way, Way::Hub | Way::Blob)
                && download.during.start < own.during.end
                && !matches!(download.outcome, Outcome::Done)
                && download.got.right + download.got.wrong > 0
                && Judge { download, ..*self }.met_lie()
        };
        matches!((own.way, own.part), (Way::Hub, Part::Rest(_)))
            && self.history.downloads.iter().any(is_spoilt)
    }

    /// What the caller's own authority answered to anybody before the download ended.
    fn replies(&self) -> impl Iterator<Item = &Reply> {
        let Download {
            authority, during, ..
        } = self.download;
        let replies = self.history.replies.iter();
        replies
            .filter(move |reply| reply.authority == *authority && reply.during.start <= during.end)
    }

    fn lies(&self) -> impl Iterator<Item = &Reply> {
        self.replies()
            .filter(|reply| reply.content.is_some_and(|it| it != Content::Right))
    }

    /// Whether the caller's own authority was down, or would not have finished.
    fn met_outage(&self) -> bool {
        self.history.phases.iter().any(|phase| {
            phase.authority == self.download.authority
                && phase.pace != Pace::Slow
                && self.met(&phase.during)
        })
    }

    /// Whether `span` touches the download, or ended so shortly before that the news was still in transit.
    fn met(&self, span: &Range<Duration>) -> bool {
        let Range { start, end } = self.download.during;
        span.start <= end && calm_time(self.delays, span.end..start) <= TRANSIT
    }

    /// Whether the caller's own node stopped, or stood still for long.
    fn lost_node(&self) -> bool {
        let Range { start, end } = self.download.during;
        self.history.absences.iter().any(|absence| {
            let loses_callers = match absence.cause {
                Cause::Restarted | Cause::Killed => true,
                Cause::Paused | Cause::Slow => length(&absence.during) >= CALLER_TIMEOUT,
                Cause::CutOff | Cause::Suspected => false,
            };
            let is_meanwhile = absence.during.start <= end && start <= absence.during.end;
            absence.node == self.download.node && loses_callers && is_meanwhile
        })
    }
}
