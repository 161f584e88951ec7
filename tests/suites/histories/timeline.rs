//! What every history has: the clock, the outcomes of downloads and the absences of nodes.
//!
//! Every time is the duration since the start of the run, read from one monotonic clock.

use std::fmt::Write as _;
use std::ops::Range;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The time that messages may take over all their hops, while no node is absent.
pub(crate) const TRANSIT: Duration = Duration::from_millis(500);
/// A node that stands still for this long may lose its callers and its connections.
pub(crate) const CALLER_TIMEOUT: Duration = Duration::from_secs(5);
/// A download that has no result after this much calm time hangs.
pub(crate) const HANG_TIME: Duration = Duration::from_secs(30);

/// The clock of a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    start: Instant,
    pub(crate) wall_start: SystemTime,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self {
            start: Instant::now(),
            wall_start: SystemTime::now(),
        }
    }

    pub(crate) fn now(self) -> Duration {
        self.start.elapsed()
    }

    /// The source's calendar time, which never steps back.
    pub(crate) fn unix_secs(self) -> u64 {
        let now = self.wall_start + self.now();
        now.duration_since(UNIX_EPOCH).unwrap().as_secs()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// The caller left.
    Cancelled,
    Failed(String),
    /// The download had no result when the test stopped waiting.
    Hung,
}

/// A time in which a node could not take part as usual.
#[derive(Debug, Clone)]
pub(crate) struct Absence {
    pub(crate) node: usize,
    pub(crate) during: Range<Duration>,
    pub(crate) cause: Cause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// SIGSTOP.
    Paused,
    /// SIGTERM and a new start.
    Restarted,
    /// SIGKILL and a new start.
    Killed,
    /// It reached the source and its callers, but no peer.
    CutOff,
    /// It answered the test's heartbeat late, for example because the machine is busy.
    Slow,
    /// It did not list every other node as alive, or another node did not list it.
    Suspected,
}

/// Returns the times in which messages between nodes may have been held up, sorted and disjoint.
pub(crate) fn delays(absences: &[Absence]) -> Vec<Range<Duration>> {
    let mut spans: Vec<_> = absences.iter().filter_map(delay).collect();
    spans.sort_by_key(|span| span.start);
    let mut merged: Vec<Range<Duration>> = Vec::new();
    for span in spans {
        match merged.last_mut() {
            Some(last) if span.start <= last.end => last.end = last.end.max(span.end),
            Some(_) | None => merged.push(span),
        }
    }
    merged
}

/// The *calm* part of `span`, which lies outside `delays`. It is zero if `span` ends before it starts.
pub(crate) fn calm_time(delays: &[Range<Duration>], span: Range<Duration>) -> Duration {
    length(&span).saturating_sub(delays.iter().map(|delay| overlap(delay, &span)).sum())
}

/// The time in which `absence` may have held messages up.
pub(crate) fn delay(absence: &Absence) -> Option<Range<Duration>> {
    let Range { start, end } = absence.during;
    match absence.cause {
        Cause::Paused | Cause::Slow => Some(start..end),
        // Retransmissions back off exponentially, so the last may come as late again.
        Cause::CutOff => Some(start..end + length(&absence.during)),
        Cause::Restarted | Cause::Killed | Cause::Suspected => None,
    }
}

pub(crate) fn overlap(one: &Range<Duration>, other: &Range<Duration>) -> Duration {
    length(&(one.start.max(other.start)..one.end.min(other.end)))
}

pub(crate) const fn length(span: &Range<Duration>) -> Duration {
    span.end.saturating_sub(span.start)
}

/// Lists the events up to `until` and the absences among them in the order of their beginnings, one per line.
pub(crate) fn list_events(
    mut events: Vec<(Range<Duration>, String)>,
    absences: &[Absence],
    until: Duration,
) -> String {
    let first = events.iter().map(|(when, _)| when.start).min();
    for Absence {
        node,
        during,
        cause,
    } in absences
    {
        if Some(during.end) >= first {
            events.push((during.clone(), format!("node {node} is {cause:?}")));
        }
    }
    events.retain(|(when, _)| when.start <= until);
    events.sort_by_key(|(when, _)| when.start);
    let mut text = String::new();
    for (when, what) in events {
        let (start, end) = (when.start.as_secs_f64(), when.end.as_secs_f64());
        writeln!(text, "{start:9.3} to {end:8.3}  {what}").unwrap();
    }
    text
}
