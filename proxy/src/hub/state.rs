//! What one listener remembers of hubs.

use std::time::Duration;

use dfnode_api::stand_in::Witness;
use dfnode_content::upstream::Recent;
use dfnode_content::upstream::credential::Credential;
use dfnode_source::hubs::{File, Place};
use tokio::time::Instant;

/// How long the hub's word about a caller's rights counts.
const AUTHORIZATION_TTL: Duration = Duration::from_mins(1);
/// How long after a listing its client may still be downloading.
const LISTING_TTL: Duration = Duration::from_hours(1);
/// How long a client may try by itself to resume a response that has broken off.
const RESUMPTION_TIME: Duration = Duration::from_mins(2);

/// A hash of names that a client chose, and that may be long.
pub(super) type Key = [u8; 32];

pub(super) fn key_of(names: &[&str]) -> Key {
    blake3::hash(format!("{names:?}").as_bytes()).into()
}

pub(super) fn repository_key(place: &Place) -> Key {
    key_of(&[&place.endpoint, &place.name()])
}

/// What one listener has lately learned of hubs.
#[derive(Debug)]
pub(crate) struct Hubs {
    /// The files that a HEAD was answered for. Each authorizes one GET.
    pub(super) announced: Recent<(Credential, Key), (File, Witness)>,
    /// When the listing of each repository was last relayed.
    pub(super) listed: Recent<Key, Instant>,
    /// The files in git whose response has broken off after unchecked bytes.
    pub(super) broken_off: Recent<Key>,
}

impl Default for Hubs {
    fn default() -> Self {
        Self {
            announced: Recent::new(AUTHORIZATION_TTL),
            listed: Recent::new(LISTING_TTL),
            broken_off: Recent::new(RESUMPTION_TIME),
        }
    }
}
