//! Gives the node of a cloned host an identity of its own.

use std::future::pending;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use dfnode_node::Handle;
use dfnode_node::identity::{Identity, KEY_FILE};
use tracing::warn;

/// Waits until another host turns out to have the identity of `node`, and stores a new one in the folder `data`.
///
/// The caller must then restart the node. Never resolves if the identity stays.
///
/// `is_renewed` allows one renewal, because no image can hold a key that was made after the start. That keeps a lying
/// member from causing further restarts.
pub async fn renewed(node: &Handle, data: &Path, is_renewed: &AtomicBool) {
    node.identity_is_shared().await;
    if is_renewed.load(Ordering::Relaxed) {
        return pending().await;
    }
    let problem = format!(
        "another host has this node's identity, probably because both were cloned from an image with {}",
        data.join(KEY_FILE).display()
    );
    match Identity::replace(data) {
        Ok(new) => {
            is_renewed.store(true, Ordering::Relaxed);
            let (old, new) = (node.peer().short(), new.peer().short());
            warn!(%old, %new, "{problem}; this node restarts with a new identity and keeps its cache");
        }
        Err(error) => {
            let error = format!("{:#}", anyhow::anyhow!(error));
            warn!(
                error,
                "{problem}; give each host a key of its own, or they share no files"
            );
            pending::<()>().await;
        }
    }
}
