//! Waits for things that may be absent, in which case the wait never ends.

use dfnode_store::Progress;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

pub(super) async fn at(moment: Option<Instant>) {
    match moment {
        Some(moment) => sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

pub(super) async fn changed(written: &mut Option<watch::Receiver<Progress>>) {
    match written {
        Some(receiver) => {
            if receiver.changed().await.is_err() {
                // The store dropped the task. A state change follows.
                *written = None;
                std::future::pending::<()>().await;
            }
        }
        None => std::future::pending().await,
    }
}
