//! Decides when an upstream is asked a question, and when it counts as down. The time is an argument.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// How often the question is repeated while somebody waits.
pub(crate) const PERIOD: Duration = Duration::from_secs(10);
/// How long a silent server gets to show a new caller that it is back.
const LAST_CHANCE: Duration = Duration::from_secs(1);
/// A silence is forgotten this long after its last question.
const MEMORY: Duration = Duration::from_mins(1);
/// The cluster gets one in this many parts of a client's time, to find its answer.
const MARGIN_DIVISOR: u32 = 8;

/// How long a caller waits before something may stand in for the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FallbackTimeout {
    /// The time for a server that answers nothing at all. It includes the time that earlier callers have waited.
    pub silence: Duration,
    /// The time for a server that is alive.
    pub limit: Duration,
}

impl FallbackTimeout {
    /// After this time a request is late. That only starts something else.
    pub const LATE: Duration = Duration::from_secs(2);

    /// The wait of a client that never gives up by itself, such as curl or podman.
    pub const PATIENT: Self = Self {
        silence: Duration::from_millis(27_500),
        limit: Duration::MAX,
    };

    /// The wait of a caller that has another way to the same current content.
    pub const BRIEF: Self = Self {
        silence: Duration::from_secs(5),
        limit: Duration::from_secs(15),
    };

    /// Shortens the wait for a client that gives up after `timeout`.
    #[must_use]
    pub fn before(self, timeout: Duration) -> Self {
        let limit = timeout.saturating_sub(timeout / MARGIN_DIVISOR);
        Self {
            // A silent server must be found to be down, and not merely late.
            silence: self.silence.min(limit.saturating_sub(LAST_CHANCE / 4)),
            limit: self.limit.min(limit),
        }
    }

    /// What is left for a client that has already `waited` for something else.
    #[must_use]
    pub const fn after(mut self, waited: Duration) -> Self {
        self.limit = self.limit.saturating_sub(waited);
        self
    }
}

/// Why a caller need not wait any longer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopWaitingReason {
    /// The server is down.
    Down,
    /// The server may be alive, but the client is about to give up.
    Late,
}

impl StopWaitingReason {
    /// The cause in the list of problems.
    pub const fn cause(self) -> &'static str {
        match self {
            Self::Down => "it does not answer",
            Self::Late => "it does not answer in time",
        }
    }
}

/// How far a question has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ProbeStage {
    Begun,
    Resolved,
    Connected,
    Sent,
}

/// The questions to one upstream.
#[derive(Debug, Default)]
pub(crate) struct ProbeSchedule {
    asked: Option<Instant>,
    /// The furthest stage of the questions since the last answer, and when it was first reached.
    silence: Option<(ProbeStage, Instant)>,
    /// The oldest and the newest open question. A slow server answers the one first, and a recovered server the other.
    open: Vec<AbortOnDropHandle<()>>,
    /// The task that finds out when a server that nobody uses is back.
    pub(crate) recheck: Option<AbortOnDropHandle<()>>,
}

impl ProbeSchedule {
    pub(crate) const fn asked(&self) -> Option<Instant> {
        self.asked
    }

    /// Whether a question must be asked now for the caller that `came`.
    pub(crate) fn begins_question(&mut self, now: Instant, came: Instant) -> bool {
        let is_older = |age, at| self.asked.is_none_or(|asked| asked + age <= at);
        if is_older(MEMORY, now) {
            self.silence = None;
        }
        let is_due = match self.silence {
            Some(_) => is_older(PERIOD, now) || is_older(FallbackTimeout::LATE, came),
            None => now >= came + FallbackTimeout::LATE && is_older(PERIOD, now),
        };
        if is_due {
            self.asked = Some(now);
            self.silence.get_or_insert((ProbeStage::Begun, now));
        }
        is_due
    }

    pub(crate) fn keep_open(&mut self, question: AbortOnDropHandle<()>) {
        self.open.retain(|open| !open.is_finished());
        self.open.truncate(1);
        self.open.push(question);
    }

    /// Each stage is a sign of life only once, because the kernel of a hung server goes on accepting connections.
    pub(crate) fn reached(&mut self, now: Instant, stage: ProbeStage) {
        if self.silence.is_some_and(|(furthest, _)| furthest < stage) {
            self.silence = Some((stage, now));
        }
    }

    pub(crate) fn answered(&mut self) {
        self.silence = None;
        self.open.clear();
    }

    /// Whether the caller that `came` has waited enough.
    pub(crate) fn outage_reason(
        &self,
        now: Instant,
        came: Instant,
        wait: FallbackTimeout,
    ) -> Option<StopWaitingReason> {
        let has_had_its_chance = self
            .asked
            .is_some_and(|asked| now >= asked.min(came) + LAST_CHANCE);
        // A request was late before the first question.
        let is_silent = self
            .silence
            .is_some_and(|(_, since)| now - since + FallbackTimeout::LATE >= wait.silence);
        if is_silent && has_had_its_chance {
            return Some(StopWaitingReason::Down);
        }
        (now - came >= wait.limit).then_some(StopWaitingReason::Late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(100);

    /// Lets one caller wait for up to 200 s, while `server` acts on the milliseconds so far.
    fn wait_from(
        now: &mut Instant,
        watch: &mut ProbeSchedule,
        wait: FallbackTimeout,
        server: impl Fn(&mut ProbeSchedule, Instant, u128),
    ) -> Option<(StopWaitingReason, u128)> {
        let came = *now;
        (0..2000).find_map(|_| {
            *now += TICK;
            watch.begins_question(*now, came);
            let waited = (*now - came).as_millis();
            server(watch, *now, waited);
            Some((watch.outage_reason(*now, came, wait)?, waited))
        })
    }

    #[test]
    fn a_live_server_gets_each_clients_whole_time() {
        let (mut now, mut watch) = (Instant::now(), ProbeSchedule::default());
        let mut wait = |wait| wait_from(&mut now, &mut watch, wait, |it, _, _| it.answered());
        assert_eq!(wait(FallbackTimeout::PATIENT), None);
        for _ in 0..2 {
            let of_hub = FallbackTimeout::PATIENT.before(Duration::from_secs(10));
            assert_eq!(wait(of_hub), Some((StopWaitingReason::Late, 8800)));
        }
    }

    #[test]
    fn a_hung_server_is_waited_for_once() {
        let (mut now, mut watch) = (Instant::now(), ProbeSchedule::default());
        let hung = |watch: &mut ProbeSchedule, now, _| watch.reached(now, ProbeStage::Sent);
        for (pause, expected) in [(0, 27_500), (0, 1000), (30, 1000), (60, 27_500)] {
            now += Duration::from_secs(pause);
            let waited = wait_from(&mut now, &mut watch, FallbackTimeout::PATIENT, hung);
            assert_eq!(waited, Some((StopWaitingReason::Down, expected)));
        }
    }

    #[test]
    fn an_impatient_caller_shortens_no_other_wait() {
        let (mut now, mut watch) = (Instant::now(), ProbeSchedule::default());
        let mut wait = |wait| wait_from(&mut now, &mut watch, wait, |_, _, _| ());
        assert_eq!(
            wait(FallbackTimeout::BRIEF),
            Some((StopWaitingReason::Down, 5000))
        );
        assert_eq!(
            wait(FallbackTimeout::PATIENT),
            Some((StopWaitingReason::Down, 22_500))
        );
    }

    #[test]
    fn every_stage_may_be_slow() {
        let slow = |watch: &mut ProbeSchedule, now, waited| match waited {
            27_000 => watch.reached(now, ProbeStage::Resolved),
            52_000 => watch.reached(now, ProbeStage::Connected),
            77_000 => watch.reached(now, ProbeStage::Sent),
            _ => {}
        };
        let waited = wait_from(
            &mut Instant::now(),
            &mut ProbeSchedule::default(),
            FallbackTimeout::PATIENT,
            slow,
        );
        assert_eq!(waited, Some((StopWaitingReason::Down, 102_500)));
    }
}
