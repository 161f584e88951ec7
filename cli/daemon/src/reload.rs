//! `dfnode reload` and `SIGHUP`: the daemon reads its configuration file again and applies the live settings.

mod active_settings;

use dfnode_node::Handle;
use dfnode_node::ops::OpError;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

pub(crate) use self::active_settings::ActiveSettings;
pub use self::active_settings::ChangedSettings;

/// What a reload has changed, or why it has changed nothing.
pub(crate) type Outcome = Result<ChangedSettings, String>;

/// Asks a daemon to reload.
#[derive(Serialize, Deserialize)]
pub struct ReloadRequest;

dfnode_node::operations! {
    "reload": ReloadRequest => Outcome, Manage;
}

/// Offers the operation on `node`. Each request arrives as the channel for its reply.
pub(crate) fn requests(node: &Handle) -> mpsc::Receiver<oneshot::Sender<Outcome>> {
    let (requests, received) = mpsc::channel(1);
    node.offer(move |_, ReloadRequest| {
        let requests = requests.clone();
        async move {
            let (reply, outcome) = oneshot::channel();
            // A failed send drops `reply`.
            let _ = requests.send(reply).await;
            outcome.await.map_err(|_| OpError::stopping())
        }
    });
    received
}
