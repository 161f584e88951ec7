//! Orders a hub's refusals by what their writers knew, like a short version vector.
//!
//! A note gets younger by its time in transit, so ages cannot order notes that are close. They decide only between
//! answers of which neither knew the other, and their error then lets the refusal win.

use std::sync::atomic::{AtomicU64, Ordering};

use dfnode_base::ambient::seed;
use dfnode_node::notes::{Found, Note, Reach};
use serde::{Deserialize, Serialize};

use super::note_topic::Topic;

/// How many other writers an id remembers.
const MAX_EARLIER: usize = 2;

/// A writer, and a position among its refusals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Dot(u64, u64);

/// Names a refusal, and the last ones of other writers that are known to have come before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RefusalId(Dot, [Option<Dot>; MAX_EARLIER]);

impl RefusalId {
    fn dots(self) -> impl Iterator<Item = Dot> {
        [self.0].into_iter().chain(self.1.into_iter().flatten())
    }
}

/// Whether anything that came after the `known` refusal also came after the `other`.
pub(super) fn covers(known: Option<RefusalId>, other: Option<RefusalId>) -> bool {
    known
        .zip(other)
        .is_some_and(|(known, RefusalId(Dot(writer, count), _))| {
            known.dots().any(|it| it.0 == writer && it.1 >= count)
        })
}

/// Reads the id in a note. The refusals of releases up to 0.5.0 have none.
type IdParser = fn(&Note) -> Option<RefusalId>;

/// The last of several refusals. It gets their least age, because the grants that it ends have travelled too.
pub(super) fn latest(notes: &[&Note], id_of: IdParser) -> Option<Note> {
    let ids: Vec<_> = notes.iter().map(|it| id_of(it)).collect();
    let is_covered =
        |at: usize| (0..ids.len()).any(|by| covers(ids[by], ids[at]) && ids[by] != ids[at]);
    let last = (0..notes.len()).min_by_key(|at| (is_covered(*at), notes[*at].age));
    let mut last = notes[last?].clone();
    last.age = notes.iter().map(|it| it.age).min()?;
    Some(last)
}

impl Topic {
    /// Makes the last refusal the youngest of what a search has `found`, and keeps a copy if a member had it.
    #[dfnode_base::compiled_once]
    pub(super) async fn order_refusals(
        &self,
        name: &str,
        found: &mut Found,
        reach: Reach,
        id_of: IdParser,
    ) {
        let here = self.find(name, Reach::Here).await;
        let all = [&here.own, &here.youngest, &found.youngest];
        let all: Vec<_> = all.into_iter().flatten().collect();
        found.youngest = latest(&all, id_of);
        if reach != Reach::Here {
            self.keep_copy(name, found).await;
        }
    }
}

/// Hands out the ids of one writer.
pub(super) struct RefusalIdGenerator {
    writer: u64,
    count: AtomicU64,
}

impl RefusalIdGenerator {
    pub(super) fn new() -> Self {
        Self {
            writer: seed(),
            count: AtomicU64::new(0),
        }
    }

    pub(super) fn after(&self, known: Option<RefusalId>) -> RefusalId {
        let own = Dot(self.writer, self.count.fetch_add(1, Ordering::Relaxed));
        let mut others = known
            .into_iter()
            .flat_map(RefusalId::dots)
            .filter(|it| it.0 != own.0);
        RefusalId(own, std::array::from_fn(|_| others.next()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn ages_order_only_refusals_that_did_not_know_each_other() {
        let (own, other) = (RefusalIdGenerator::new(), RefusalIdGenerator::new());
        let first = own.after(None);
        let aged = |id: RefusalId, seconds| {
            let mut note = Note::new(serde_json::to_string(&id).unwrap());
            note.age = Duration::from_secs(seconds);
            note
        };
        for (id, is_later) in [
            (own.after(None), true),
            (other.after(None), false),
            (other.after(Some(first)), true),
        ] {
            let (here, delayed) = (aged(id, 2), aged(first, 1));
            let last = latest(&[&here, &delayed], |it| serde_json::from_str(&it.text).ok());
            assert_eq!(last, Some(aged(if is_later { id } else { first }, 1)));
        }
    }
}
