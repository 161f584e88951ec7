//! Who asks a node for something, which rights they have, and which tasks they see.

use dfnode_gossip::PeerId;

use crate::get::Caller;

/// Who asks for an operation. The front that took the request vouches for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Principal {
    /// The program that embeds the node, including its proxy.
    Program,
    /// The user that the node runs as.
    Owner(Caller),
    /// Any other user of this host, including root.
    User(Caller),
    /// A client of the HTTP server, which is not authenticated.
    Viewer,
    /// A node that has proved that it holds the cluster key.
    Peer(PeerId),
}

/// What an operation requires of its [`Principal`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Right {
    /// To look at this node.
    View,
    /// To use this node and its cache.
    Use,
    /// To control this node, and to act on the cluster in its name.
    Manage,
    /// To ask this node for its part in an operation on the cluster.
    Member,
    /// To read the cluster's record. This right and the next two belong to a key, not to a principal.
    #[doc(hidden)]
    ViewerRole,
    /// To change what the cluster holds, blocks and sets.
    #[doc(hidden)]
    OperatorRole,
    /// To give roles, and to control any host.
    #[doc(hidden)]
    AdminRole,
}

impl Principal {
    /// Whether this principal has `right`.
    pub const fn has(self, right: Right) -> bool {
        match (self, right) {
            (Self::User(caller), Right::Manage) => caller.is_root(),
            (Self::Program, _)
            | (Self::Owner(_), Right::View | Right::Use | Right::Manage)
            | (Self::User(_), Right::View | Right::Use)
            | (Self::Viewer, Right::View)
            | (Self::Peer(_), Right::Member) => true,
            _ => false,
        }
    }

    /// Whether this principal may know of a task. `owners` is `None` unless the task is private to those users.
    pub fn may_see<'a>(self, owners: Option<impl IntoIterator<Item = &'a u32>>) -> bool {
        owners.is_none_or(|owners| match self {
            Self::Program => true,
            Self::Owner(caller) | Self::User(caller) => {
                caller.is_root() || owners.into_iter().any(|uid| *uid == caller.uid)
            }
            Self::Viewer | Self::Peer(_) => false,
        })
    }
}

impl Right {
    /// Names those who have this right, for a refusal.
    #[doc(hidden)]
    pub const fn holders(self) -> &'static str {
        match self {
            Self::View => "users of this host and clients of the status page",
            Self::Use => "users of this host",
            Self::Manage => "root and the user that the node runs as",
            Self::Member => "members of the cluster",
            Self::ViewerRole | Self::OperatorRole | Self::AdminRole => "keys with a role",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Principal::{Owner, Peer, Program, User, Viewer};
    use super::Right::{Manage, Member, Use, View};
    use super::*;

    const ROOT: Caller = Caller { uid: 0 };
    const SERVICE: Caller = Caller { uid: 900 };
    const ALICE: Caller = Caller { uid: 1000 };
    const PEER: Principal = Peer(PeerId::from_bytes([1; 32]));

    #[test]
    fn each_principal_has_exactly_its_rights() {
        for (who, expected) in [
            (Program, vec![View, Use, Manage, Member]),
            (Owner(SERVICE), vec![View, Use, Manage]),
            (User(ROOT), vec![View, Use, Manage]),
            (User(ALICE), vec![View, Use]),
            (Viewer, vec![View]),
            (PEER, vec![Member]),
        ] {
            let mut rights = vec![View, Use, Manage, Member];
            rights.retain(|right| who.has(*right));
            assert_eq!(rights, expected, "{who:?}");
        }
    }

    #[test]
    fn only_owners_and_root_see_private_tasks() {
        // A task that is public, Alice's, the service's, and private to no known user, as after a restart.
        let tasks: [Option<&[u32]>; 4] = [None, Some(&[7, 1000]), Some(&[900]), Some(&[])];
        for (who, expected) in [
            (Program, [true, true, true, true]),
            (User(ROOT), [true, true, true, true]),
            (Owner(ROOT), [true, true, true, true]),
            (Owner(SERVICE), [true, false, true, false]),
            (User(ALICE), [true, true, false, false]),
            (Viewer, [true, false, false, false]),
            (PEER, [true, false, false, false]),
        ] {
            assert_eq!(tasks.map(|owners| who.may_see(owners)), expected, "{who:?}");
        }
    }
}
