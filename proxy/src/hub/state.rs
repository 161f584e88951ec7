//! What one listener remembers of hubs.

use std::time::Duration;

use dfnode_content::upstream::credential::Credential;
use dfnode_content::upstream::{KeyedLocks, Recent};
use dfnode_source::hubs::File;
use tokio::time::Instant;

/// How long the hub's word about a caller's rights counts.
const AUTHORIZATION_TTL: Duration = Duration::from_mins(1);
/// How often an unchanged note is written again.
const RENEWAL: Duration = Duration::from_mins(10);
/// How long after a listing its client may still be downloading.
const LISTING_TTL: Duration = Duration::from_hours(1);
/// How long a client may try by itself to resume a response that has broken off.
const RESUMPTION_TIME: Duration = Duration::from_mins(2);

/// A hash of names that a client chose, and that may be long.
pub(super) type Key = [u8; 32];

pub(super) fn key_of(names: &[&str]) -> Key {
    blake3::hash(format!("{names:?}").as_bytes()).into()
}

/// Who has described a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Witness {
    Hub,
    Notes,
}

/// What one listener has lately learned of hubs.
#[derive(Debug)]
pub(crate) struct Hubs {
    /// The files that a HEAD was answered for. Each authorizes one GET.
    pub(super) announced: Recent<(Credential, Key), (File, Witness)>,
    /// When the listing of each repository was last relayed.
    pub(super) listed: Recent<Key, Instant>,
    /// Whether each revision gives its files to anybody.
    pub(super) public: Recent<Key, bool>,
    pub(super) checking: KeyedLocks<Key>,
    /// What each note was last written for.
    pub(super) noted: Recent<Key, Key>,
    /// The files in git whose response has broken off after unchecked bytes.
    pub(super) broken_off: Recent<Key>,
}

impl Default for Hubs {
    fn default() -> Self {
        Self {
            announced: Recent::new(AUTHORIZATION_TTL),
            listed: Recent::new(LISTING_TTL),
            public: Recent::new(AUTHORIZATION_TTL),
            checking: KeyedLocks::default(),
            noted: Recent::new(RENEWAL),
            broken_off: Recent::new(RESUMPTION_TIME),
        }
    }
}
