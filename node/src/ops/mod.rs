//! The table of everything that a node can be asked to do, apart from downloads, which are streams.
//!
//! The control socket, the HTTP server, the [`Handle`](crate::Handle) and requests of peers are fronts: each names a
//! [`Principal`] and passes the request on. They carry any operation, so a new one needs only a handler and a row here.

mod cluster;
mod dispatch;
mod everywhere;
mod folders;
mod layers;
mod local;
mod notes;
mod operation;
mod removal;
pub(crate) mod shares;

pub use self::cluster::{HostReply, Survey};
pub(crate) use self::cluster::{ask, ask_all, serve_peers, survey};
pub(crate) use self::dispatch::Operations;
use dfnode_api::get::{GetError, PeerView, RemoveError, RemoveOutcome, Status, TaskView};

#[doc(hidden)]
pub use self::everywhere::RemoveCopies;
pub use self::everywhere::{ClusterRemoval, RemoveEverywhere, Removed};
pub(crate) use self::everywhere::{remove_by, remove_here};
pub use self::folders::ListFolder;
pub use self::layers::ShowLayers;
pub(crate) use self::layers::watch_containerd;
pub use self::local::ListTasksAfter;
pub(crate) use self::local::{ListPeers, ListTasks, ListWarnings, RunCheckup, ShowStatus, Stop};
pub(crate) use self::notes::Topic;
use self::notes::{FindNotes, KeepNotes, SentNote};
pub use self::operation::{Call, OpError, OpErrorKind, Operation, may};
pub(crate) use self::removal::{AnnounceRemoval, Remove};
use crate::Warning;
use crate::checkup::Checkup;
pub use dfnode_api::principal::{Principal, Right};
pub use dfnode_source::{Entry, Page};
pub use dfnode_store::containerd::Layers;

/// Defines operations from rows of the form `name: request => reply, right, handler;`.
macro_rules! operations {
    ($($name:literal: $request:ty => $reply:ty, $right:ident, $handler:path;)*) => {
        $(impl Operation for $request {
            const NAME: &'static str = $name;
            const RIGHT: Right = Right::$right;
            type Reply = $reply;
        })*

        /// Gives a node the handlers of the table.
        pub(crate) fn install(node: &Operations) {
            $(node.offer::<$request, _>($handler);)*
        }

        /// The names of the operations that `who` may ask for.
        #[cfg(test)]
        fn allowed(who: Principal) -> Vec<&'static str> {
            [$(may::<$request>(who).ok().map(|()| $name)),*].into_iter().flatten().collect()
        }
    };
}

// Other releases read these names and the JSON of these types, so a released row never changes.
operations! {
    "status":           ShowStatus      => Status,                             View,   local::status;
    "warnings":         ListWarnings    => Vec<Warning>,                       View,   local::warnings;
    "peers":            ListPeers       => Vec<PeerView>,                      View,   local::peers;
    "tasks":            ListTasks       => Vec<TaskView>,                      View,   local::tasks;
    "tasks-after":      ListTasksAfter  => Vec<TaskView>,                      View,   local::tasks_after;
    "checkup":          RunCheckup      => Option<Checkup>,                    Use,    local::checkup;
    "stop":             Stop            => (),                                 Manage, local::stop;
    "remove":           Remove          => Result<RemoveOutcome, RemoveError>, Use,    removal::remove;
    "announce-removal": AnnounceRemoval => Result<RemoveOutcome, RemoveError>, Manage, removal::announce;
    "list-folder":      ListFolder      => Result<Page, GetError>,             Use,    folders::list;
    "layers":           ShowLayers      => Layers,                             Use,    layers::show;
    "remove-everywhere": RemoveEverywhere => Result<ClusterRemoval, RemoveError>, Manage, everywhere::remove;
    "remove-copies": RemoveCopies => Removed, Member, everywhere::remove_copies;
    "find-notes": FindNotes => Vec<SentNote>, Member, notes::find_here;
    "keep-notes": KeepNotes => (), Member, notes::keep_here;
}

#[cfg(test)]
mod tests {
    use dfnode_gossip::PeerId;

    use super::*;
    use dfnode_api::get::Caller;

    #[test]
    fn untrusted_principals_get_only_these_operations() {
        let views = ["status", "warnings", "peers", "tasks", "tasks-after"];
        assert_eq!(allowed(Principal::Viewer), views);
        let user = allowed(Principal::User(Caller { uid: 1000 }));
        assert_eq!(
            user,
            [&views[..], &["checkup", "remove", "list-folder", "layers"]].concat()
        );
        let peer = allowed(Principal::Peer(PeerId::from_bytes([1; 32])));
        assert_eq!(peer, ["remove-copies", "find-notes", "keep-notes"]);
    }

    #[test]
    fn no_two_operations_share_a_name() {
        let mut names = allowed(Principal::Program);
        names.sort_unstable();
        assert!(names.is_sorted_by(|one, next| one < next), "{names:?}");
    }
}
