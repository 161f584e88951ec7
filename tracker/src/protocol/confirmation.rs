//! The message in which a coordinator tells a registrant when the source last confirmed a version.

use std::time::Duration;

use dfnode_gossip::Now;
use serde::{Deserialize, Serialize};

use crate::file::ids::{TaskId, VersionId};
use crate::file::version_rule::{ConfirmationEvidence, Moment, Reply};
use crate::protocol::message::millis;

/// Precedes a `Welcome` that names a version. See [`LocalTracker::confirmation`](crate::LocalTracker::confirmation).
///
/// Times count from the arrival of one of the receiver's registrations. The receiver counts them from when it sent that
/// registration, so no delay of a message or a node makes a version look fresher than it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    pub(crate) task: TaskId,
    pub(crate) version: VersionId,
    /// The id of that registration.
    pub(crate) request: u64,
    /// The earliest time of the confirmation, in microseconds after the registration arrived.
    pub(crate) earliest_us: i64,
    /// The latest time of the confirmation, in microseconds after this message was sent.
    pub(crate) latest_us: i64,
    /// If the coordinator leased the request: when it did, like `earliest_us`, and the lifetime in milliseconds.
    pub(crate) reply: Option<(i64, u64)>,
}

/// A registration, and when it arrived or was sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RegistrationTime {
    pub(crate) request: u64,
    pub(crate) at: Now,
}

impl Confirmation {
    pub(crate) fn new(
        now: Now,
        task: TaskId,
        evidence: &ConfirmationEvidence,
        anchor: RegistrationTime,
    ) -> Self {
        let offset = |moment: Moment| moment.offset_from(anchor.at.into());
        let reply = evidence.reply;
        Self {
            task,
            version: evidence.version,
            request: anchor.request,
            earliest_us: offset(evidence.earliest),
            latest_us: evidence.latest.offset_from(now.into()),
            reply: reply.map(|reply| (offset(reply.asked), millis(reply.lifetime))),
        }
    }

    /// The evidence on the receiver's clock. `sent` is when it sent the registration, if it remembers that.
    pub(crate) fn evidence(&self, now: Now, sent: Option<Now>) -> ConfirmationEvidence {
        let now = Moment::from(now);
        let sent = sent.map_or(Moment::UNKNOWN, Moment::from);
        let moment = |offset| sent.shifted(offset).min(now);
        let reply = self.reply.map(|(asked, lifetime)| Reply {
            asked: moment(asked),
            lifetime: Duration::from_millis(lifetime),
        });
        ConfirmationEvidence {
            version: self.version,
            earliest: moment(self.earliest_us),
            latest: now.shifted(self.latest_us.min(0)),
            reply: reply.filter(|reply| reply.asked != Moment::UNKNOWN),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Now {
        Now::from_micros(second * 1_000_000)
    }

    #[test]
    fn a_late_message_looks_no_fresher() {
        let reply = Reply {
            asked: at(1001).into(),
            lifetime: Duration::ZERO,
        };
        let evidence =
            ConfirmationEvidence::of_reply(VersionId::from_bytes([1; 32]), reply, at(1002));
        let anchor = RegistrationTime {
            request: 1,
            at: at(1000),
        };
        let message = Confirmation::new(at(1003), TaskId::from_bytes([2; 32]), &evidence, anchor);
        for received in [13, 60] {
            let here = message.evidence(at(received), Some(at(10)));
            assert_eq!(here.reply.map(|reply| reply.asked), Some(at(11).into()));
            assert_eq!(here.latest, at(received - 1).into());
        }
        assert_eq!(message.evidence(at(13), None).reply, None);
    }
}
