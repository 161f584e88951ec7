//! Records what became of each join target, and explains failures to the operator.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use dfnode_base::ambient::Clock;
use dfnode_base::{Warning, WarningKind};
use dfnode_gossip::Now;

use super::JoinTarget;
use crate::{ConnectError, is_lost};

/// The limit on failures that are listed, and on those logged per [`REPEAT_INTERVAL`].
const MAX_SHOWN: usize = 8;
/// How often failures are logged again while no target leads to a member.
const REPEAT_INTERVAL: Duration = Duration::from_mins(5);

/// The outcome of each join target.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    targets: BTreeMap<JoinTarget, Entry>,
    /// Why the join file gives no targets.
    file: Option<Warning>,
    logged: BTreeSet<String>,
    repeat_at: Now,
    /// Whether the last other member has said goodbye, so that silence is to be expected.
    pub(super) is_left_behind: bool,
}

#[derive(Debug, Default)]
struct Entry {
    addrs: BTreeSet<SocketAddr>,
    outcome: Outcome,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum Outcome {
    #[default]
    Pending,
    Member,
    Myself,
    /// The name did not resolve, or an address did not answer.
    NotFound(Warning),
    /// This address answered but gave no link, which says more than the silence of another address.
    Rejected(SocketAddr, Warning),
}

impl Outcomes {
    /// Sets the targets. Those that were known keep their outcome.
    pub(super) fn set_targets<'a>(&mut self, targets: impl Iterator<Item = &'a JoinTarget>) {
        let mut known = std::mem::take(&mut self.targets);
        for target in targets {
            let entry = known.remove(target).unwrap_or_default();
            self.targets.entry(target.clone()).or_insert(entry);
        }
    }

    /// Records whether the join file gave any target.
    pub(super) fn file_read(&mut self, path: &Path, has_targets: bool) {
        self.file = (!has_targets).then(|| {
            let reason = match path.metadata() {
                Ok(_) => "no member can be read from the file".to_owned(),
                Err(error) => error.to_string(),
            };
            let remedy = "write one HOST[:PORT] per line into it";
            let warning = warning(&path.display(), &reason, remedy);
            self.log(&warning);
            warning
        });
    }

    /// Records the result of a name lookup.
    pub(super) fn resolved(
        &mut self,
        target: &JoinTarget,
        addrs: io::Result<BTreeSet<SocketAddr>>,
    ) {
        let Some(entry) = self.targets.get_mut(target) else {
            return;
        };
        match addrs {
            Ok(addrs) => {
                if entry.addrs.is_empty() {
                    entry.outcome = Outcome::Pending;
                }
                entry.addrs = addrs;
            }
            // The addresses of an earlier lookup are still dialled.
            Err(error) if !entry.addrs.is_empty() => {
                tracing::debug!(%target, %error, "the name was not found");
            }
            Err(error) => {
                let reason = format!("the name does not resolve ({error})");
                let warning = warning(target, &reason, "check the name, or give an IP address");
                entry.outcome = Outcome::NotFound(warning.clone());
                self.log(&warning);
            }
        }
    }

    /// Records that `addr` belongs to a member.
    pub(super) fn reached(&mut self, addr: SocketAddr) {
        for entry in self.targets.values_mut() {
            if entry.addrs.contains(&addr) {
                entry.outcome = Outcome::Member;
            }
        }
    }

    /// Records a failed dial. Returns whether `addr` belongs to a target.
    pub(super) fn failed(&mut self, addr: SocketAddr, error: &ConnectError) -> bool {
        let targets = self.targets.iter_mut();
        let affected = targets.filter(|(_, entry)| entry.addrs.contains(&addr));
        let warnings: Vec<_> = affected
            .map(|(target, entry)| entry.outcome.fail(target, addr, error))
            .collect();
        // A list of targets may name hosts that have gone, which is harmless once another has answered.
        let is_harmless = matches!(error, ConnectError::Unreachable(_))
            && (self.has_joined() || self.is_left_behind);
        for warning in warnings.iter().flatten().filter(|_| !is_harmless) {
            self.log(warning);
        }
        !warnings.is_empty()
    }

    /// Forgets all successes, because the node has lost its last peer.
    pub(super) fn lost_members(&mut self) {
        self.logged.clear();
        for entry in self.targets.values_mut() {
            if entry.outcome == Outcome::Member {
                entry.outcome = Outcome::Pending;
            }
        }
    }

    /// Lists the failures, unless a target has led to a member or has one of the addresses in `members`.
    ///
    /// With `is_overdue`, a target that is still being tried for the first time counts as failed.
    pub(super) fn warnings(
        &self,
        members: &BTreeSet<SocketAddr>,
        is_overdue: bool,
    ) -> Vec<Warning> {
        let is_member = |entry: &Entry| !entry.addrs.is_disjoint(members);
        if self.has_joined() || self.targets.values().any(is_member) {
            return Vec::new();
        }
        let targets = self.targets.iter();
        let failures = targets.filter_map(|(target, entry)| match &entry.outcome {
            Outcome::NotFound(_) | Outcome::Pending if self.is_left_behind => None,
            Outcome::NotFound(warning) | Outcome::Rejected(_, warning) => Some(warning.clone()),
            Outcome::Pending if is_overdue => {
                Some(warning(target, "it does not answer", CHECK_PORT))
            }
            Outcome::Pending | Outcome::Member | Outcome::Myself => None,
        });
        let file = self.file.iter().cloned();
        file.chain(failures).take(MAX_SHOWN).collect()
    }

    fn has_joined(&self) -> bool {
        let mut entries = self.targets.values();
        entries.any(|entry| entry.outcome == Outcome::Member)
    }

    fn log(&mut self, warning: &Warning) {
        let now = Clock::now();
        if now >= self.repeat_at && !self.has_joined() {
            self.repeat_at = now + REPEAT_INTERVAL;
            self.logged.clear();
        }
        if self.logged.len() < MAX_SHOWN && self.logged.insert(warning.problem.clone()) {
            tracing::warn!("{warning}; the node keeps trying");
        }
    }
}

impl Outcome {
    /// Records a failed dial unless more is known already, and returns the new warning.
    fn fail(
        &mut self,
        target: &JoinTarget,
        addr: SocketAddr,
        error: &ConnectError,
    ) -> Option<Warning> {
        let is_silent = matches!(error, ConnectError::Unreachable(_));
        let is_rejected_elsewhere = matches!(self, Self::Rejected(by, _) if *by != addr);
        if *self == Self::Member || is_silent && is_rejected_elsewhere {
            return None;
        }
        // All hosts may have the same list, so finding oneself in it is no failure.
        if let ConnectError::Myself(_) = error {
            if *self == Self::Pending {
                *self = Self::Myself;
            }
            return None;
        }
        let warning = if is_silent && is_lost(None, addr) {
            let reason = format!("this host has no route to {}", addr.ip());
            warning(target, &reason, "check the address and this host's network")
        } else {
            warning(target, &error.to_string(), remedy(error))
        };
        *self = if is_silent {
            Self::NotFound(warning.clone())
        } else {
            Self::Rejected(addr, warning.clone())
        };
        Some(warning)
    }
}

const CHECK_PORT: &str =
    "check that dfnode runs there and that firewalls let UDP through to that port";

const fn remedy(error: &ConnectError) -> &'static str {
    match error {
        ConnectError::WrongClusterKey(_) => {
            "use the key that `dfnode key show` prints there, or --open on both hosts"
        }
        ConnectError::PublicAddress(_) => "`dfnode key new` prints one",
        ConnectError::Refused(_) | ConnectError::Unwanted(_) | ConnectError::TooManyLinks => {
            "see `dfnode peers` on both hosts, or join through another member"
        }
        ConnectError::NotDfnode(_) | ConnectError::OtherPeer { .. } | ConnectError::Myself(_) => {
            "check the address and the port"
        }
        ConnectError::Unreachable(_) | ConnectError::NoAddress | ConnectError::Shutdown => {
            CHECK_PORT
        }
    }
}

fn warning(through: &dyn std::fmt::Display, reason: &str, remedy: &str) -> Warning {
    Warning {
        kind: WarningKind::Join,
        problem: format!("cannot join through {through}: {reason}"),
        remedy: remedy.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn name_with_two_addresses() -> Outcomes {
        let target = "seed".parse().unwrap();
        let mut outcomes = Outcomes::default();
        outcomes.set_targets([&target].into_iter());
        outcomes.resolved(&target, Ok([addr(1), addr(2)].into()));
        outcomes
    }

    #[test]
    fn a_wrong_key_outranks_a_silent_address() {
        let mut outcomes = name_with_two_addresses();
        outcomes.failed(addr(1), &ConnectError::WrongClusterKey(addr(1)));
        outcomes.failed(addr(2), &ConnectError::Unreachable(addr(2)));
        let shown = outcomes.warnings(&BTreeSet::new(), true);
        assert!(shown[0].problem.contains("key differs"), "{shown:?}");
        assert_eq!(outcomes.warnings(&[addr(2)].into(), true), []);
    }

    #[test]
    fn one_working_address_is_enough() {
        let mut outcomes = name_with_two_addresses();
        outcomes.reached(addr(1));
        outcomes.failed(addr(2), &ConnectError::Unreachable(addr(2)));
        assert_eq!(outcomes.warnings(&BTreeSet::new(), true), []);
        outcomes.lost_members();
        assert_eq!(outcomes.warnings(&BTreeSet::new(), true).len(), 1);
    }

    #[test]
    fn finding_oneself_is_no_failure() {
        let mut outcomes = name_with_two_addresses();
        outcomes.failed(addr(1), &ConnectError::Myself(addr(1)));
        assert_eq!(outcomes.warnings(&BTreeSet::new(), true), []);
    }
}
