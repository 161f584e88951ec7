//! Notes that a hub has refused a caller without a login, and says which answers are later than that.
//!
//! The repository may have become private, so a refusal ends all its public notes. Each file then needs a later answer
//! of its own, and the names need a later listing.

use std::time::Duration;

use dfnode_base::ambient::seed;
use dfnode_node::notes::{Note, Reach};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Repository, lag_ms, text};
use crate::catalogue::notes::topic::{CLOSED, Closure, REOPENED, Topic, key_of};

/// The name of the refusal in the topic that all spellings of a repository share.
const REFUSAL: &str = "refusal";
/// The name of the note that anybody may list the repository. Its text is an [`AnswerTime`].
pub(super) const LISTED: &str = "listed";
/// The name under which this host collects its own refused paths, where no message to the keepers overwrites them.
const OWN_PATHS: &str = "refused paths";
const FILTER_WORDS: usize = 16;

/// The text of a refusal.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Refusal {
    /// Tells this refusal from all others.
    id: Option<u64>,
    /// A Bloom filter of the paths that have ever been refused.
    paths: [u64; FILTER_WORDS],
}

impl Refusal {
    /// The refusals of releases up to 0.5.0 may be of any path.
    fn read(note: &Note) -> Self {
        serde_json::from_str(note.text.trim_start_matches(Note::REFUSAL)).unwrap_or(Self {
            id: None,
            paths: [u64::MAX; FILTER_WORDS],
        })
    }

    fn text(&self, name: &str) -> (String, String) {
        let (name, json) = text(name.to_owned(), self);
        (name, format!("{}{json}", Note::REFUSAL))
    }
}

/// The word and the bit of a path in [`Refusal::paths`].
fn bit_of(path: &str) -> (usize, u64) {
    let [word, bit, ..] = *blake3::hash(path.as_bytes()).as_bytes();
    (usize::from(word) % FILTER_WORDS, 1 << (bit % 64))
}

/// When the answers in a note were asked for.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct AnswerTime {
    /// The refusal that is known to have come before them, or to be one of them. Ages could not order the two.
    after: Option<u64>,
    /// How long before the note.
    lag_ms: u64,
}

/// What the last refusal has ended.
#[derive(Clone, Copy, Default)]
pub(super) struct Closures {
    /// For branches, listings and absent files.
    pub(super) names: Closure,
    /// For the right to read a file.
    pub(super) files: Closure,
    refusal: Refusal,
    /// Whether members were asked for it. They may then have later answers too.
    pub(super) asks_keepers: bool,
}

impl Closures {
    pub(super) const fn id(&self) -> Option<u64> {
        self.refusal.id
    }

    /// Whether the hub may ever have refused this file. No other file's answer extends to it then.
    pub(super) fn may_have_refused(&self, path: &str) -> bool {
        let (word, bit) = bit_of(path);
        self.refusal.paths[word] & bit != 0
    }

    /// Whether the refusal came before the answers in `note`.
    pub(super) fn precede(&self, note: &Note, time: AnswerTime) -> bool {
        let age = note.age.saturating_add(Duration::from_millis(time.lag_ms));
        time.after.is_some() && time.after == self.id() || self.files.is_not_within(age)
    }

    /// The time of answers that were `asked` for with the knowledge of this refusal.
    pub(super) fn time_of(&self, asked: Instant) -> AnswerTime {
        AnswerTime {
            after: self.id(),
            lag_ms: lag_ms(asked),
        }
    }
}

impl Repository {
    /// A caller's own roots still have a topic of their own.
    fn in_any_spelling(&self) -> Topic {
        let mut topic = self.topic.clone();
        if let Some(url) = self.place.in_any_spelling() {
            topic.url = url;
            topic.url.set_query(self.topic.url.query());
        }
        topic
    }

    #[dfnode_base::compiled_once]
    pub(super) async fn closures(&self, reach: Reach) -> Closures {
        let (names, common) = (
            [CLOSED, LISTED, OWN_PATHS].map(str::to_owned),
            self.in_any_spelling(),
        );
        let (own, common) = tokio::join!(
            self.topic.find_all(&names, reach),
            common.find(REFUSAL, reach)
        );
        let mut notes = vec![&own[0].youngest, &common.youngest, &own[2].own];
        notes.retain(|it| it.as_ref().is_some_and(|it| it.text != REOPENED));

        let Some(last) = notes.iter().copied().flatten().min_by_key(|it| it.age) else {
            return Closures::default();
        };
        let mut closures = Closures {
            names: Closure::of(last),
            files: Closure::of(last),
            refusal: Refusal::read(last),
            asks_keepers: reach != Reach::Here,
        };
        for note in notes.into_iter().flatten() {
            for (word, other) in closures
                .refusal
                .paths
                .iter_mut()
                .zip(Refusal::read(note).paths)
            {
                *word |= other;
            }
        }
        if let Some(note) = &own[1].youngest
            && serde_json::from_str(&note.text).is_ok_and(|time| closures.precede(note, time))
        {
            closures.names = Closure::default();
        }
        closures
    }

    /// Writes a refusal of `paths` that follows the one in `closures`, for the keepers unless `reach` is this host.
    #[dfnode_base::compiled_once]
    pub(super) async fn write_closure(
        &self,
        closures: &mut Closures,
        paths: &[String],
        reach: Reach,
    ) {
        closures.refusal.id = Some(seed());
        for (word, bit) in paths.iter().map(|it| bit_of(it)) {
            closures.refusal.paths[word] |= bit;
        }
        let [own, common] = [CLOSED, REFUSAL].map(|it| vec![closures.refusal.text(it)]);
        let topic = self.in_any_spelling();
        if reach == Reach::Here {
            let (name, text) = closures.refusal.text(OWN_PATHS);
            self.topic.write_here(name, text).await;
            tokio::join!(self.topic.write_unsent(own), topic.write_unsent(common));
        } else {
            tokio::join!(self.topic.write(own), topic.write(common));
        }
    }

    /// Notes that the hub has refused the place to a caller without a login. This waits for no member.
    #[dfnode_base::compiled_once]
    pub async fn close(&self) {
        let (notes, key) = (&self.notes, key_of((CLOSED, self.topic.url.as_str(), ())));
        let paths = [self.place.path.clone()];
        let turn = notes.turns.enter(key).await;
        let mut closures = self.closures(Reach::Here).await;
        self.write_closure(&mut closures, &paths, Reach::Here).await;
        drop(turn);
        // A download may be refused thousands of files, and one message tells the keepers of many.
        let own = self.clone();
        notes.spawn_coalesced(
            key,
            Box::pin(async move {
                let mut closures = own.closures(Reach::Keepers).await;
                own.write_closure(&mut closures, &paths, Reach::Keepers)
                    .await;
                // The notes of a job, and those on the disk, would outlast a crash.
                own.notes.node.hooks().notes().save().await;
                own.check_jobs().await;
            }),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn aged(ms: u64) -> Note {
        let mut note = Note::new(String::new());
        note.age = Duration::from_millis(ms);
        note
    }

    #[test]
    fn an_answer_counts_from_its_question() {
        let stored = r#"{"id":7,"paths":[0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0]}"#;
        let closures = Closures {
            files: Closure::of(&aged(100)),
            refusal: serde_json::from_str(stored).unwrap(),
            ..Closures::default()
        };
        for (time, expected) in [
            (r#"{"after":null,"lag_ms":49}"#, true),
            (r#"{"after":null,"lag_ms":50}"#, false),
            (r#"{"after":6,"lag_ms":50}"#, false),
            (r#"{"after":7,"lag_ms":900}"#, true),
        ] {
            let found = closures.precede(&aged(50), serde_json::from_str(time).unwrap());
            assert_eq!(found, expected, "{time}");
        }
    }
}
