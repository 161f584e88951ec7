//! The log of injected faults. Only these justify a failed or stalled download.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a fault may still have effects after it ends, while a node starts or peers reconnect.
const GRACE_PERIOD: Duration = Duration::from_secs(12);

/// The clients that may fail or stall because of a fault.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Affected {
    /// The client on the host with this index.
    Host(usize),
    /// Every client that needs the source.
    Source,
    /// None, because the source is up and every host reaches it.
    Nobody,
}

struct InjectedFault {
    what: &'static str,
    whom: Affected,
    from: Instant,
    until: Option<Instant>,
}

/// All faults injected so far.
#[derive(Default)]
pub(super) struct FaultLog(Vec<InjectedFault>);

impl FaultLog {
    pub(super) fn begin(&mut self, what: &'static str, whom: Affected) {
        self.0.push(InjectedFault {
            what,
            whom,
            from: Instant::now(),
            until: None,
        });
    }

    pub(super) fn end(&mut self, what: &'static str, whom: Affected) {
        let open = self.0.iter_mut().rev();
        let mut open = open.filter(|one| one.until.is_none());
        if let Some(one) = open.find(|one| one.what == what && one.whom == whom) {
            one.until = Some(Instant::now());
        }
    }

    /// Returns whether a fault has affected the client on host `index` at any time after `since`.
    pub(super) fn excuse(&self, index: usize, since: Instant) -> bool {
        self.0.iter().any(|one| {
            let concerns = one.whom == Affected::Source || one.whom == Affected::Host(index);
            concerns && one.until.is_none_or(|until| until + GRACE_PERIOD > since)
        })
    }

    /// Lists how often each kind of fault occurred.
    pub(super) fn summary(&self) -> String {
        let mut counts = BTreeMap::<&str, u32>::new();
        for one in &self.0 {
            *counts.entry(one.what).or_default() += 1;
        }
        let each = counts
            .iter()
            .map(|(what, count)| format!("{what}: {count}"));
        each.collect::<Vec<_>>().join(", ")
    }

    /// Describes the faults that began within the last `ago`.
    pub(super) fn recent(&self, ago: Duration) -> Vec<String> {
        let now = Instant::now();
        let age = |at: Instant| (now - at).as_secs_f32();
        self.0
            .iter()
            .filter(|one| now - one.from < ago)
            .map(|one| {
                let whom = match one.whom {
                    Affected::Host(index) => format!("host {index}"),
                    Affected::Source => "source".to_owned(),
                    Affected::Nobody => "no excuse".to_owned(),
                };
                let end = one.until.map(|until| format!(" to -{:.1}", age(until)));
                format!(
                    "{} ({whom}) -{:.1}{}",
                    one.what,
                    age(one.from),
                    end.unwrap_or_default()
                )
            })
            .collect()
    }
}
