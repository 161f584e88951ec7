//! The notes about one token at one repository. Their names have the token's hash under the cluster key.
//!
//! `given TOKEN SCOPE` is a grant. It counts only beside `accepted TOKEN`, which a refusal erases, and only if it is
//! later than `refused TOKEN`.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_api::access::kept_access::{GrantHistory, Token};
use dfnode_node::notes::{Note, Reach};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::catalogue::notes::note_topic::{MAX_TRANSIT, key_of};
use crate::catalogue::notes::refusal_id::{RefusalId, covers};
use crate::catalogue::notes::repository::{JobListing, Repository, lag_ms, text};

/// The limit on the tokens without a known acceptance that get a note in ten minutes. Made-up tokens would otherwise
/// push all other notes out.
const MAX_REFUSED_TOKENS: usize = 16;
const ACCEPTED: &str = "accepted";
const REFUSED: &str = "refused";
/// No note has this name, so a search that includes it does not end at the keepers.
const NOWHERE: &str = "nowhere";

/// What a hub has given to a token.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GrantedFiles {
    /// The file with this path and digest.
    File(String, String),
    /// Each file of the pin whose listing has this id.
    Pin(String),
    /// A file, while it called the repository ungated.
    Ungated,
    /// A pinned file that lets the token list the pins.
    Listing,
}

impl GrantedFiles {
    pub(super) fn file(listing: &JobListing, path: &str) -> Self {
        Self::File(
            path.to_owned(),
            listing.digest_of(path).unwrap_or_default().to_owned(),
        )
    }

    fn name(&self, token: &str) -> String {
        match self {
            Self::File(path, digest) => format!("given {token} file {digest} {path}"),
            Self::Pin(id) => format!("given {token} pin {id}"),
            Self::Ungated => format!("given {token} ungated"),
            Self::Listing => format!("given {token} listing"),
        }
    }
}

/// The text of a grant or an acceptance.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct GrantNote {
    series: u64,
    /// How long before the note the hub was asked.
    lag_ms: u64,
    /// Whether grants say which files it is for. Release 0.5.0 writes none.
    #[serde(default)]
    has_grants: bool,
    /// The refusal that is known to have come before it. Ages from several members cannot order notes that are close.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    after: Option<RefusalId>,
}

/// The youngest notes about one token.
pub(super) struct LatestTokenNotes {
    accepted: Option<Note>,
    refused: Option<Duration>,
    /// The text of that refusal. Release 0.5.0 writes none.
    pub(super) refusal_id: Option<RefusalId>,
    given: BTreeMap<GrantedFiles, Note>,
    /// The ages were read at different moments, which lie up to this far apart.
    spread: Duration,
}

fn read(note: &Note) -> Option<GrantNote> {
    serde_json::from_str(note.text.trim_start_matches(Note::BULK)).ok()
}

fn id_of(refusal: &Note) -> Option<RefusalId> {
    serde_json::from_str(&refusal.text).ok()
}

impl LatestTokenNotes {
    fn is_accepted(&self) -> bool {
        self.accepted.as_ref().and_then(read).is_some()
    }

    pub(super) const fn has_refusal(&self) -> bool {
        self.refused.is_some()
    }

    /// Whether the hub has refused the token since it was `asked` something else.
    pub(super) fn has_refusal_since(&self, asked: Instant) -> bool {
        self.has_refusal_within(asked.elapsed())
    }

    pub(super) fn has_refusal_within(&self, time: Duration) -> bool {
        self.refused.is_some_and(|age| age <= time)
    }

    pub(super) fn history(&self, scope: &GrantedFiles, series: u64) -> GrantHistory {
        self.history_of(self.given.get(scope).filter(|_| self.is_accepted()), series)
    }

    /// The history of an acceptance by release 0.5.0.
    pub(super) fn old_history(&self, series: u64) -> GrantHistory {
        let is_old = |note: &&Note| read(note).is_some_and(|it| !it.has_grants);
        self.history_of(self.accepted.as_ref().filter(is_old), series)
    }

    fn history_of(&self, note: Option<&Note>, series: u64) -> GrantHistory {
        // A note from the future has no age.
        let accepted = note.filter(|it| !it.age.is_zero()).and_then(|note| {
            let lag = Duration::from_millis(read(note).filter(|it| it.series == series)?.lag_ms);
            Some(note.age.saturating_add(lag).saturating_add(self.spread))
        });
        let after = note.and_then(read).and_then(|it| it.after);
        // A grant that did not know of the refusal may have overtaken it in transit.
        let refused = self.refused.filter(|_| !covers(after, self.refusal_id));
        GrantHistory {
            accepted,
            refused: refused.map(|age| age.saturating_sub(MAX_TRANSIT)),
        }
    }
}

impl Repository {
    /// The token's hash under each cluster key, the current one first.
    pub(super) fn hashes_of(&self, token: &Token) -> Vec<String> {
        let digest = token.digest(self.topic.url.as_str());
        self.notes
            .node
            .hooks()
            .notes()
            .ids(&digest)
            .map(hex::encode)
            .collect()
    }

    #[dfnode_base::compiled_once]
    pub(super) async fn verdicts(
        &self,
        token: &Token,
        scopes: &[GrantedFiles],
        reach: Reach,
    ) -> LatestTokenNotes {
        let mut names = vec![NOWHERE.to_owned()];
        for hash in self.hashes_of(token) {
            names.extend([ACCEPTED, REFUSED].map(|it| format!("{it} {hash}")));
            names.extend(scopes.iter().map(|it| it.name(&hash)));
        }
        let began = Instant::now();
        let mut found = self.topic.find_all(&names, reach).await;
        for (name, found) in names.iter().zip(&mut found) {
            if name.starts_with(REFUSED) {
                self.topic.order_refusals(name, found, reach, id_of).await;
            }
        }
        let spread = began.elapsed();
        let youngest = |at: usize| {
            let notes = found[1..].iter().skip(at).step_by(2 + scopes.len());
            notes
                .filter_map(|it| it.youngest.clone())
                .min_by_key(|it| it.age)
        };
        let given = scopes.iter().zip(2..);
        LatestTokenNotes {
            accepted: youngest(0),
            refused: youngest(1).map(|it| it.age),
            refusal_id: youngest(1).as_ref().and_then(id_of),
            given: given
                .filter_map(|(scope, at)| Some((scope.clone(), youngest(at)?)))
                .collect(),
            spread,
        }
    }

    /// Whether the token's refusal is worth a note. A search misses the acceptance on a slow member, so it decides only
    /// while many tokens are refused.
    async fn may_be_accepted(&self, token: &Token) -> bool {
        let (refused, key) = (&self.notes.refused, key_of(self.hashes_of(token)));
        if refused.has(&key) || refused.keys().len() < MAX_REFUSED_TOKENS {
            refused.insert(key, ());
            return true;
        }
        // Replacing a note takes no room.
        self.verdicts(token, &[], Reach::Here).await.has_refusal() || self.is_accepted(token).await
    }

    /// Whether the last that a reachable host has noted of the token is an acceptance.
    pub(super) async fn is_accepted(&self, token: &Token) -> bool {
        // This host may note one during the search.
        for reach in [Reach::Here, Reach::Wide, Reach::Here] {
            if self.verdicts(token, &[], reach).await.is_accepted() {
                return true;
            }
        }
        false
    }

    /// The notes of the grants of these `scopes`, for each of which the hub was asked at its time, `after` that refusal.
    pub(super) fn grant_texts(
        &self,
        token: &Token,
        series: u64,
        scopes: &BTreeMap<GrantedFiles, Instant>,
        after: Option<RefusalId>,
    ) -> Vec<(String, String)> {
        let Some(hash) = self.hashes_of(token).into_iter().next() else {
            return Vec::new();
        };
        let grant = |asked| GrantNote {
            series,
            lag_ms: lag_ms(asked),
            has_grants: true,
            after,
        };
        scopes
            .iter()
            .map(|(scope, asked)| {
                let (name, mut json) = text(scope.name(&hash), &grant(*asked));
                if matches!(scope, GrantedFiles::File(..)) {
                    json.insert(0, Note::BULK);
                }
                (name, json)
            })
            .collect()
    }

    /// The note of the acceptance. Hosts with release 0.5.0 read nothing else, so it admits the token there only if
    /// that was given the term's sample, `sample_age` ago. With another series, they still note its refusal.
    pub(super) fn acceptance_text(
        &self,
        token: &Token,
        series: u64,
        sample_age: Option<Duration>,
    ) -> Option<(String, String)> {
        let acceptance = GrantNote {
            series: if sample_age.is_some() {
                series
            } else {
                !series
            },
            lag_ms: u64::try_from(sample_age.unwrap_or_default().as_millis()).ok()?,
            has_grants: true,
            after: None,
        };
        Some(text(
            format!("{ACCEPTED} {}", self.hashes_of(token).first()?),
            &acceptance,
        ))
    }

    /// Also erases the acceptance wherever the refusal arrives, so that no clock can reorder the two there.
    pub(crate) async fn write_refusal(&self, token: &Token) {
        let Some(hash) = self.hashes_of(token).into_iter().next() else {
            return;
        };
        if !self.may_be_accepted(token).await {
            return;
        }
        // The notes must be written in the order of their ids.
        let turn = self.notes.turns.enter(key_of((REFUSED, &hash))).await;
        let known = self.verdicts(token, &[], Reach::Here).await.refusal_id;
        let texts = vec![
            (format!("{ACCEPTED} {hash}"), String::new()),
            text(
                format!("{REFUSED} {hash}"),
                &self.notes.refusal_ids.after(known),
            ),
        ];
        self.notes.write_soon(&self.topic, texts).await;
        drop(turn);
        self.notes.node.hooks().notes().save().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::notes::refusal_id::RefusalIdGenerator;

    #[test]
    fn a_grant_cannot_overtake_a_refusal() {
        let refusal_id = Some(RefusalIdGenerator::new().after(None));
        for (after, age, expected) in [(None, 59, false), (None, 50, true), (refusal_id, 61, true)]
        {
            let grant = GrantNote {
                series: 7,
                lag_ms: 0,
                has_grants: true,
                after,
            };
            let mut note = Note::new(text(String::new(), &grant).1);
            note.age = Duration::from_secs(age);
            let verdicts = LatestTokenNotes {
                accepted: Some(note.clone()),
                refused: Some(Duration::from_mins(1)),
                refusal_id,
                given: [(GrantedFiles::Listing, note)].into(),
                spread: Duration::ZERO,
            };
            let history = verdicts.history(&GrantedFiles::Listing, 7);
            assert_eq!(history.is_within(Duration::MAX), expected, "{age}");
        }
    }

    #[test]
    fn an_acceptance_is_as_old_as_it_can_be() {
        for (series, age_ms, expected) in [(7, 100, Some(123)), (8, 100, None), (7, 0, None)] {
            let mut note = Note::new(r#"{"series":7,"lag_ms":20}"#.to_owned());
            note.age = Duration::from_millis(age_ms);
            let verdicts = LatestTokenNotes {
                accepted: Some(note),
                refused: None,
                refusal_id: None,
                given: BTreeMap::new(),
                spread: Duration::from_millis(3),
            };
            let history = verdicts.old_history(series);
            assert_eq!(history.accepted, expected.map(Duration::from_millis));
            assert_eq!(
                verdicts.history(&GrantedFiles::Listing, series).accepted,
                None
            );
        }
    }
}
