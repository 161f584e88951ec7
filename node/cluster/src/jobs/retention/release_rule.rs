//! The rule for keeping: a hold ends only on positive evidence. This file does no I/O and reads no clock.
//!
//! The evidence is a signed end, a block, the chosen hosts' copies, or two of the three witnesses of an expiry. A revoked
//! key counts once the host has compared its record with the members'. A damaged record is no evidence. A host without
//! other members keeps a share's files longer by the time for which it was switched off.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dfnode_tracker::TaskId;
use tokio::time::Instant;

use crate::entries::job::Job;
use crate::entries::share::Share;
use crate::jobs::placement::Placement;
use crate::jobs::status::progress::HostJobState;

/// How many members are asked for their clocks and records.
pub(super) const MAX_WITNESSES: usize = 5;
/// How many of the chosen hosts must have a copy before another host gives up its own.
pub(super) const MAX_SUCCESSORS: usize = 8;

/// A hold of this host.
#[derive(Debug, Clone)]
pub(super) struct LocalHold {
    /// In order.
    pub(super) tasks: Arc<[TaskId]>,
    pub(super) bytes: u64,
    /// `None` for a pin.
    pub(super) share: Option<Share>,
    /// When the daemon will have run for a share's whole lifetime since it took the hold.
    pub(super) due: Option<Instant>,
}

/// What the record says about a hold's entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EntryStatus {
    /// The entry is there, or nothing says what has become of it.
    Open,
    /// Signed entries have ended it.
    Ended,
    /// It is gone, and its signer's key is revoked. The admin may have signed it again.
    Revoked,
}

/// What the other members have just said.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MemberReports {
    /// The time that most of their clocks have reached.
    pub(super) unix_ms: Option<u64>,
    /// Whether this host has all the entries that most of them have.
    pub(super) is_caught_up: bool,
}

/// All that may end a hold. The quota, other jobs and callers' requests are not part of it.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReleaseEvidence {
    pub(super) standing: EntryStatus,
    /// Whether a block covers the share, or has left none of the pin's files on this host.
    pub(super) is_blocked: bool,
    /// The result of [`is_taken_over`].
    pub(super) is_taken_over: bool,
    /// Whether the same content was shared again, and that share's hold is yet to be taken.
    pub(super) awaits_renewal: bool,
    pub(super) now: Instant,
    pub(super) unix_ms: u64,
    pub(super) members: MemberReports,
}

/// Why a hold ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReleaseReason {
    Blocked,
    Ended,
    Discarded,
    Expired,
    TakenOver,
}

impl LocalHold {
    /// The hold of a listed job, taken `now`.
    pub(super) fn of(job: &Job, now: Instant) -> Self {
        let mut tasks: Arc<[_]> = job.files.iter().map(|it| it.task).collect();
        Arc::make_mut(&mut tasks).sort_unstable();
        let share = job.spec.share.as_deref().cloned();
        // Both times are the sharer's, so their difference is right whatever any clock says.
        let lifetime = share
            .as_ref()
            .map(|it| it.expires.saturating_sub(it.created));
        Self {
            tasks,
            bytes: job.bytes,
            share,
            due: lifetime.and_then(|it| now.checked_add(Duration::from_millis(it))),
        }
    }

    /// Why this hold ends, if it does.
    pub(super) fn end(&self, evidence: &ReleaseEvidence) -> Option<ReleaseReason> {
        let ReleaseEvidence {
            now,
            unix_ms,
            members,
            ..
        } = *evidence;
        match evidence.standing {
            _ if evidence.is_blocked => Some(ReleaseReason::Blocked),
            _ if self.witnesses_of_expiry(now, unix_ms, members) >= 2 => {
                Some(ReleaseReason::Expired)
            }
            _ if evidence.is_taken_over => Some(ReleaseReason::TakenOver),
            EntryStatus::Ended if !evidence.awaits_renewal => Some(ReleaseReason::Ended),
            EntryStatus::Revoked if members.is_caught_up => Some(ReleaseReason::Discarded),
            EntryStatus::Open | EntryStatus::Ended | EntryStatus::Revoked => None,
        }
    }

    /// How many of three witnesses say that the share has expired: this host's clock, the daemon's running time, and
    /// the members' clocks.
    pub(super) fn witnesses_of_expiry(
        &self,
        now: Instant,
        unix_ms: u64,
        members: MemberReports,
    ) -> u8 {
        self.share.as_ref().map_or(0, |share| {
            u8::from(unix_ms >= share.expires)
                + u8::from(self.due.is_some_and(|due| now >= due))
                + u8::from(members.unix_ms >= Some(share.expires))
        })
    }
}

/// How many replies make a majority, given `known` other members. Members that are down count as known, so that a few
/// hosts that are cut off cannot decide alone.
pub(super) fn majority(known: usize) -> usize {
    known.min(MAX_WITNESSES) / 2 + 1
}

/// The latest time that most members' clocks have reached.
pub(super) fn agreed_time(mut clocks: Vec<u64>, known: usize) -> Option<u64> {
    clocks.sort_unstable();
    clocks.into_iter().rev().nth(majority(known) - 1)
}

/// Whether a host that is not chosen may give up its copy, given the `replies` of the first chosen hosts.
///
/// A host that is leaving does not count. Otherwise two hosts that know different members could leave it to each other.
pub(super) fn is_taken_over(placement: &Placement<'_>, replies: &[HostJobState]) -> bool {
    let staying = replies.iter().filter(|it| it.is_ready && !it.is_leaving);
    staying.count() >= placement.wanted.clamp(1, MAX_SUCCESSORS)
}

impl fmt::Display for ReleaseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Blocked => "it is blocked",
            Self::Ended => "it has ended",
            Self::Discarded => "its signer's key was discarded",
            Self::Expired => "it has expired",
            Self::TakenOver => "the chosen hosts have it",
        })
    }
}
