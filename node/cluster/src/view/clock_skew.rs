//! Compares this host's clock with those of a few members. While they agree, that costs one request in ten minutes.

use std::time::Duration;

use dfnode_base::ambient::{seed, unix_millis};
use futures::future::join_all;
use indicatif::HumanDuration;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::jobs::ReadClock;
use crate::members::Members;
use crate::members::roster::Host;

/// Synchronized clocks differ by far less than this. A registry's token may be valid for only a minute.
const MAX_OFFSET_MS: u64 = 5000;
/// How many members are asked if the first disagrees, and how long each may take.
const MAX_ASKED: usize = 5;
const TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after the clock was found right, and the first pause otherwise, which then doubles.
const PERIOD: Duration = Duration::from_mins(10);
const RETRY: Duration = Duration::from_secs(1);
/// How often the clock is checked for a jump if nobody looks.
const TICK: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct ClockCheck {
    verdict: Mutex<Option<String>>,
    looked: Notify,
}

impl ClockCheck {
    /// Says how the clock is wrong, if it is.
    pub(super) fn verdict(&self) -> Option<String> {
        self.looked.notify_one();
        self.verdict.lock().clone()
    }

    pub(super) async fn keep(&self, members: &Members) {
        let (mut rosters, mut pause) = (members.subscribe(), RETRY / 2);
        loop {
            if members.roster().others().is_empty() {
                *self.verdict.lock() = None;
                // `members` has the sender.
                let _ = rosters.wait_for(|it| !it.others().is_empty()).await;
            }
            let (began, began_ms) = (Instant::now(), unix_millis());
            let was_wrong = self.verdict.lock().is_some();
            let offsets = compare(members, was_wrong).await;
            let verdict = judge(&offsets);
            let (is_wrong, is_right) = (
                verdict.is_some(),
                verdict.is_none() && offsets.contains(&Some(0)),
            );
            *self.verdict.lock() = verdict;
            pause = if is_right {
                RETRY / 2
            } else {
                PERIOD.min(pause * 2)
            };
            while began.elapsed() < if is_right { PERIOD } else { pause } {
                let is_watched = timeout(TICK, self.looked.notified()).await.is_ok();
                let passed = u64::try_from(began.elapsed().as_millis()).unwrap_or(0);
                // The other clock may have been the wrong one, and may have been set since.
                if is_wrong && is_watched
                    || unix_millis().abs_diff(began_ms + passed) > MAX_OFFSET_MS / 2
                {
                    break;
                }
            }
            sleep(RETRY.saturating_sub(began.elapsed())).await;
        }
    }
}

/// The [`offset`] from each member that was asked.
async fn compare(members: &Members, was_wrong: bool) -> Vec<Option<i128>> {
    let roster = members.roster();
    let mut peers = roster.others();
    peers.sort_by_cached_key(|_| seed());
    let hosts: Vec<_> = peers
        .iter()
        .take(MAX_ASKED)
        .filter_map(|it| roster.get(it))
        .collect();
    if let Some(first) = hosts.first().filter(|_| !was_wrong)
        && offset(members, first).await == Some(0)
    {
        return vec![Some(0)];
    }
    let asks: Vec<_> = hosts
        .into_iter()
        .map(|host| offset(members, host))
        .collect();
    join_all(asks).await
}

/// By how many milliseconds this host is ahead of `host`, or 0 if the two agree. A slow reply is no difference.
async fn offset(members: &Members, host: &Host) -> Option<i128> {
    let before = unix_millis();
    let theirs = members.ask(host, ReadClock {}, TIMEOUT).await?;
    let own = theirs.max(before).min(unix_millis());
    Some(if own.abs_diff(theirs) > MAX_OFFSET_MS {
        i128::from(own) - i128::from(theirs)
    } else {
        0
    })
}

/// The clock is wrong if it differs in one direction from those of most members that were asked.
fn judge(offsets: &[Option<i128>]) -> Option<String> {
    let others = if offsets.len() == 1 {
        "the only other member"
    } else {
        "most members"
    };
    [(1, "ahead"), (-1, "behind")]
        .into_iter()
        .find_map(|(sign, direction)| {
            let differing = offsets.iter().flatten().filter(|it| it.signum() == sign);
            let mut sizes: Vec<_> = differing.map(|it| it.unsigned_abs()).collect();
            sizes.sort_unstable();
            let size = *sizes.iter().rev().nth(offsets.len() / 2)?;
            let size = HumanDuration(Duration::from_millis(size.try_into().ok()?));
            Some(format!(
                "the clock of this host is {size} {direction}, compared with {others}"
            ))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_makes_a_clock_wrong() {
        let (ahead, behind) = (Some(600_000), Some(-600_000));
        for offsets in [&[][..], &[ahead, Some(0)], &[ahead, None], &[ahead, behind]] {
            assert_eq!(judge(offsets), None);
        }
        assert!(
            judge(&[behind, None, behind])
                .unwrap()
                .contains("10 minutes behind")
        );
    }
}
