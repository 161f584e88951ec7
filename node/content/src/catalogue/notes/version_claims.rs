//! Stores the [claims](VersionClaim) of a tag, branch or folder, which are all that the rule reads about its versions.
//!
//! Each claim has a *plain* note beside it, without a number, which is all that releases up to b56eb0df read and write.
//!
//! A host that sees a version reads the keepers' claims in the background, and gives that version a higher number than
//! any other. A job adds 2^24, so only a host that knew of the job can outrank it.

use std::cmp::Reverse;
use std::time::Duration;

use dfnode_node::internal_api::JobNote;
use dfnode_node::notes::{Found, Note, Reach};
use tokio::time::Instant;

use super::note_topic::{RENEWAL, RefusalAge, Topic, key_of};
use crate::catalogue::name_resolution::{self, JOB_STEP, VersionClaim};
use crate::catalogue::{Catalogue, LastNumberedVersion};

/// Ends the JSON of a plain note that has a claim beside it, so that its age orders nothing.
pub(crate) const HAS_CLAIM: char = '\n';
/// The length of `sha256:` and 64 digits.
const MAX_VERSION_BYTES: usize = 71;

/// Whose word a claim is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimOrigin {
    Pin,
    Preheat,
    /// This host's, or that of a job that has ended.
    Own,
    Member,
    /// Only its number counts, because it may concern another part of the name.
    Counter,
}

/// The notes of one name, each with whose word it is.
pub(crate) fn words(found: &Found) -> Vec<(ClaimOrigin, &Note)> {
    let mut all: Vec<_> = found
        .of_pins
        .iter()
        .map(|it| (ClaimOrigin::Pin, it))
        .collect();
    all.extend(
        found
            .of_preheats
            .iter()
            .map(|it| (ClaimOrigin::Preheat, it)),
    );
    all.extend(found.own.iter().map(|it| (ClaimOrigin::Own, it)));
    all.extend(found.youngest.iter().map(|it| (ClaimOrigin::Member, it)));
    all
}

#[derive(Clone)]
struct StoredClaim {
    word: ClaimOrigin,
    version: String,
    /// `None` if an older release has written it.
    number: Option<u64>,
    age: Duration,
}

/// All that is known about the versions of a name.
#[derive(Default)]
pub(crate) struct KnownVersions(Vec<StoredClaim>);

impl KnownVersions {
    /// Adds the `version` that a plain note names.
    pub(crate) fn add_plain(&mut self, word: ClaimOrigin, note: &Note, version: String) {
        let number = note.text.ends_with(HAS_CLAIM).then_some(0);
        self.0.push(StoredClaim {
            word,
            version,
            number,
            age: note.age,
        });
    }

    /// Whether a job or download of this release has numbered `version`, as such a word.
    pub(crate) fn has(&self, word: ClaimOrigin, version: &str) -> bool {
        self.0
            .iter()
            .any(|it| it.word == word && it.version == version && it.number.is_some())
    }

    /// Whether any release has named `version`, as such a word.
    pub(crate) fn names(&self, word: ClaimOrigin, version: &str) -> bool {
        self.0
            .iter()
            .any(|it| it.word == word && it.version == version)
    }

    fn add(&mut self, word: ClaimOrigin, note: &Note) {
        let (_, json) = note.text.split_once(' ').unwrap_or_default();
        let claims: Vec<(String, u64)> = serde_json::from_str(json).unwrap_or_default();
        for (version, number) in claims {
            if version.len() <= MAX_VERSION_BYTES {
                self.0.push(StoredClaim {
                    word,
                    version,
                    number: Some(number),
                    age: note.age,
                });
            }
        }
    }

    pub(crate) fn has_job(&self) -> bool {
        self.0
            .iter()
            .any(|it| matches!(it.word, ClaimOrigin::Pin | ClaimOrigin::Preheat))
    }

    /// The claims that count: those of jobs and of this host, and `with_members` all others.
    pub(crate) fn counting(&self, with_members: bool) -> Vec<VersionClaim> {
        self.claims(|word| {
            word != ClaimOrigin::Counter && (with_members || word != ClaimOrigin::Member)
        })
    }

    /// The claim for a `version` that the source has just named.
    fn next(&self, version: &str) -> VersionClaim {
        VersionClaim::after(&self.claims(|_| true), version)
    }

    /// The word of an older release gets the number that its writer would have chosen, as far as the ages tell.
    fn claims(&self, counts: impl Fn(ClaimOrigin) -> bool) -> Vec<VersionClaim> {
        let mut all = self.0.clone();
        all.retain(|it| counts(it.word));
        all.sort_by_key(|it| Reverse(it.age));
        let mut claims = Vec::new();
        for said in all {
            let number = said
                .number
                .unwrap_or_else(|| VersionClaim::after(&claims, &said.version).number);
            claims.push(VersionClaim {
                version: said.version,
                number,
                is_pinned: said.word == ClaimOrigin::Pin,
            });
        }
        claims
    }
}

fn text_of(latest_first: &[VersionClaim]) -> String {
    let pairs: Vec<_> = latest_first
        .iter()
        .map(|it| (&it.version, it.number))
        .collect();
    let json = serde_json::to_string(&pairs).unwrap_or_default();
    Note::numbered(pairs.first().map_or(0, |it| it.1), &json)
}

/// Where the claims of one name are.
pub(crate) struct ClaimLocation<'a> {
    pub(crate) topic: &'a Topic,
    /// What downloads make claims about.
    pub(crate) name: String,
    /// The names whose jobs concern the caller: those of the folders above it, and last its own.
    pub(crate) parts: Vec<String>,
    /// The name under which all jobs that may overlap find each other's numbers.
    pub(crate) family: String,
}

impl<'a> ClaimLocation<'a> {
    /// The claims of a name that has no parts.
    pub(crate) fn of(topic: &'a Topic, name: &str) -> Self {
        Self {
            topic,
            name: name.to_owned(),
            parts: vec![name.to_owned()],
            family: name.to_owned(),
        }
    }

    fn own_name(&self) -> String {
        format!("seen {}", self.name)
    }

    fn counter_name(&self) -> String {
        format!("counter {}", self.family)
    }

    pub(crate) async fn read(&self, closure: RefusalAge, reach: Reach) -> KnownVersions {
        let mut names = vec![self.counter_name(), self.own_name()];
        for part in &self.parts {
            names.push(format!("job {part}"));
        }
        let found = self.topic.find_all(&names, reach).await;
        let mut known = KnownVersions::default();
        for (at, found) in found.iter().enumerate() {
            for (word, note) in words(found) {
                let counts = at > 0 && closure.spares(note);
                known.add(if counts { word } else { ClaimOrigin::Counter }, note);
            }
        }
        known
    }

    /// Records on this host that the source has named `version` when it was `asked`. Returns any note for the keepers.
    ///
    /// `reading` yields what the keepers know, the claims to remember, and the version that the name has meant so far.
    pub(crate) async fn saw(
        &self,
        version: &str,
        asked: Instant,
        reading: impl Future<Output = (KnownVersions, Vec<VersionClaim>, Option<String>)>,
    ) -> Option<(String, String)> {
        let catalogue = Catalogue::of(&self.topic.node);
        let key = key_of((self.topic.url.as_str(), &self.name));
        let _turn = catalogue.numbering.enter(key).await;
        if let Some(last) = catalogue.sightings.get(&key)
            && (asked < last.asked || asked < last.numbered && last.version == version)
        {
            return None;
        }
        let sighting = LastNumberedVersion {
            version: version.to_owned(),
            asked,
            numbered: Instant::now(),
        };
        catalogue.sightings.insert(key, sighting);
        let waited = asked.elapsed();
        let (known, mut claims, meant) = reading.await;
        // A slow reply must not overtake a pin that began meanwhile. A note from the future has no age.
        let is_overtaken =
            |it: &StoredClaim| it.word == ClaimOrigin::Pin && !it.age.is_zero() && it.age < waited;
        if known.0.iter().any(is_overtaken) {
            return None;
        }
        claims.push(known.next(version));
        let text = text_of(&name_resolution::remembered(&claims, meant.as_deref()));
        let name = self.own_name();
        let own = self.topic.find(&name, Reach::Here).await.own;
        let is_counted = known.counting(false).iter().any(|it| it.version == version);
        if is_counted && own.is_some_and(|it| it.text == text && it.age < RENEWAL) {
            return None;
        }
        // The next turn need not wait for the keepers.
        self.topic.write_here(name.clone(), text.clone()).await;
        Some((name, text))
    }

    /// The note of a job that has taken `version` without its source. That is no news, so it repeats the last claim.
    pub(crate) async fn for_unconfirmed_job(
        &self,
        known: &KnownVersions,
        version: &str,
    ) -> Vec<JobNote> {
        let mut last = name_resolution::in_order(&known.counting(true));
        last.retain(|it| it.version == version);
        let said = known.0.iter().filter(|it| it.version == version);
        let mut note = Note::new(text_of(&last));
        note.age = said.map(|it| it.age).min().unwrap_or_default();
        let notes = vec![(format!("job {}", self.name), note)];
        self.topic
            .node
            .hooks()
            .for_job(&self.topic.url, notes)
            .await
    }

    /// The notes of a job that has just found `version`.
    pub(crate) fn for_job(&self, known: &KnownVersions, version: &str) -> Vec<(String, String)> {
        let mut claim = known.next(version);
        claim.number = claim.number.saturating_add(JOB_STEP);
        let text = text_of(&[claim]);
        let part = self.parts.last().unwrap_or(&self.name);
        vec![
            (format!("job {part}"), text.clone()),
            (self.counter_name(), text),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(text: &str, seconds: u64) -> Note {
        let mut note = Note::new(text.to_owned());
        note.age = Duration::from_secs(seconds);
        note
    }

    #[test]
    fn only_an_older_releases_note_is_ordered_by_age() {
        let stored = r#"@7 [["b",7],["a",5]]"#;
        for (plain, seconds, latest) in [("{}", 10, "c"), ("{}", 30, "b"), ("{}\n", 10, "b")] {
            let mut known = KnownVersions::default();
            known.add(ClaimOrigin::Own, &note(stored, 20));
            assert_eq!(text_of(&known.counting(false)), stored);
            known.add_plain(ClaimOrigin::Pin, &note(plain, seconds), "c".to_owned());
            assert_eq!(
                name_resolution::candidates(&known.counting(false))[0].version,
                latest
            );
        }
    }
}
