//! Lets code outside the event loop ask the tracker whether a slow download may read the source.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use dfnode_base::ambient::Clock;
use dfnode_gossip::Now;
use tokio::time::timeout;

/// How long a question waits for the loop. The asker may owe its client a sign of life.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// A loop with callers runs every second, so it hangs if it has not run for this long.
const HUNG_AFTER: Duration = Duration::from_secs(6);

/// What the event loop has last said about itself.
#[derive(Debug, Default)]
pub(crate) struct LoopHeartbeat {
    micros: AtomicU64,
    multiplier: AtomicU32,
}

impl LoopHeartbeat {
    /// Records that the loop runs.
    pub(crate) fn beat(&self, now: Now) {
        self.micros.store(now.as_micros(), Relaxed);
    }

    pub(crate) fn set_multiplier(&self, multiplier: u32) {
        self.multiplier.store(multiplier, Relaxed);
    }

    /// The factor by which waits for peers grow. It is 1 on a calm host.
    pub(crate) fn multiplier(&self) -> u32 {
        self.multiplier.load(Relaxed).max(1)
    }

    /// Waits for the loop's `answer`. A loop that has stopped or hangs allows every back-to-source read, and one that is behind none.
    pub(crate) async fn verdict(&self, answer: impl Future<Output = Option<bool>>) -> bool {
        if let Ok(answer) = timeout(ANSWER_TIMEOUT, answer).await {
            return answer.unwrap_or(true);
        }
        let last = Now::from_micros(self.micros.load(Relaxed));
        Clock::now().saturating_since(last) >= HUNG_AFTER
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_hung_or_stopped_loop_is_bypassed() {
        let heartbeat = LoopHeartbeat::default();
        heartbeat.beat(Clock::now());
        assert!(!heartbeat.verdict(pending()).await);
        assert!(heartbeat.verdict(ready(None)).await);
        tokio::time::sleep(HUNG_AFTER).await;
        assert!(!heartbeat.verdict(ready(Some(false))).await);
        assert!(heartbeat.verdict(pending()).await);
    }
}
