//! The node, the credentials and the options that all downloads of one command use.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::AtomicBool;

use dfnode_node::ops::ReportBatch;
use tokio::sync::{Mutex, RwLock};
use tokio_util::sync::CancellationToken;
use url::Url;

use super::node::NodeFinder;
use super::node::idle_connections::IdleConnections;
use super::packs::failures::FailedPacks;
use super::progress::ProgressDisplay;
use super::request::preparer::{ReadyRequest, RequestPreparer};
use crate::args::{EmbeddedArgs, GetArgs, GetOptions, RemoteStoreArgs};
use crate::exit::{Exit, ExitError};
use crate::{config, print};

/// What all downloads of one command use.
#[derive(Debug)]
pub(super) struct CommandContext {
    pub(super) finder: Mutex<NodeFinder>,
    pub(super) idle: IdleConnections,
    pub(super) preparer: RequestPreparer,
    pub(super) stop: CancellationToken,
    pub(super) is_quiet: bool,
    /// Whether the user knows that this command waits for another.
    pub(super) has_told_of_writer: AtomicBool,
    /// Downloads share the output's disk, except one that has found it full.
    pub(super) disk: RwLock<()>,
    pub(super) failed_packs: FailedPacks,
    /// What the node is told about each folder, by the index of its base.
    pub(super) folders: parking_lot::Mutex<BTreeMap<usize, ReportBatch>>,
    /// The positions of the command's URLs to which no pin keeps this caller's access.
    pub(super) without_kept_access: Mutex<BTreeSet<usize>>,
}

impl CommandContext {
    pub(super) fn new(
        store: &RemoteStoreArgs,
        node: &EmbeddedArgs,
        options: &GetOptions,
    ) -> Result<Self, ExitError> {
        let mut login = store.options();
        login.instance_metadata = options.instance_metadata == Some(true);
        // A pipe can be read only once, and the request needs it.
        let cacert = options.cacert.as_deref().filter(|path| path.is_file());
        let cacert = cacert.map(config::certificates).transpose();
        let cacert = cacert.map_err(|error| ExitError::new(Exit::Usage, error))?;
        let idle = IdleConnections::default();
        Ok(Self {
            finder: Mutex::new(NodeFinder::new(node.clone(), idle.clone())),
            idle,
            preparer: RequestPreparer::new(login, node.config.clone(), cacert),
            stop: CancellationToken::new(),
            is_quiet: options.quiet == Some(true),
            has_told_of_writer: AtomicBool::new(false),
            disk: RwLock::new(()),
            failed_packs: FailedPacks::default(),
            folders: parking_lot::Mutex::default(),
            without_kept_access: Mutex::default(),
        })
    }

    /// Adds to a failure the source's reason, and what the user can do about it.
    pub(super) async fn explain(&self, opened: &ReadyRequest, failure: ExitError) -> ExitError {
        let ask = async {
            let question = opened.question(&failure.error.to_string())?;
            self.finder.lock().await.run(&question).await.ok()?.ok()?
        };
        let reason = self.stop.run_until_cancelled(Box::pin(ask)).await.flatten();
        let is_of_source = matches!(
            failure.exit,
            Exit::SourceRefused | Exit::NotFound | Exit::SourceFailed
        );
        let ask = async {
            let question = opened.hub_question().filter(|_| is_of_source)?;
            self.finder.lock().await.run(&question).await.ok()?.ok()
        };
        let hub = self.stop.run_until_cancelled(Box::pin(ask)).await.flatten();
        opened.explain(failure, reason, hub).await
    }

    /// Prints what is left to say about the node, then lets an embedded one linger for its peers and stops it.
    pub(super) async fn end(
        self,
        options: &GetOptions,
        progress: &ProgressDisplay,
        url: &Url,
        failure: Option<&ExitError>,
    ) {
        let (mut finder, is_quiet) = (self.finder.into_inner(), self.is_quiet);
        if !is_quiet {
            self.failed_packs.log();
            for note in finder.take_notes().await {
                print::note(note);
            }
        }
        let embedded = finder.into_embedded();
        if !is_quiet
            && options.json != Some(true)
            && let Some(note) =
                config::ProxyVariables::read().explain(url, embedded.is_some(), failure)
        {
            print::note(note);
        }
        if let Some(embedded) = embedded {
            if failure.is_none() {
                embedded
                    .linger(options.linger.map(|span| span.0), |note| {
                        progress.note(note);
                    })
                    .await;
            }
            embedded.stop().await;
        }
    }
}

/// Merges the command-line options over the `[get]` table of the configuration file.
pub(crate) fn options(args: &GetArgs) -> Result<GetOptions, ExitError> {
    over_file(&args.options, args.node.config.as_deref())
}

/// The same for any `given` options, and the file at `path` or else the default one.
pub(super) fn over_file(given: &GetOptions, path: Option<&Path>) -> Result<GetOptions, ExitError> {
    let Some(file) = config::read_file(path)?.and_then(|file| file.get) else {
        return Ok(given.clone());
    };
    config::overlay(config::table_of(&file)?, config::table_of(given)?)
}
