//! What the node's own handlers work with. They run outside the driver's loop.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use dfnode_api::get::TaskName;
use dfnode_api::policy::Policy;
use dfnode_api::principal::Principal;
use dfnode_api::sources::Sources;
use dfnode_base::metrics::Metrics;
use dfnode_store::notes::store::NoteStore;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::operation::{OpError, Operation};
use super::table::Table;
use crate::Warning;
use crate::answers::Answers;
use crate::callbacks::catalogue_observer::Observer;
use crate::callbacks::loop_shared_state::LoopSharedState;
use crate::checkup::Checker;
use crate::driver::{Command, Stats};
use crate::host_local_urls::HostLocalClassifier;
use crate::offered_files::OutputOffers;
use crate::packs::Packs;
use crate::removal_history::RemovalHistory;
use crate::settings::Settings;
use crate::sparse::RangeReadHistory;
use crate::traces::OptionalTracer;

/// Lists the program's problems, in the words that a principal may see.
type Warnings = Box<dyn Fn(Principal) -> Vec<Warning> + Send + Sync>;

/// A node's handlers, and the parts of the node that they work with.
pub(crate) struct HandlerContext {
    /// Held while a shared file becomes a task, so that an equal file joins it and does not replace it.
    pub(crate) offering: tokio::sync::Mutex<()>,
    pub(crate) output_offers: OutputOffers,
    pub(crate) table: Table,
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) checker: Checker,
    pub(crate) host_local: Arc<HostLocalClassifier>,
    pub(crate) sources: Sources,
    pub(crate) parents: Option<Arc<dfnode_source::parent::Parents>>,
    pub(crate) settings: watch::Receiver<Settings>,
    pub(crate) removals: Arc<RemovalHistory>,
    pub(crate) answers: Arc<Answers>,
    pub(crate) notes: Arc<NoteStore>,
    pub(crate) store: std::sync::Weak<dfnode_store::Store>,
    pub(crate) range_readers: RangeReadHistory,
    pub(crate) silent: super::SilentMembers,
    pub(crate) packs: Packs,
    pub(crate) layers: watch::Receiver<super::Layers>,
    pub(crate) policy: Arc<Policy>,
    pub(crate) news: Arc<LoopSharedState>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) traces: Arc<OptionalTracer>,
    pub(crate) data: PathBuf,
    pub(crate) metrics: Metrics,
    pub(crate) joined: CancellationToken,
    pub(crate) stopping: CancellationToken,
    /// Fires once the program has added its operations and routes.
    pub(crate) started: CancellationToken,
    pub(crate) has_twin: CancellationToken,
    pub(crate) leave: CancellationToken,
    pub(crate) further_warnings: OnceLock<Warnings>,
    pub(crate) observer: OnceLock<Arc<dyn Observer>>,
}

impl HandlerContext {
    /// Runs an operation that only looks. Returns the default value if the node is stopping.
    pub(crate) async fn view<O: Operation<Reply: Default>>(
        &self,
        who: Principal,
        request: O,
    ) -> O::Reply {
        self.table.call(who, request).await.unwrap_or_default()
    }

    /// Sends a command to the driver and waits for its reply.
    pub(crate) async fn ask_driver<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Result<T, OpError> {
        let (reply, answer) = oneshot::channel();
        // A failed send drops `reply`, which fails the answer.
        let _ = self.commands.send(command(reply)).await;
        answer.await.map_err(|_| OpError::stopping())
    }

    /// Gives a task's URL the spelling that a download would give it.
    pub(crate) async fn normalize(&self, name: &mut TaskName) {
        if let TaskName::Url { url, .. } = name {
            let settings = self.settings.borrow().of_sources();
            *url = self.sources.name(settings, url).await;
        }
    }
}

impl fmt::Debug for HandlerContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Operations(…)")
    }
}
