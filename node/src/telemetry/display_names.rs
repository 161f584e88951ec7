//! The names by which people know members and local users, for the log and for spans.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::OnceLock;

use dfnode_api::get::Caller;
use dfnode_credentials::user_name;
use dfnode_gossip::PeerId;
use parking_lot::Mutex;

/// The limit on users whose names are remembered.
const MAX_USERS: usize = 1024;

type HostNames = Box<dyn Fn(&PeerId) -> Option<String> + Send + Sync>;

/// Looks up names.
#[derive(Default)]
pub(crate) struct HostAndUserNames {
    /// Only the program can read the members' cards.
    pub(crate) hosts: OnceLock<HostNames>,
    users: Mutex<BTreeMap<u32, String>>,
}

impl HostAndUserNames {
    /// A member's name or address, or else the id that `dfnode peers` shows.
    pub(crate) fn host(&self, peer: &PeerId) -> String {
        let name = self.hosts.get().and_then(|name_of| name_of(peer));
        name.unwrap_or_else(|| peer.short())
    }

    /// A user's name, or else the number.
    pub(crate) fn user(&self, uid: u32) -> String {
        if uid == Caller::POD.uid {
            return "a pod".to_owned();
        }
        let mut users = self.users.lock();
        if users.len() >= MAX_USERS {
            users.clear();
        }
        let look_up = || user_name(uid).unwrap_or_else(|| uid.to_string());
        users.entry(uid).or_insert_with(look_up).clone()
    }
}

impl fmt::Debug for HostAndUserNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Names")
    }
}

/// The limit on the characters of a URL or an error in a log line or a span.
const MAX_TEXT_CHARS: usize = 1024;

pub(crate) fn shorten(text: &impl ToString) -> String {
    text.to_string().chars().take(MAX_TEXT_CHARS).collect()
}
