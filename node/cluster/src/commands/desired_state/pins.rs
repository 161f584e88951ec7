//! Decides which pins `dfnode apply` starts and ends. It does no I/O.

use crate::jobs::JobState;
use crate::jobs::lifecycle::has_settled;

/// A pin that the file lists.
pub(super) struct DesiredPin<'a> {
    pub(super) hash: &'a str,
    /// Without tags and revisions.
    pub(super) names: Vec<String>,
}

/// A pin that the same owner has in the record.
pub(super) struct ExistingPin<'a> {
    pub(super) id: u32,
    pub(super) hash: &'a str,
    /// Without tags and revisions.
    pub(super) names: Vec<String>,
    pub(super) state: JobState,
    /// The number of hosts that have it.
    pub(super) ready: usize,
    /// The number of copies that a successor needs to end this pin, if the successor has too few hosts.
    pub(super) needed: usize,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// The positions of the wishes that have no working pin.
    pub(super) start: Vec<usize>,
    pub(super) end: Vec<u32>,
    /// The pins that stay only until their successors are ready.
    pub(super) waiting: Vec<u32>,
}

impl ExistingPin<'_> {
    const fn works(&self) -> bool {
        !matches!(self.state, JobState::Failed | JobState::Lost)
    }
}

/// `made` has the oldest pin first.
pub(super) fn plan(wished: &[DesiredPin<'_>], made: &[ExistingPin<'_>]) -> Plan {
    // A broken pin stays until another has begun, so that `dfnode jobs` shows its error.
    let best = |hash: &str| {
        let own = made.iter().filter(|pin| pin.hash == hash);
        own.max_by_key(|pin| (pin.works(), pin.ready))
    };
    let mut plan = Plan::default();
    for (index, wish) in wished.iter().enumerate() {
        let is_repeated = wished[..index].iter().any(|it| it.hash == wish.hash);
        if !is_repeated && !best(wish.hash).is_some_and(ExistingPin::works) {
            plan.start.push(index);
        }
    }
    for pin in made {
        let has_to_wait = if wished.iter().any(|wish| wish.hash == pin.hash) {
            let Some(other) = best(pin.hash).filter(|it| it.id != pin.id) else {
                continue;
            };
            // The holders of a lost pin may come back.
            let first_lost = made
                .iter()
                .find(|it| it.hash == pin.hash && it.state == JobState::Lost);
            first_lost.is_some_and(|it| it.id == pin.id) && other.ready == 0
        } else {
            let mut successors = wished
                .iter()
                .filter(|wish| wish.names.iter().any(|it| pin.names.contains(it)));
            let replaces = |new: &ExistingPin<'_>| has_settled(new.state, new.ready, pin.needed);
            pin.state != JobState::Failed
                && !successors.all(|wish| best(wish.hash).is_some_and(replaces))
        };
        if has_to_wait {
            plan.waiting.push(pin.id);
        } else {
            plan.end.push(pin.id);
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::JobState::{Failed, Lost, Ready, Running, Short};
    use super::*;

    /// The first letter of a hash is the pin's name, and a pin's id is its position.
    #[test]
    fn pins_follow_the_file_without_a_gap() {
        for (hashes, pins, expected) in [
            ("a1 a1", &[][..], "[0] [] []"),
            ("a1", &[("a1", Short)], "[] [] []"),
            ("", &[("a1", Ready)], "[] [0] []"),
            ("b1", &[("a1", Ready)], "[0] [0] []"),
            ("a2", &[("a1", Ready)], "[0] [] [0]"),
            ("a2", &[("a1", Ready), ("a2", Running)], "[] [] [0]"),
            ("a2", &[("a1", Ready), ("a2", Short)], "[] [] [0]"),
            ("a2", &[("a1", Short), ("a2", Short)], "[] [0] []"),
            ("a2", &[("a1", Ready), ("a2", Ready)], "[] [0] []"),
            ("a1", &[("a1", Ready), ("a2", Running)], "[] [1] []"),
            ("a1", &[("a1", Short), ("a2", Ready)], "[] [] [1]"),
            ("a1 a2", &[("a1", Ready), ("a2", Ready)], "[] [] []"),
            ("a1", &[("a1", Lost)], "[0] [] []"),
            ("a1", &[("a1", Lost), ("a1", Running)], "[] [] [0]"),
            ("a1", &[("a1", Lost), ("a1", Failed)], "[0] [] [0]"),
            ("a1", &[("a1", Lost), ("a1", Ready)], "[] [0] []"),
            ("a1", &[("a1", Failed), ("a1", Failed)], "[0] [0] []"),
            ("a1", &[("a1", Ready), ("a1", Running)], "[] [1] []"),
        ] {
            let names = |hash: &str| vec![hash[..1].to_owned()];
            let wished = hashes.split_whitespace().map(|hash| DesiredPin {
                hash,
                names: names(hash),
            });
            let made = (0..).zip(pins).map(|(id, &(hash, state))| ExistingPin {
                id,
                hash,
                names: names(hash),
                state,
                ready: usize::from(state == Ready),
                needed: usize::from(state == Ready),
            });
            let Plan {
                start,
                end,
                waiting,
            } = plan(&wished.collect::<Vec<_>>(), &made.collect::<Vec<_>>());
            assert_eq!(
                format!("{start:?} {end:?} {waiting:?}"),
                expected,
                "{hashes}: {pins:?}"
            );
        }
    }
}
