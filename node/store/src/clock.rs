//! The clock that orders a file's versions across restarts. Nobody can set it.
//!
//! It starts at the wall clock's time when the cache is made, and then runs with the kernel's time since boot. The wall
//! clock only says for how long the machine was off, and even then this clock does not go back.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_base::private_file;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tracing::debug;

use crate::recovery::lock::boot_id;

/// Has the clock's last time and the machine's [`ClockReading`] at that moment, as JSON.
const FILE: &str = "clock";
const MAX_FILE_BYTES: u64 = 1024;
/// The file is not synced, so after a power cut it may be this much older than the index.
const SLACK_MS: u64 = 30_000;

/// A cache's clock, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub struct SteadyClock {
    at_boot_ms: u64,
}

/// What the machine's clocks say.
#[derive(Serialize, Deserialize)]
struct ClockReading {
    boot: String,
    uptime_ms: u64,
    unix_ms: u64,
}

impl ClockReading {
    fn now() -> Self {
        Self {
            boot: boot_id(),
            uptime_ms: uptime_ms(),
            unix_ms: unix_millis(),
        }
    }

    fn millis_since(&self, earlier: &Self) -> u64 {
        if self.boot == earlier.boot && self.uptime_ms >= earlier.uptime_ms {
            return self.uptime_ms - earlier.uptime_ms;
        }
        self.unix_ms.saturating_sub(earlier.unix_ms)
    }
}

fn uptime_ms() -> u64 {
    millis(
        clock_gettime(ClockId::Boottime)
            .try_into()
            .unwrap_or_default(),
    )
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

impl SteadyClock {
    /// Resumes the clock of the cache in `folder`, or starts one. Blocking.
    pub fn load(folder: &Path) -> Self {
        let text = private_file::read(&folder.join(FILE), MAX_FILE_BYTES).unwrap_or_default();
        let now = ClockReading::now();
        let time = match serde_json::from_str::<(u64, ClockReading)>(&text) {
            Ok((time, then)) => time.saturating_add(now.millis_since(&then)),
            Err(_) => now.unix_ms,
        };
        Self {
            at_boot_ms: time.saturating_sub(now.uptime_ms),
        }
    }

    /// Writes the file in place, which works on a full disk. Blocking.
    pub(crate) fn save(self, folder: &Path) {
        let now = ClockReading::now();
        let time = self.at_boot_ms.saturating_add(now.uptime_ms);
        let text = serde_json::to_vec(&(time, now)).unwrap_or_default();
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(folder.join(FILE));
        if let Err(error) = file.and_then(|file| private_file::write_in_place(&file, &text)) {
            debug!(%error, "cannot save the clock of the cache");
        }
    }

    /// The time that was `age` ago.
    pub fn before(self, age: Duration) -> u64 {
        let now = self.at_boot_ms.saturating_add(uptime_ms());
        now.saturating_sub(millis(age))
    }

    /// How long ago `time` was. A time in the future comes from a wall clock that was ahead, and counts as the oldest.
    pub fn age_of(self, time: u64) -> Duration {
        let now = self.before(Duration::ZERO);
        if time > now.saturating_add(SLACK_MS) {
            return Duration::from_millis(now);
        }
        Duration::from_millis(now.saturating_sub(time))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wall_clock_counts_only_between_boots() {
        let reading = |boot: &str, uptime_ms, unix_ms| ClockReading {
            boot: boot.to_owned(),
            uptime_ms,
            unix_ms,
        };
        let then = reading("a", 10, 5000);
        assert_eq!(reading("a", 17, 1000).millis_since(&then), 7);
        assert_eq!(reading("a", 17, 9000).millis_since(&then), 7);
        assert_eq!(reading("b", 17, 9000).millis_since(&then), 4000);
        assert_eq!(reading("b", 17, 1000).millis_since(&then), 0);
    }

    #[test]
    fn a_time_in_the_future_is_the_oldest() {
        let clock = SteadyClock::load(tempfile::tempdir().unwrap().path());
        let long_ago = clock.before(Duration::from_hours(100_000));
        assert!(clock.age_of(unix_millis() + 3_600_000) > clock.age_of(long_ago));
    }
}
