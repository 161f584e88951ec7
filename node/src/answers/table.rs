//! The latest answers about each file, and the rule by which one replaces another.

use std::collections::BTreeMap;

use dfnode_api::access::CredentialHash;
use dfnode_tracker::{TaskId, VersionId};

/// The limit on the answers. Beyond it an eighth is dropped: first those that protect the least, and then the oldest.
pub(super) const MAX_ANSWERS: usize = 32_768;

/// Whom the source has answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Asker {
    /// A caller without credentials on any host. Members pass on only these answers.
    Anybody,
    /// A caller without credentials on this host.
    AnybodyHere,
    /// Some credential, before the node started. The disk has no hashes of credentials.
    Forgotten,
    /// A caller with these secrets, or without any and with these headers.
    With(CredentialHash),
}

impl Asker {
    pub(super) fn of(credential: CredentialHash) -> Self {
        Self::With(if credential.is_secret() {
            credential.without_choice()
        } else {
            credential
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Given(VersionId),
    Refused,
    /// A refusal while no copy was known, as of a file that does not exist yet. The host that reads the file later has
    /// no reason to tell this one, so any later confirmation of a public version ends it.
    RefusedUnknown,
}

impl Outcome {
    pub(super) const fn version(self) -> Option<VersionId> {
        match self {
            Self::Given(version) => Some(version),
            Self::Refused | Self::RefusedUnknown => None,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Answer {
    pub(super) file: TaskId,
    pub(super) asker: Asker,
    pub(super) outcome: Outcome,
    /// Orders the answers about a file. It is the Unix time in milliseconds, or more if a known answer has that much.
    pub(super) number: u64,
    /// When this host learned of it, by the store's clock.
    pub(super) noted_ms: u64,
}

impl Answer {
    pub(super) const fn is_refusal(&self) -> bool {
        self.outcome.version().is_none()
    }
}

/// An answer, and its position among all changes of the table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Change {
    pub(super) position: u64,
    pub(super) answer: Answer,
}

#[derive(Default)]
pub(super) struct Table {
    rows: BTreeMap<(TaskId, Asker), Change>,
    /// The position of the last change.
    pub(super) end: u64,
    /// That of the last change which members must hear of.
    pub(super) shared_end: u64,
    /// Members' answers up to this number were dropped. Taking them again would keep them circling.
    /// Refusals have the second place.
    floors: [u64; 2],
}

impl Table {
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(super) fn get(&self, file: TaskId, asker: Asker) -> Option<Answer> {
        self.rows.get(&(file, asker)).map(|it| it.answer)
    }

    /// The refusal for `asker`, unless a later answer has undone it.
    pub(super) fn refusal(&self, file: TaskId, asker: Asker) -> Option<Answer> {
        let refusal = self.get(file, asker).filter(Answer::is_refusal)?;
        let is_anonymous = match asker {
            Asker::Anybody | Asker::AnybodyHere => true,
            Asker::Forgotten => false,
            Asker::With(credential) => !credential.is_secret(),
        };
        let undoes = |it: Answer| !it.is_refusal() && it.number > refusal.number;
        let is_undone = is_anonymous && self.get(file, Asker::Anybody).is_some_and(undoes);
        (!is_undone).then_some(refusal)
    }

    /// The refusal of the same request under `another` task, unless `file` has had a later answer.
    pub(super) fn inherited(&self, file: TaskId, another: TaskId, asker: Asker) -> Option<Answer> {
        let own = self.get(file, asker);
        self.refusal(another, asker)
            .filter(|it| own.is_none_or(|own| own.number <= it.number))
    }

    /// Whether the latest answer without credentials is a refusal.
    pub(super) fn is_withdrawn(&self, file: TaskId) -> bool {
        self.refusal(file, Asker::Anybody).is_some()
            || self.refusal(file, Asker::AnybodyHere).is_some()
    }

    /// Enters an answer that this host has read. It outranks the known ones, whatever the clocks say.
    pub(super) fn add_own(&mut self, mut answer: Answer) {
        for asker in [Asker::Anybody, Asker::AnybodyHere] {
            if let Some(known) = self.get(answer.file, asker) {
                answer.number = answer.number.max(known.number.saturating_add(1));
            }
        }
        self.insert(answer);
    }

    /// Enters a member's answer, and returns whether it is the latest. A refusal wins a tie.
    pub(super) fn add_heard(&mut self, answer: Answer) -> bool {
        let rank = |it: &Answer| (it.number, it.is_refusal());
        let is_latest = match self.get(answer.file, answer.asker) {
            Some(known) => rank(&known) < rank(&answer),
            None => answer.number > self.floors[usize::from(answer.is_refusal())],
        };
        if is_latest {
            self.insert(answer);
        }
        is_latest
    }

    pub(super) fn insert(&mut self, answer: Answer) {
        if self.rows.len() >= MAX_ANSWERS {
            self.make_room();
        }
        self.end += 1;
        let position = self.end;
        if answer.asker == Asker::Anybody {
            self.shared_end = position;
        }
        self.rows
            .insert((answer.file, answer.asker), Change { position, answer });
    }

    fn make_room(&mut self) {
        let mut all: Vec<_> = self.rows.values().map(|it| it.answer).collect();
        all.sort_unstable_by_key(|it| {
            (
                it.asker == Asker::Anybody,
                it.outcome == Outcome::Refused,
                it.number,
            )
        });
        for answer in all.into_iter().take(MAX_ANSWERS / 8) {
            self.rows.remove(&(answer.file, answer.asker));
            if answer.asker == Asker::Anybody {
                let floor = &mut self.floors[usize::from(answer.is_refusal())];
                *floor = answer.number.max(*floor);
            }
        }
    }

    /// The changes after `position` that still count, in their order.
    pub(super) fn since(&self, position: u64) -> Vec<Change> {
        let later = self.rows.values().filter(|it| it.position > position);
        let mut later: Vec<_> = later.copied().collect();
        later.sort_unstable_by_key(|it| it.position);
        later
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: TaskId = TaskId::from_bytes([1; 32]);
    const GIVEN: Outcome = Outcome::Given(VersionId::from_bytes([2; 32]));

    const fn answer(outcome: Outcome, number: u64) -> Answer {
        Answer {
            file: FILE,
            asker: Asker::Anybody,
            outcome,
            number,
            noted_ms: 0,
        }
    }

    #[test]
    fn the_latest_answer_wins_in_any_order() {
        for (given, is_withdrawn) in [(4, true), (5, true), (6, false)] {
            let [one, other] = [answer(GIVEN, given), answer(Outcome::Refused, 5)];
            for [first, second] in [[one, other], [other, one]] {
                let mut table = Table::default();
                table.add_heard(first);
                table.add_heard(second);
                assert_eq!(table.is_withdrawn(FILE), is_withdrawn, "{given}");
            }
        }
    }

    #[test]
    fn a_fast_clock_undoes_no_later_refusal() {
        let mut table = Table::default();
        table.add_heard(answer(GIVEN, 1000));
        table.add_own(answer(Outcome::Refused, 5));
        assert!(!table.add_heard(answer(GIVEN, 1000)) && table.is_withdrawn(FILE));
    }

    #[test]
    fn local_refusals_push_no_withdrawal_out() {
        let mut table = Table::default();
        table.add_own(answer(Outcome::Refused, 1));
        for number in 0..MAX_ANSWERS {
            table.insert(Answer {
                file: TaskId::from_bytes(blake3::hash(&number.to_le_bytes()).into()),
                asker: Asker::AnybodyHere,
                ..answer(Outcome::Refused, 2)
            });
        }
        assert!(table.is_withdrawn(FILE) && table.rows.len() <= MAX_ANSWERS);
    }
}
