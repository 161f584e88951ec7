//! Notes that a hub has refused a caller without a login, and says which answers are later than that.
//!
//! The repository may have become private, so a refusal ends all its public notes. Each file then needs a later answer
//! of its own, and the names need a later listing. A repeated refusal of a file that is not public ends only the earlier
//! answers for that file, so that strangers at a gate do not take the open files away.

use std::time::Duration;

use dfnode_base::ambient::seed;
use dfnode_node::notes::{Note, Reach};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::{Repository, lag_ms, text};
use crate::catalogue::notes::note_topic::{
    CLOSED, MAX_TRANSIT, REOPENED, RefusalAge, Topic, key_of,
};
use crate::catalogue::notes::refusal_id::{RefusalId, covers, latest};

/// The name of the refusal in the topic that all spellings of a repository share.
const REFUSAL: &str = "refusal";
/// The name of the note that anybody may list the repository. Its text is an [`AskedAt`].
pub(super) const LISTED: &str = "listed";
/// An answer counts on all hosts if it was asked for this long after a refusal. If the answer does not name that refusal,
/// hosts can only compare the ages of the two, and a note's time in transit makes those inexact.
pub(super) const MIN_REFUSAL_AGE: Duration = MAX_TRANSIT.saturating_add(Duration::from_secs(1));
/// How long a refused caller waits for the keepers' refusal, to which its own is added.
const KEEPERS_TIMEOUT: Duration = Duration::from_millis(500);
/// With this many bits in the filter, single files get no notes, which would push all others out.
const MAX_REFUSED_PATHS: u32 = 512;
const FILTER_WORDS: usize = 16;

/// The text of a refusal.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct RefusalNote {
    /// Tells this refusal from all others.
    id: Option<RefusalId>,
    /// A Bloom filter of the paths that have ever been refused.
    paths: [u64; FILTER_WORDS],
}

impl RefusalNote {
    /// The refusals of releases up to 0.5.0 may be of any path.
    fn read(note: &Note) -> Self {
        serde_json::from_str(note.text.trim_start_matches(Note::REFUSAL)).unwrap_or(Self {
            id: None,
            paths: [u64::MAX; FILTER_WORDS],
        })
    }

    fn add(&mut self, other: Self) {
        for (word, other) in self.paths.iter_mut().zip(other.paths) {
            *word |= other;
        }
    }

    fn text(&self, name: &str) -> (String, String) {
        let (name, json) = text(name.to_owned(), self);
        (name, format!("{}{json}", Note::REFUSAL))
    }
}

/// The word and the bit of a path in [`RefusalNote::paths`].
fn bit_of(path: &str) -> (usize, u64) {
    let [word, bit, ..] = *blake3::hash(path.as_bytes()).as_bytes();
    (usize::from(word) % FILTER_WORDS, 1 << (bit % 64))
}

/// When the answers in a note were asked for.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct AskedAt {
    /// The refusal that is known to have come before them, or to be one of them. Ages could not order the two.
    after: Option<RefusalId>,
    /// How long before the note.
    lag_ms: u64,
}

/// What the last refusal has ended.
#[derive(Clone, Copy, Default)]
pub(super) struct RefusalCutoff {
    /// For branches, listings and absent files.
    pub(super) names: RefusalAge,
    /// For the right to read a file.
    pub(super) files: RefusalAge,
    refusal: RefusalNote,
    /// Whether members were asked for it. They may then have later answers too.
    pub(super) asks_keepers: bool,
}

impl RefusalCutoff {
    pub(super) const fn id(&self) -> Option<RefusalId> {
        self.refusal.id
    }

    /// Whether the hub may ever have refused this file. No other file's answer extends to it then.
    pub(super) fn may_have_refused(&self, path: &str) -> bool {
        let (word, bit) = bit_of(path);
        self.refusal.paths[word] & bit != 0
    }

    /// Whether the refusal came before the answers in `note`.
    pub(super) fn precede(&self, note: &Note, time: AskedAt) -> bool {
        let mut age = note.age.saturating_add(Duration::from_millis(time.lag_ms));
        // Answers that knew only earlier refusals may have overtaken this one in transit.
        if self.id().is_none() || time.after.is_none() || covers(self.id(), time.after) {
            age = age.saturating_add(MAX_TRANSIT);
        }
        covers(time.after, self.id()) || self.files.is_not_within(age)
    }

    /// The time of answers that were `asked` for with the knowledge of this refusal.
    pub(super) fn time_of(&self, asked: Instant) -> AskedAt {
        AskedAt {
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
    pub(super) async fn closures(&self, reach: Reach) -> RefusalCutoff {
        let (names, common) = ([CLOSED, LISTED].map(str::to_owned), self.in_any_spelling());
        let common_names = [REFUSAL.to_owned(), self.refusal_name()];
        let (mut own, mut found) = tokio::join!(
            self.topic.find_all(&names, reach),
            common.find_all(&common_names, reach)
        );
        let id_of: fn(&Note) -> _ = |note| RefusalNote::read(note).id;
        self.topic
            .order_refusals(CLOSED, &mut own[0], reach, id_of)
            .await;
        common
            .order_refusals(REFUSAL, &mut found[0], reach, id_of)
            .await;
        if reach != Reach::Here {
            self.topic.keep_copy(LISTED, &own[1]).await;
            common.keep_copy(&common_names[1], &found[1]).await;
        }
        let notes = [&own[0].youngest, &found[0].youngest, &found[0].own];
        let notes: Vec<_> = notes
            .into_iter()
            .flatten()
            .filter(|it| it.text != REOPENED)
            .collect();
        let Some(last) = &latest(&notes, id_of) else {
            return RefusalCutoff::default();
        };
        let mut closures = RefusalCutoff {
            names: RefusalAge::of(last),
            files: RefusalAge::of(last),
            refusal: RefusalNote::read(last),
            asks_keepers: reach != Reach::Here,
        };
        self.remember(closures.id());
        for note in notes {
            closures.refusal.add(RefusalNote::read(note));
        }
        // A slow survey may write its note after a later job's.
        let mut listed = own[1].youngest.iter().chain(&own[1].of_job);
        if listed.any(|note| {
            serde_json::from_str(&note.text).is_ok_and(|time| closures.precede(note, time))
        }) {
            closures.names = RefusalAge::default();
        }
        closures
    }

    /// Makes the answers that follow this refusal [news](Self::is_news).
    fn remember(&self, refusal: Option<RefusalId>) {
        let topic = key_of(self.topic.url.as_str());
        self.notes.closures.insert(topic, key_of(refusal));
    }

    fn refusal_name(&self) -> String {
        format!("{REFUSAL} of {}", self.place.path)
    }

    /// Adds to `closures` a later refusal of only the file at the place.
    pub(super) async fn for_file(&self, mut closures: RefusalCutoff) -> RefusalCutoff {
        let found = self
            .in_any_spelling()
            .find(&self.refusal_name(), Reach::Here)
            .await;
        if let Some(note) = found.youngest.filter(|it| closures.files.spares(it)) {
            (closures.files, closures.refusal.id) = (RefusalAge::of(&note), None);
        }
        closures
    }

    /// Whether a refusal of the place in `commit` may mean that other files have become private too.
    pub(super) async fn is_new_refusal(
        &self,
        commit: &str,
        closures: RefusalCutoff,
        reach: Reach,
    ) -> bool {
        self.is_folder()
            || !closures.may_have_refused(&self.place.path)
            || matches!(
                self.file_at(commit, closures, reach).await,
                Some((Some(_), _))
            )
    }

    /// Notes a refusal of only the file at the place.
    pub(super) async fn close_file(&self) {
        let texts = vec![(self.refusal_name(), seed().to_string())];
        self.notes.write_soon(&self.in_any_spelling(), texts).await;
    }

    /// Writes on this host a refusal of `paths` that follows the one in `closures`. Returns whether none has come between.
    #[dfnode_base::compiled_once]
    pub(super) async fn write_closure(
        &self,
        closures: &mut RefusalCutoff,
        paths: &[String],
    ) -> bool {
        let common = self.in_any_spelling();
        let _turn = self
            .notes
            .turns
            .enter(key_of((CLOSED, common.url.as_str(), ())))
            .await;
        let here = self.closures(Reach::Here).await;
        let is_next = here.id().is_none() || covers(closures.id(), here.id());
        let known = if is_next { closures.id() } else { here.id() };
        closures.refusal.add(here.refusal);
        closures.refusal.id = Some(self.notes.refusal_ids.after(known));
        self.remember(closures.id());
        for (word, bit) in paths.iter().map(|it| bit_of(it)) {
            closures.refusal.paths[word] |= bit;
        }
        self.topic
            .write_unsent(vec![closures.refusal.text(CLOSED)])
            .await;
        common
            .write_unsent(vec![closures.refusal.text(REFUSAL)])
            .await;
        is_next
    }

    /// Sends the last refusal to the keepers, and saves it, because the notes that it ends would outlast a crash.
    pub(super) async fn publish_closure(&self) {
        let ([own, name], common) = (
            [CLOSED, REFUSAL].map(|it| [it.to_owned()]),
            self.in_any_spelling(),
        );
        let book = self.notes.node.hooks().notes();
        tokio::join!(self.topic.send(&own), common.send(&name), book.save());
    }

    /// Notes that the hub has refused the place to a caller without a login.
    #[dfnode_base::compiled_once]
    pub async fn close(&self) {
        let asking = timeout(KEEPERS_TIMEOUT, self.closures(Reach::Keepers));
        let mut closures = match asking.await {
            Ok(closures) => closures,
            Err(_) => self.closures(Reach::Here).await,
        };
        let listings = self.listings_of_jobs().await;
        let refused: u32 = closures
            .refusal
            .paths
            .iter()
            .map(|it| it.count_ones())
            .sum();
        let mut is_new = listings.is_empty() || refused >= MAX_REFUSED_PATHS;
        for noted in listings {
            is_new = is_new
                || self
                    .is_new_refusal(&noted.listing.place.revision, closures, Reach::Here)
                    .await;
        }
        if !is_new {
            return self.close_file().await;
        }
        self.write_closure(&mut closures, std::slice::from_ref(&self.place.path))
            .await;
        // A download may be refused thousands of files, and one message tells the keepers of many.
        let (key, own) = (key_of((CLOSED, self.topic.url.as_str())), self.clone());
        let publishing = async move {
            tokio::join!(own.publish_closure(), own.check_jobs());
        };
        self.notes.spawn_coalesced(key, Box::pin(publishing));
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
        let stored = r#"{"id":[[1,7],[null,null]],"paths":[0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0]}"#;
        let closures = RefusalCutoff {
            files: RefusalAge::of(&aged(3100)),
            refusal: serde_json::from_str(stored).unwrap(),
            ..RefusalCutoff::default()
        };
        for (time, expected) in [
            (r#"{"after":null,"lag_ms":49}"#, true),
            (r#"{"after":null,"lag_ms":50}"#, false),
            (r#"{"after":[[1,6],[null,null]],"lag_ms":50}"#, false),
            (r#"{"after":[[1,7],[null,null]],"lag_ms":9000}"#, true),
        ] {
            let found = closures.precede(&aged(50), serde_json::from_str(time).unwrap());
            assert_eq!(found, expected, "{time}");
        }
    }
}
