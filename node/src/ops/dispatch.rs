//! Checks the right to an operation and runs its handler. Handlers run outside the driver's loop.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, Weak};

use dfnode_api::get::TaskName;
use dfnode_api::principal::Principal;
use dfnode_api::sources::Sources;
use dfnode_store::notes::book::Book;
use futures::future::BoxFuture;
use serde_json::Value;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::operation::{Call, OpError, Operation, may};
use crate::Warning;
use crate::checkup::Checker;
use crate::driver::Command;
use crate::here::HostLocal;
use crate::hooks::{Api, Policy};
use crate::news::News;
use crate::settings::Settings;
use crate::traces::Traces;

/// Lists the program's problems, in the words that a principal may see.
type Warnings = Box<dyn Fn(Principal) -> Vec<Warning> + Send + Sync>;

/// A handler of requests `O` with replies `R`.
type Handler<O, R> = Arc<
    dyn Fn(Arc<Operations>, Principal, O) -> BoxFuture<'static, Result<R, OpError>> + Send + Sync,
>;

/// A node's handlers, and the parts of the node that they work with.
pub(crate) struct Operations {
    pub(crate) rows: RwLock<BTreeMap<&'static str, Row>>,
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) checker: Checker,
    pub(crate) host_local: Arc<HostLocal>,
    pub(crate) sources: Sources,
    pub(crate) parents: Option<Arc<dfnode_source::parent::Parents>>,
    pub(crate) settings: watch::Receiver<Settings>,
    /// The keys for hashes of URLs, one for each accepted cluster key.
    pub(crate) url_keys: Vec<[u8; 32]>,
    pub(crate) notes: Arc<Book>,
    pub(crate) layers: watch::Receiver<super::Layers>,
    pub(crate) policy: Arc<Policy>,
    pub(crate) news: Arc<News>,
    pub(crate) traces: Arc<Traces>,
    pub(crate) api: OnceLock<Weak<dyn Api>>,
    /// Fires once the program has added its operations and routes.
    pub(crate) started: CancellationToken,
    pub(crate) has_twin: CancellationToken,
    pub(crate) leave: CancellationToken,
    pub(crate) further_warnings: OnceLock<Warnings>,
}

/// The ways to run one operation.
#[derive(Clone)]
pub(crate) struct Row {
    /// The [`Handler`] of the operation's own types.
    typed: Arc<dyn Any + Send + Sync>,
    json: Handler<Call, Value>,
}

impl Operations {
    /// Sets the handler of an operation, or replaces it.
    pub(crate) fn offer<O: Operation, F>(
        &self,
        handler: impl Fn(Arc<Self>, Principal, O) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<O::Reply, OpError>> + Send + 'static,
    {
        let typed: Handler<O, O::Reply> =
            Arc::new(move |node, who, request| Box::pin(handler(node, who, request)));
        let json: Handler<Call, Value> = Arc::new(|node, who, call| {
            Box::pin(async move {
                let mut request: O = serde_json::from_value(call.request)?;
                if let Some(place) = request.file() {
                    *place = call.file;
                }
                Ok(serde_json::to_value(node.call(who, request).await?)?)
            })
        });
        let typed = Arc::new(typed);
        let mut rows = self.rows.write().unwrap_or_else(PoisonError::into_inner);
        rows.insert(O::NAME, Row { typed, json });
    }

    /// Runs an operation for `who`. Every front ends here.
    pub(crate) async fn call<O: Operation>(
        self: &Arc<Self>,
        who: Principal,
        request: O,
    ) -> Result<O::Reply, OpError> {
        may::<O>(who)?;
        let handler = self.row(O::NAME)?.typed.downcast::<Handler<O, O::Reply>>();
        let handler = handler.map_err(|_| OpError::failed("two operations have one name"))?;
        handler(Arc::clone(self), who, request).await
    }

    /// Like [`Self::call`], for a request that came as JSON.
    pub(crate) async fn perform(
        self: &Arc<Self>,
        who: Principal,
        call: Call,
    ) -> Result<Value, OpError> {
        let handler = self.row(&call.name)?.json;
        handler(Arc::clone(self), who, call).await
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
            *url = Box::pin(self.sources.name(settings, url)).await;
        }
    }

    fn row(&self, name: &str) -> Result<Row, OpError> {
        let rows = self.rows.read().unwrap_or_else(PoisonError::into_inner);
        let row = rows.get(name).cloned();
        row.ok_or_else(|| OpError::too_old(name))
    }
}

impl fmt::Debug for Operations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Operations(…)")
    }
}
