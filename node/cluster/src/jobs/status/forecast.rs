//! Estimates from each host's recent rate when it will be ready.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use dfnode_gossip::PeerId;
use tokio::time::Instant;

/// Rates are measured over at most this long, and over at least `MIN_SPAN`.
const WINDOW: Duration = Duration::from_secs(20);
const MIN_SPAN: Duration = Duration::from_millis(700);
/// The least time between two samples of a host, which bounds their number.
const SAMPLE_PERIOD: Duration = Duration::from_millis(500);

/// How many bytes each host had, and when.
#[derive(Debug, Default)]
pub(in crate::jobs) struct ProgressSamples(BTreeMap<PeerId, VecDeque<(Instant, u64)>>);

impl ProgressSamples {
    pub(in crate::jobs) fn add(&mut self, peer: PeerId, at: Instant, bytes: u64) {
        let samples = self.0.entry(peer).or_default();
        // The time before the first byte says nothing about the rate.
        samples.retain(|(then, had)| at - *then <= WINDOW && (1..=bytes).contains(had));
        if samples
            .iter()
            .rev()
            .nth(1)
            .is_some_and(|(then, _)| at - *then < SAMPLE_PERIOD)
        {
            samples.pop_back();
        }
        samples.push_back((at, bytes));
    }

    pub(in crate::jobs) fn retain(&mut self, peers: &BTreeSet<PeerId>) {
        self.0.retain(|peer, _| peers.contains(peer));
    }

    /// The seconds until a host has `total` bytes, if it is gaining.
    #[expect(clippy::cast_precision_loss, reason = "an estimate")]
    pub(in crate::jobs) fn seconds_left(&self, peer: &PeerId, total: u64) -> Option<f64> {
        let samples = self.0.get(peer)?;
        let ((first, had), (last, has)) = (*samples.front()?, *samples.back()?);
        let span = Some(last - first).filter(|span| *span >= MIN_SPAN && has > had)?;
        Some(span.as_secs_f64() * total.saturating_sub(has) as f64 / (has - had) as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forecast_follows_the_recent_rate() {
        let (peer, start, mut history) = (
            PeerId::from_bytes([1; 32]),
            Instant::now(),
            ProgressSamples::default(),
        );
        let mut left = |second: u64, bytes| {
            history.add(peer, start + Duration::from_secs(second), bytes);
            history.seconds_left(&peer, 1000)
        };
        assert_eq!([left(0, 0), left(5, 0), left(6, 10)], [None; 3]);
        assert_eq!(left(15, 100), Some(90.0));
        assert_eq!([left(40, 200), left(50, 600)], [None, Some(10.0)]);
    }
}
