//! Lets a token that was given a whole pin keep the files that a later pin has not changed.
//!
//! The earlier listings end with their pins, so each pin carries a note of the files that it shares with them.

use dfnode_node::notes::Reach;
use serde::{Deserialize, Serialize};

use super::pin_terms::AccessPin;
use super::token::GrantedFiles;
use crate::catalogue::notes::repository::file_set::Positions;
use crate::catalogue::notes::repository::{JobListing, Repository, text};

/// The limit on the earlier pins that one pin remembers, and on their note. The oldest are left out.
const MAX_ANCESTORS: usize = 64;
const MAX_LINEAGE_BYTES: usize = 1024 * 1024;

/// An earlier pin.
#[derive(Serialize, Deserialize)]
struct EarlierPin {
    /// The id of its listing.
    id: String,
    /// The files of the present listing that it had with the same path and digest.
    shared: Positions,
}

fn name_of(id: &str) -> String {
    format!("lineage {id}")
}

/// The files that both listings hold in the same version, with their position in each.
fn unchanged(new: &JobListing, old: &JobListing) -> Vec<(usize, usize)> {
    let pairs = new.held().filter_map(|at| {
        let path = new.place_at(at).path;
        let is_same = old.holds(&path) && old.digest_of(&path)? == new.digest_of(&path)?;
        is_same.then_some((at, old.position(&path)?))
    });
    pairs.collect()
}

impl Repository {
    /// The latest come first.
    async fn ancestors(&self, pin: &AccessPin) -> Vec<EarlierPin> {
        let mut all = Vec::new();
        for note in self
            .topic
            .find(&name_of(&pin.files.id), Reach::Here)
            .await
            .of_pins
        {
            let json = self
                .topic
                .whole(&note, MAX_LINEAGE_BYTES)
                .await
                .unwrap_or_default();
            all.extend(serde_json::from_str::<Vec<EarlierPin>>(&json).unwrap_or_default());
        }
        all
    }

    /// The scopes of earlier pins that cover the file at `path` in `pin`.
    #[dfnode_base::compiled_once]
    pub(super) async fn inherited_scopes(&self, pin: &AccessPin, path: &str) -> Vec<GrantedFiles> {
        let mut ancestors = self.ancestors(pin).await;
        let at = pin.files.listing.position(path);
        ancestors.retain(|it| at.is_some_and(|at| it.shared.has(at)));
        ancestors
            .into_iter()
            .map(|it| GrantedFiles::Pin(it.id))
            .collect()
    }

    /// The note for a new pin of `listing`, if it shares files with the current pins.
    #[dfnode_base::compiled_once]
    pub(super) async fn lineage_text(&self, listing: &JobListing) -> Option<(String, String)> {
        let (id, mut lineage) = (listing.id()?, Vec::<EarlierPin>::new());
        for pin in self.pins().await {
            let pairs = unchanged(listing, &pin.files.listing);
            let parent = EarlierPin {
                id: pin.files.id.clone(),
                shared: pin.files.listing.held().collect(),
            };
            let earlier = self.ancestors(&pin).await;
            for mut ancestor in [parent].into_iter().chain(earlier) {
                let kept = pairs.iter().filter(|(_, old)| ancestor.shared.has(*old));
                ancestor.shared = kept.map(|(new, _)| *new).collect();
                if let Some(known) = lineage.iter_mut().find(|it| it.id == ancestor.id) {
                    let in_either = |at: &usize| known.shared.has(*at) || ancestor.shared.has(*at);
                    known.shared = listing.held().filter(in_either).collect();
                } else if ancestor.id != id && !ancestor.shared.is_empty() {
                    lineage.push(ancestor);
                }
            }
        }
        let counts = (1..=lineage.len().min(MAX_ANCESTORS)).rev();
        let mut texts = counts.map(|count| text(name_of(&id), &&lineage[..count]));
        texts.find(|(_, json)| json.len() <= MAX_LINEAGE_BYTES)
    }
}
