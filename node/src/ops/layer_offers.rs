//! Offers files of this host to the cluster by reference, and containerd's layers among them.
//!
//! Such a file's version has no source. A lease for it ends at once as `Changed`, and a coordinator adopts it only from
//! a holder of all blocks. When those are gone, a probe thus replaces it with a caller's own version. Older releases
//! instead fail the download, and their proxy reads the registry.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use dfnode_api::get::Role;
use dfnode_api::principal::Principal;
use dfnode_base::blocking::spawn_blocking;
use dfnode_store::Store;
use dfnode_store::containerd::{Layers, Scanner, replace_new_layers};
use dfnode_store::outside::{HashedFile, OfferError};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::{debug, info};

use super::handler_context::HandlerContext;
use super::operation::OpError;
use crate::driver::{Command, SharedHandles};

/// Asks what the node offers of containerd's layers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShowLayers {}

pub(super) async fn show(
    node: Arc<HandlerContext>,
    _: Principal,
    _: ShowLayers,
) -> Result<Layers, OpError> {
    Ok(node.layers.borrow().clone())
}

/// Makes `file` the content of the task that its digest names, without a copy. A copy in the cache gives way to it.
async fn offer_file(
    node: &HandlerContext,
    store: &Store,
    file: HashedFile,
) -> Result<(), OfferError> {
    let store = store.clone();
    let left = spawn_blocking(move || store.replace_copy(file)).await;
    let Some(file) = left.map_err(io::Error::other)? else {
        return Ok(());
    };
    let offered = node.ask_driver(|reply| Command::Offer(Box::new(file), reply));
    offered.await.map_err(io::Error::other)?
}

/// Has a daemon offer containerd's layers, and publish each scan in `found`.
pub(crate) fn watch_containerd(
    node: &Arc<HandlerContext>,
    context: &SharedHandles,
    root: Option<PathBuf>,
    found: watch::Sender<Layers>,
) {
    if context.about.role == Role::Daemon {
        let store = context.store.clone();
        if let Some(root) = &root {
            context.spawn(replace_new_layers(store.clone(), root.clone()));
        }
        let scanner = Scanner::new(root, store.clone(), context.metrics.clone(), found);
        context.spawn(offer_layers(Arc::clone(node), store, scanner));
    }
}

async fn offer_layers(node: Arc<HandlerContext>, store: Store, mut scanner: Scanner) {
    while let Some(file) = scanner.next().await {
        let digest = file.digest().clone();
        if node.policy.check_digest(&digest).is_err() {
            continue;
        }
        match offer_file(&node, &store, file).await {
            Ok(()) => debug!(%digest, "offering a layer of containerd"),
            Err(error) => {
                info!(%digest, %error, "a layer of containerd is not offered; trying again in an hour");
            }
        }
    }
}
