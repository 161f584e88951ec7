//! Measures whether a download from another authority keeps a guest waiting. The tracker decides whether it may leave.

use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_tracker::{BackToSourceReason, VersionId};

/// The period over which a source's speed is measured.
const WINDOW: Duration = Duration::from_secs(4);
/// How long peers may send nothing of a file that has been read completely.
const PEER_TIMEOUT: Duration = Duration::from_secs(15);

/// A source is fast enough if it gives the whole file within this time, or else this many bytes per second.
type MinimumRate = (Duration, u64);
/// The pace for an authority that all hosts share. If its guests leave, it sends one more copy in total.
const USUAL_PACE: MinimumRate = (Duration::from_secs(15), 10_000_000);
/// The pace for a host-local authority such as `localhost`. If its guests leave, every host reads its own copy.
const HOST_LOCAL_PACE: MinimumRate = (Duration::from_secs(30), 2_000_000);

/// How far the download of a version has come.
#[derive(Debug, Clone, Copy)]
pub(super) struct DownloadProgress {
    pub(super) version: VersionId,
    pub(super) length: u64,
    /// The bytes on this host.
    pub(super) here: u64,
    /// The bytes on this host or its neighbours.
    pub(super) nearby: u64,
    /// Whether some bytes have yet to be read from the source.
    pub(super) awaits_source: bool,
    /// Whether this host is hashing the file, or holds it up with its disk or a rate limit.
    pub(super) awaits_this_host: bool,
}

/// One caller's observations.
#[derive(Debug)]
pub(super) struct AuthorityPaceMonitor {
    pace: MinimumRate,
    came: Now,
    /// After this wait the caller leaves a slow download without asking, because it would time out.
    limit: Duration,
    last: Option<DownloadProgress>,
    /// When this host last got a block, or was itself the cause of the wait.
    advanced: Now,
    window: RateWindow,
}

/// What has been read since some time.
#[derive(Debug, Default)]
struct RateWindow {
    began: Now,
    /// The bytes of this file.
    own: u64,
    /// The bytes of all files for which callers of the same authority wait.
    all: u64,
}

impl RateWindow {
    fn at(began: Now) -> Self {
        Self {
            began,
            ..Self::default()
        }
    }
}

impl AuthorityPaceMonitor {
    /// A caller with a `timeout` keeps half of that for its own authority.
    pub(super) fn new(now: Now, is_host_local: bool, timeout: Option<Duration>) -> Self {
        let (time, rate) = if is_host_local {
            HOST_LOCAL_PACE
        } else {
            USUAL_PACE
        };
        let limit = timeout.map_or(Duration::MAX, |timeout| timeout / 2);
        Self {
            pace: (time.min(limit), rate),
            limit,
            came: now,
            last: None,
            advanced: now,
            window: RateWindow::at(now),
        }
    }

    /// Records the state of the download, if it has begun. Returns the bytes that were read since the last call.
    pub(super) fn observe(&mut self, now: Now, supply: Option<DownloadProgress>) -> u64 {
        let before = std::mem::replace(&mut self.last, supply);
        let Some(supply) = &mut self.last else {
            return 0;
        };
        let Some(before) = before.filter(|before| before.version == supply.version) else {
            (self.advanced, self.window) = (now, RateWindow::at(now));
            return 0;
        };
        if supply.here > before.here || supply.awaits_this_host {
            self.advanced = now;
        }
        // Keep the maximum, so that a neighbour's blocks do not count as new when it returns after a silence.
        supply.nearby = supply.nearby.max(before.nearby);
        let gain = supply.nearby - before.nearby;
        self.window.own += gain;
        gain
    }

    /// Whether the download has taken too long. `gain` is the sum of the last observations for the caller's authority.
    ///
    /// `allow` is asked if it has. After a refusal the measurement goes on, and the next call asks again.
    pub(super) fn is_over(
        &mut self,
        now: Now,
        gain: u64,
        allow: impl FnOnce(BackToSourceReason) -> bool,
    ) -> bool {
        self.window.all += gain;
        let began = self.window.began;
        // Until the download begins, each period is as long as all earlier ones.
        let period = self
            .last
            .map_or_else(|| WINDOW.max(began - self.came), |_| WINDOW);
        if now - began < period {
            return false;
        }
        let back_to_source = self.back_to_source(now);
        if now - self.came < self.limit && !back_to_source.is_none_or(allow) {
            return false;
        }
        self.window = RateWindow::at(now);
        back_to_source.is_some()
    }

    /// The reason to leave at the end of a period, if there is one.
    fn back_to_source(&self, now: Now) -> Option<BackToSourceReason> {
        let RateWindow { began, own, all } = self.window;
        let stall = |since: Now, patience| {
            let waited = now - since;
            (waited >= patience).then_some(BackToSourceReason::Stall { waited, patience })
        };
        let Some(supply) = self.last else {
            return stall(self.came, WINDOW);
        };
        if !supply.awaits_source {
            return stall(self.advanced, PEER_TIMEOUT);
        }
        if own == 0 {
            return stall(began, WINDOW);
        }
        let (time, enough) = self.pace;
        let rate = all / (now - began).as_secs().max(1);
        let is_fast = rate >= enough.min(supply.length / time.as_secs().max(1));
        let ends_soon = own >= supply.length.saturating_sub(supply.nearby);
        (!is_fast && !ends_soon).then_some(BackToSourceReason::Trial { rate })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    fn at(second: u64) -> Now {
        Now::from_micros(second * 1_000_000)
    }

    /// Returns the second in which a guest gives up on a file of 600 MB. For each second, `state` returns how many
    /// megabytes are here and nearby.
    fn leaves(is_host_local: bool, files: u64, state: impl Fn(u64) -> (u64, u64)) -> Option<u64> {
        let mut patience = AuthorityPaceMonitor::new(at(0), is_host_local, None);
        (0..1000).find(|second| {
            let (here, nearby) = state(*second);
            let supply = DownloadProgress {
                version: VersionId::from_bytes([1; 32]),
                length: 600 * MB,
                here: here.min(600) * MB,
                nearby: nearby.min(600) * MB,
                awaits_source: nearby < 600,
                awaits_this_host: here >= 600,
            };
            let gain = patience.observe(at(*second), Some(supply));
            patience.is_over(at(*second), gain * files, |_| true)
        })
    }

    #[test]
    fn a_guest_leaves_a_slow_source() {
        for (is_host_local, files, rate, expected) in [
            (false, 1, 12, None),
            (false, 1, 3, Some(4)),
            (false, 4, 3, None),
            (true, 1, 3, None),
            (true, 1, 1, Some(4)),
            (true, 4, 0, Some(4)),
        ] {
            let found = leaves(is_host_local, files, |second| {
                (second * rate, second * rate)
            });
            assert_eq!(found, expected, "{files} files at {rate} MB/s");
        }
    }

    #[test]
    fn a_guest_leaves_a_withheld_end() {
        assert_eq!(leaves(true, 1, |second| (second, 599)), Some(4));
    }

    #[test]
    fn slow_peers_are_awaited_but_not_silent_ones() {
        assert_eq!(leaves(false, 1, |second| (second, 600)), None);
        assert_eq!(leaves(false, 1, |second| (second.min(9), 600)), Some(24));
    }

    #[test]
    fn a_refused_guest_stays_within_its_timeout() {
        let allow =
            |it| matches!(it, BackToSourceReason::Stall { waited, .. } if waited.as_secs() >= 21);
        for (timeout, expected) in [(None, 21), (Some(Duration::from_secs(20)), 10)] {
            let mut patience = AuthorityPaceMonitor::new(at(0), false, timeout);
            let left = (0..40).find(|second| patience.is_over(at(*second), 0, allow));
            assert_eq!(left, Some(expected));
        }
    }

    #[test]
    fn an_unbegun_download_is_doubted_with_backoff() {
        let mut patience = AuthorityPaceMonitor::new(at(0), false, None);
        let doubts = (0..40).filter(|second| patience.is_over(at(*second), 0, |_| true));
        assert_eq!(doubts.collect::<Vec<_>>(), [4, 8, 16, 32]);
    }
}
