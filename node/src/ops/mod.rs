//! The table of everything that a node can be asked to do, apart from downloads, which are streams.
//!
//! The control socket, the HTTP server, the [`Handle`](crate::Handle) and requests of peers are fronts: each names a
//! [`Principal`] and passes the request on. They carry any operation, so a new one needs only a handler and a row. The
//! node's own rows are here, and a program adds others with [`Handle::offer`](crate::Handle::offer).

mod answer_sync;
mod cluster;
mod cluster_removal;
mod folders;
mod handler_context;
mod layer_offers;
mod local;
mod notes;
mod operation;
mod output_import;
mod refusal_reasons;
mod removal;
#[doc(hidden)]
pub mod row;
pub(crate) mod shares;
mod sparse_ranges;
mod table;

use std::ops::Range;
use std::sync::{Arc, Weak};

use self::answer_sync::KeepAnswers;
pub(crate) use self::answer_sync::spread_answers;
pub use self::cluster::{HostReply, Survey};
pub(crate) use self::cluster::{ask_all, serve_peers, survey};
pub(crate) use self::handler_context::HandlerContext;
use dfnode_api::get::{GetError, PeerView, RemoveError, RemoveOutcome, Status, TaskView};

#[doc(hidden)]
pub use self::cluster_removal::RemoveCopies;
pub use self::cluster_removal::{ClusterRemoval, RemoveEverywhere, Removed};
pub(crate) use self::cluster_removal::{remove_by, remove_here};
pub use self::folders::ListFolder;
#[doc(hidden)]
pub use self::folders::{InspectFile, RenewHubAccess, ReportBatch, ResolveStale, TakesPacks};
pub use self::layer_offers::ShowLayers;
pub(crate) use self::layer_offers::watch_containerd;
pub use self::local::ListTasksAfter;
#[doc(hidden)]
pub use self::local::{CountFiles, ShowParentBytes};
pub(crate) use self::local::{
    ListPeers, ListTasks, ListWarnings, RunCheckup, ShowStatus, StopNode,
};
#[doc(hidden)]
pub use self::notes::SoughtTask;
pub(crate) use self::notes::{FindFiles, FindFilesIncludingPacked, SilentMembers, Topic};
use self::notes::{FindNotes, KeepNotes, SentNote};
pub use self::operation::{Call, OpError, OpErrorKind, Operation, may};
#[doc(hidden)]
pub use self::output_import::OfferOutput;
#[doc(hidden)]
pub use self::refusal_reasons::{ShowReason, ShowUpstreamHub};
pub(crate) use self::removal::{AnnounceRemoval, RemoveTask};
use self::row::Row;
use self::sparse_ranges::FindRanges;
pub(crate) use self::table::Table;
use crate::Warning;
use crate::checkup::Checkup;
use crate::packs::{self, ReadMemberFiles, SentFile, UnpackFile};
use crate::traces::{self, RequestUploadSpans};
use crate::web::pages;
#[doc(hidden)]
pub use crate::web::pages::answer;
pub use dfnode_api::principal::{Principal, Right};
#[doc(hidden)]
pub use dfnode_api::stale_if_error::{FileFilters, StaleResolution};
#[doc(hidden)]
pub use dfnode_source::Inspection;
pub use dfnode_source::{Entry, Page};
pub use dfnode_store::containerd::Layers;

// Other releases read these names and the JSON of these types, so a released row never changes.
crate::operations! {
    pub(crate) fn rows(Weak<HandlerContext>);

    with_node {
        "status":            ShowStatus       => Status,                              View,   local::status;
        "parent-bytes":      ShowParentBytes  => u64,                                 View,   local::parent_bytes;
        "count-files":       CountFiles       => u64,                                 View,   local::count_files;
        "warnings":          ListWarnings     => Vec<Warning>,                        View,   local::warnings;
        "peers":             ListPeers        => Vec<PeerView>,                       View,   local::peers;
        "tasks":             ListTasks        => Vec<TaskView>,                       View,   local::tasks;
        "tasks-after":       ListTasksAfter   => Vec<TaskView>,                       View,   local::tasks_after;
        "checkup":           RunCheckup       => Option<Checkup>,                     Use,    local::checkup;
        "stop":              StopNode             => (),                                  Manage, local::stop;
        "remove":            RemoveTask           => Result<RemoveOutcome, RemoveError>,  Use,    removal::remove;
        "announce-removal":  AnnounceRemoval  => Result<RemoveOutcome, RemoveError>,  Manage, removal::announce;
        "list-folder":       ListFolder       => Result<Page, GetError>,              Use,    folders::list;
        "recall":            ResolveStale           => Option<(Page, StaleResolution)>,             Use,    folders::recall;
        "inspect":           InspectFile          => Result<Inspection, GetError>,        Use,    folders::inspect;
        "renew-access":      RenewHubAccess      => bool,                                Use,    folders::renew_access;
        "offer-output":      OfferOutput [file] => bool,                              Use,    output_import::offer;
        "takes-packs":       TakesPacks       => bool,                                Use,    folders::takes_packs;
        "report-batch":      ReportBatch      => (),                                  Use,    folders::report_batch;
        "reason":            ShowReason       => Option<String>,                      Use,    refusal_reasons::show;
        "upstream-hub":      ShowUpstreamHub  => Option<String>,                      Use,    refusal_reasons::upstream_hub;
        "layers":            ShowLayers       => Layers,                              Use,    layer_offers::show;
        "remove-everywhere": RemoveEverywhere => Result<ClusterRemoval, RemoveError>, Manage, cluster_removal::remove;
        "remove-copies":     RemoveCopies     => Removed,                             Member, cluster_removal::remove_copies;
        "find-notes":        FindNotes        => Vec<SentNote>,                       Member, notes::find_here;
        "keep-notes":        KeepNotes        => (),                                  Member, notes::keep_here;
        "find-files":        FindFiles        => Vec<usize>,                          Member, notes::files_here;
        "find-any-files":    FindFilesIncludingPacked     => Vec<usize>,                          Member, notes::any_files_here;
        "read-files":        ReadMemberFiles        => Vec<SentFile>,                       Member, packs::read_here;
        "unpack-file":       UnpackFile       => bool,                                Member, packs::unpack_here;
        "keep-answers":      KeepAnswers      => (),                                  Member, answer_sync::keep_here;
        "find-ranges":       FindRanges       => Vec<Range<u64>>,                     Member, sparse_ranges::find_here;
        "trace-uploads":     RequestUploadSpans     => (),                                  Member, traces::answer;
    }
    pages::page {
        "console",      View, pages::console,   GET "/";
        "console-file", View, pages::console,   GET "/console/{*file}";
        /// Succeeds while the node runs.
        "health",       View, pages::health,    GET "/healthz";
        /// Succeeds if the node has found its cluster and is not stopping.
        "readiness",    View, pages::readiness, GET "/readyz";
        /// The node's metrics, as OpenMetrics text.
        "metrics",      View, pages::metrics,   GET "/metrics";
        /// The node's status.
        "status-page",  View, pages::status,    GET "/api/v1/status";
        /// The node's peers.
        "peers-page",   View, pages::peers,     GET "/api/v1/peers";
        /// The node's public tasks.
        "tasks-page",   View, pages::tasks,     GET "/api/v1/tasks";
        /// The pieces of a public task, where they came from, and which the node would take next.
        "pieces-page",  View, pages::pieces,    GET "/api/v1/pieces";
    }
}

/// The node's own rows without a node, for descriptions.
#[doc(hidden)]
pub fn own_rows() -> Vec<Row> {
    rows(&Weak::new())
}

fn with_node<O: Operation, F>(
    row: Row,
    node: &Weak<HandlerContext>,
    handler: fn(Arc<HandlerContext>, Principal, O) -> F,
) -> Row
where
    F: Future<Output = Result<O::Reply, OpError>> + Send + 'static,
{
    let node = Weak::clone(node);
    row.handled_by(move |who, request| {
        Ok(handler(
            node.upgrade().ok_or_else(OpError::stopping)?,
            who,
            request,
        ))
    })
}

#[cfg(test)]
mod tests {
    use dfnode_gossip::PeerId;

    use super::*;
    use dfnode_api::get::Caller;

    /// The names of the operations that `who` may ask for.
    fn allowed(who: Principal) -> Vec<&'static str> {
        let mut rows = own_rows();
        rows.retain(|row| row.handler.is_some() && who.has(row.right_of_principal()));
        rows.iter().map(|row| row.name).collect()
    }

    #[test]
    fn untrusted_principals_get_only_these_operations() {
        let views = [
            "status",
            "parent-bytes",
            "count-files",
            "warnings",
            "peers",
            "tasks",
            "tasks-after",
        ];
        assert_eq!(allowed(Principal::Viewer), views);
        let user = allowed(Principal::User(Caller { uid: 1000 }));
        assert_eq!(
            user,
            [
                &views[..],
                &[
                    "checkup",
                    "remove",
                    "list-folder",
                    "recall",
                    "inspect",
                    "renew-access",
                    "offer-output",
                    "takes-packs",
                    "report-batch",
                    "reason",
                    "upstream-hub",
                    "layers"
                ]
            ]
            .concat()
        );
        let peer = allowed(Principal::Peer(PeerId::from_bytes([1; 32])));
        assert_eq!(
            peer,
            [
                "remove-copies",
                "find-notes",
                "keep-notes",
                "find-files",
                "find-any-files",
                "read-files",
                "unpack-file",
                "keep-answers",
                "find-ranges",
                "trace-uploads"
            ]
        );
    }

    #[test]
    fn no_two_operations_share_a_name() {
        let mut names = allowed(Principal::Program);
        names.sort_unstable();
        assert!(names.is_sorted_by(|one, next| one < next), "{names:?}");
    }
}
