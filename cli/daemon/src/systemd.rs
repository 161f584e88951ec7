//! Reports readiness and liveness to systemd. Without systemd this does nothing.

use std::time::Duration;

use dfnode_base::blocking::spawn_blocking;
use dfnode_node::Handle;
use sd_notify::NotifyState;
use tokio::time::sleep;
use tracing::warn;

/// With three heartbeats per watchdog timeout, a late one does not restart the node.
const BEATS_PER_TIMEOUT: u32 = 3;

/// Tells systemd that all ports listen, and starts the heartbeats for its watchdog.
///
/// Readiness does not wait for peers, because the engines wait for this service and a lone node can serve them.
pub(crate) fn report_ready(node: Handle) {
    notify(NotifyState::Ready);
    if let Some(timeout) = sd_notify::watchdog_enabled() {
        let beat = || notify(NotifyState::Watchdog);
        tokio::spawn(heartbeats(node, timeout / BEATS_PER_TIMEOUT, beat));
    }
}

/// Calls `beat` each time the node's event loop has answered a request, until the node stops.
async fn heartbeats(node: Handle, interval: Duration, beat: impl Fn()) {
    // A stopped node yields the default status, which has no address.
    while node.status().await.listen.is_some() {
        beat();
        sleep(interval).await;
    }
}

fn notify(state: NotifyState<'static>) {
    // Sending blocks while systemd's queue is full.
    spawn_blocking(move || {
        if let Err(error) = sd_notify::notify(&[state]) {
            warn!(%error, "cannot notify systemd through NOTIFY_SOCKET");
        }
    });
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use dfnode_node::cluster_key::{ClusterKeys, Token};
    use dfnode_node::{Config, Node};
    use tokio::runtime::Builder;
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn heartbeats_need_an_answering_event_loop() {
        let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let keys = ClusterKeys::new(Token::generate());
        let mut config = Config::new(folder.path().to_owned(), keys);
        config.listen = "127.0.0.1:0".parse().unwrap();
        (config.status, config.mdns) = (None, false);
        let of_node = runtime();
        let node = of_node.block_on(Node::start(config)).unwrap();
        let beats = Cell::new(0);
        let stop_at_third = || {
            beats.set(beats.get() + 1);
            if beats.get() == 3 {
                node.handle().shutdown();
            }
        };
        let beat_for = async |limit| {
            let interval = Duration::from_millis(1);
            timeout(limit, heartbeats(node.handle(), interval, &stop_at_third)).await
        };

        // The event loop stands still while nothing drives its runtime.
        let stalled = runtime().block_on(beat_for(Duration::from_millis(100)));
        assert!(stalled.is_err());
        assert_eq!(beats.get(), 0);

        of_node.block_on(beat_for(Duration::from_mins(1))).unwrap();
        assert!(beats.get() >= 3);
    }
}
