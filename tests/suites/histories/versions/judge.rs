//! Judges the downloads of a [`History`] by the rule for versions. It is pure, and knows nothing of the nodes' insides.
//!
//! - A successful download is one whole version.
//! - A caller gets its first byte only of a version that the source named, at every hop from the caller's URL, in reply
//!   to requests that came at most `max-age` before the caller. The shortest lifetime of any hop lowers `max-age`.
//! - While the source fails, a caller may get an unconfirmed public version, and `dfnode get` says so. That version is
//!   not older than one that the caller's node, or a node that stayed reachable, has delivered.
//! - A download succeeds if the source and the node are reachable. A stream may fail if the file changes under it.
//!
//! The age of a confirmation is judged exactly. For the end of an outage and the order of versions, the judge allows for
//! the time for which paused, slow or cut-off nodes can have held a message up, and for [`TRANSIT`] beyond that. A busy
//! machine thus makes the judge more lenient, never stricter.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::time::Duration;

use super::history::{Download, Got, History, Name, Reply, Says, Version, Way};
use crate::timeline::{
    CALLER_TIMEOUT, Cause, HANG_TIME, Outcome, TRANSIT, calm_time, delay, delays, length, overlap,
};

/// The messages that an age travels in: from the reader to the coordinator, to its backup, and to the caller's node.
const HOPS: u32 = 3;
/// The time after its absence until a node counts as reachable for its peers.
const REJOIN_TIME: Duration = Duration::from_secs(5);
/// A node that stands still for this long may see its check of the source time out.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// A download to a file may give up after this many changes.
const MAX_CHANGES: usize = 3;

/// Why the rule allows a download.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Allowed {
    /// The source named the version in time.
    Confirmed,
    /// The source failed, and the version is the newest within reach.
    Unconfirmed,
    CancelledWithoutBytes,
    FailedWithSource,
    FailedWithNode,
    FailedWithChange,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Violation {
    /// A success with bytes of two versions.
    Mixture,
    /// A success with missing bytes, or bytes of no version.
    WrongBytes,
    /// The source did not name the version in time, although it was reachable.
    Stale,
    /// An unconfirmed version that is not public.
    UnconfirmedPrivate,
    /// An unconfirmed version that `dfnode get` did not call so.
    UnconfirmedInSilence,
    /// An unconfirmed version, although this node had delivered a newer one.
    WentBack,
    /// An unconfirmed version, although a reachable node had delivered a newer one.
    OlderThanPeer,
    /// A failure, although the source and the node were reachable.
    NeedlessFailure,
    Hang,
}

pub(crate) type Verdict = Result<Allowed, Violation>;

/// Returns a verdict for each download, in order.
pub(crate) fn judge(history: &History) -> Vec<Verdict> {
    let judge = Judge {
        history,
        delays: delays(&history.absences),
    };
    let downloads = history.downloads.iter();
    downloads.map(|download| judge.verdict(download)).collect()
}

struct Judge<'a> {
    history: &'a History,
    /// The times that are not calm: sorted and disjoint.
    delays: Vec<Range<Duration>>,
}

/// A chain of replies that leads from a caller's URL to a version.
struct Confirmation<'a> {
    /// When the first hop was asked.
    asked: Duration,
    /// The shortest lifetime of any hop.
    lifetime: Duration,
    last: &'a Reply,
}

impl Confirmation<'_> {
    fn is_timely_for(&self, download: &Download) -> bool {
        download.came.saturating_sub(self.asked) <= download.max_age.min(self.lifetime)
    }
}

impl Judge<'_> {
    fn verdict(&self, download: &Download) -> Verdict {
        let excuse = match (&download.outcome, download.got) {
            (_, Got::Garbage) | (Outcome::Done, Got::Nothing | Got::Part(_)) => {
                return Err(Violation::WrongBytes);
            }
            (Outcome::Done, Got::Mixture(_)) => return Err(Violation::Mixture),
            (Outcome::Done, Got::Whole(version)) => {
                if matches!(download.way, Way::ResumeIfRange(start) if start != version) {
                    return Err(Violation::Mixture);
                }
                None
            }
            (Outcome::Cancelled, _) => None,
            (Outcome::Failed(_), _) => Some(self.excuse_failure(download)?),
            (Outcome::Hung, _) => {
                if calm_time(&self.delays, download.came..download.ended) >= HANG_TIME {
                    return Err(Violation::Hang);
                }
                Some(Allowed::FailedWithNode)
            }
        };
        let version = download.got.version();
        let allowed = version.map(|version| self.allow(download, version));
        let allowed = allowed.transpose()?;
        Ok(excuse.or(allowed).unwrap_or(Allowed::CancelledWithoutBytes))
    }

    fn allow(&self, download: &Download, version: Version) -> Verdict {
        let confirmations = self.confirmations(download, version);
        if confirmations.iter().any(|one| one.is_timely_for(download)) {
            return Ok(Allowed::Confirmed);
        }
        if confirmations.is_empty() || !self.may_be_unconfirmed(download) {
            return Err(Violation::Stale);
        }
        let is_public = |confirmation: &Confirmation<'_>| matches!(confirmation.last.says, Says::Version { is_public, .. } if is_public);
        if !confirmations.iter().any(is_public) {
            return Err(Violation::UnconfirmedPrivate);
        }
        self.check_newest(download, version)?;
        if download.outcome == Outcome::Done && download.says_unconfirmed == Some(false) {
            return Err(Violation::UnconfirmedInSilence);
        }
        Ok(Allowed::Unconfirmed)
    }

    /// Lists the chains from the download's URL to `version` that were complete before the download ended.
    fn confirmations(&self, download: &Download, version: Version) -> Vec<Confirmation<'_>> {
        let mut found = Vec::new();
        for last in self.replies_naming(version, download.ended) {
            let mut confirmation = Confirmation {
                asked: last.asked,
                lifetime: last.lifetime,
                last,
            };
            let mut url = last.url;
            while url != download.url
                && let Some(hop) = self.last_redirect(url, confirmation.asked)
            {
                url = hop.url;
                confirmation.asked = hop.asked;
                confirmation.lifetime = confirmation.lifetime.min(hop.lifetime);
            }
            if url == download.url {
                found.push(confirmation);
            }
        }
        found
    }

    fn replies_naming(&self, wanted: Version, until: Duration) -> impl Iterator<Item = &Reply> {
        self.history.replies.iter().filter(move |reply| {
            reply.asked <= until
                && matches!(reply.says, Says::Version { version, .. } if version == wanted)
        })
    }

    /// Finds the last redirect to `target`. In a file's folder, only one URL ever redirects to a given other.
    fn last_redirect(&self, target: Name, until: Duration) -> Option<&Reply> {
        let mut replies = self.history.replies.iter();
        replies.rfind(|reply| reply.asked <= until && reply.says == Says::Redirect(target))
    }

    fn may_be_unconfirmed(&self, download: &Download) -> bool {
        self.met_outage(download) || self.stood_still(download, CHECK_TIMEOUT)
    }

    /// Fails if an earlier download proves that a newer version than the unconfirmed `version` was within reach.
    fn check_newest(&self, download: &Download, version: Version) -> Result<(), Violation> {
        let named = self.replies_naming(version, download.ended).last();
        let named = named.map_or(Duration::ZERO, |reply| reply.asked);
        let mut worst = Ok(());
        for earlier in &self.history.downloads {
            // The proxy may relay a response that its node never holds.
            let is_held = earlier.outcome == Outcome::Done && !earlier.way.is_proxied();
            let is_before = earlier.url == download.url && earlier.ended < download.came;
            let Got::Whole(other) = earlier.got else {
                continue;
            };
            if !is_held || !is_before || other == version {
                continue;
            }
            if self.age(named, self.confirmed_since(earlier, other)) <= TRANSIT {
                continue;
            }
            let between = earlier.came..download.ended;
            if earlier.node == download.node {
                // A crash may lose what the node has not synced.
                let mut absences = self.absences(download.node, between);
                if !absences.any(|(cause, _)| cause == Cause::Killed) {
                    return Err(Violation::WentBack);
                }
            } else {
                let since = between.start.saturating_sub(REJOIN_TIME)..between.end;
                let is_present = |node| self.absences(node, since.clone()).next().is_none();
                // A third node that coordinates takes a message that was held up for the newest word.
                let is_held_up = self.is_held_up(earlier.ended..download.came);
                if is_present(earlier.node) && is_present(download.node) && !is_held_up {
                    worst = Err(Violation::OlderThanPeer);
                }
            }
        }
        worst
    }

    /// Whether one pause or cut-off can have delayed a message for all of `span`.
    fn is_held_up(&self, span: Range<Duration>) -> bool {
        let absences = self.history.absences.iter();
        let mut delays = absences
            .filter(|one| one.cause != Cause::Slow)
            .filter_map(delay);
        delays.any(|delay| delay.start <= span.start && span.end <= delay.end)
    }

    /// The earliest confirmation of `version` that `download` can have relied on.
    fn confirmed_since(&self, download: &Download, version: Version) -> Duration {
        let any_will_do = self.may_be_unconfirmed(download);
        let confirmations = self.confirmations(download, version).into_iter();
        let usable = confirmations.filter(|one| any_will_do || one.is_timely_for(download));
        usable.map(|one| one.asked).min().unwrap_or_default()
    }

    fn excuse_failure(&self, download: &Download) -> Verdict {
        let mut absences = self.absences(download.node, download.came..download.ended);
        let was_down = absences.any(|(cause, _)| matches!(cause, Cause::Restarted | Cause::Killed));
        // A download may begin with a version that was replaced up to `max_age` earlier.
        let changes = self.history.changes.iter().filter(|change| {
            change.at <= download.ended
                && self.age(change.at, download.came) <= download.max_age + TRANSIT
        });
        if was_down || self.stood_still(download, CALLER_TIMEOUT) {
            Ok(Allowed::FailedWithNode)
        } else if self.met_outage(download) {
            Ok(Allowed::FailedWithSource)
        } else if download.way.is_file() {
            let meanwhile = changes.filter(|change| self.age(change.at, download.came) <= TRANSIT);
            let is_restless = meanwhile.count() >= MAX_CHANGES;
            let excuse = is_restless.then_some(Allowed::FailedWithChange);
            excuse.ok_or(Violation::NeedlessFailure)
        } else if changes.count() > 0 {
            Ok(Allowed::FailedWithChange)
        } else {
            Err(Violation::NeedlessFailure)
        }
    }

    /// Whether the source failed during `download`, or so shortly before that the news was still in transit.
    fn met_outage(&self, download: &Download) -> bool {
        self.history.outages.iter().any(|outage| {
            outage.start <= download.ended && self.age(outage.end, download.came) <= TRANSIT
        })
    }

    /// Whether the download's node answered nothing for `time` on end.
    fn stood_still(&self, download: &Download, time: Duration) -> bool {
        let mut absences = self.absences(download.node, download.came..download.ended);
        absences
            .any(|(cause, length)| matches!(cause, Cause::Paused | Cause::Slow) && length >= time)
    }

    /// The cause and whole length of each absence of `node` that touches `span`.
    fn absences(
        &self,
        node: usize,
        span: Range<Duration>,
    ) -> impl Iterator<Item = (Cause, Duration)> {
        let absences = self.history.absences.iter().filter(move |absence| {
            let Range { start, end } = absence.during;
            absence.node == node && start <= span.end && span.start <= end
        });
        absences.map(|absence| (absence.cause, length(&absence.during)))
    }

    /// The least age that a node can compute at `to` for an event at `from`. Each hop waits for one absence at most.
    fn age(&self, from: Duration, to: Duration) -> Duration {
        let span = from..to;
        let delays = self.history.absences.iter().filter_map(delay);
        let longest = delays.map(|delay| overlap(&delay, &span)).max();
        let at_least = length(&span).saturating_sub(HOPS * longest.unwrap_or_default());
        at_least.max(calm_time(&self.delays, span))
    }
}
