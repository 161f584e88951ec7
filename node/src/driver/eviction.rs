//! Has the store evict files for its quota and for the free space.

use std::time::Duration;

use dfnode_base::blocking::spawn_blocking;
use dfnode_store::{Portion, Store};
use tokio::time::{Instant, sleep};

/// How often a tight disk is measured. The cache's copy of a layer must go before containerd has unpacked its own, or the
/// three together make the kubelet evict pods.
const TIGHT_INTERVAL: Duration = Duration::from_millis(100);

/// Does the work of one `period`. Only a cache with an `idle_floor` shrinks for other programs.
pub(super) async fn run(store: Store, idle_floor: Option<Portion>, period: Duration) {
    let end = Instant::now() + period;
    // Large files take long to remove.
    let own = store.clone();
    drop(spawn_blocking(move || own.evict_idle()).await);
    let Some(idle_floor) = idle_floor else {
        return;
    };
    loop {
        let own = store.clone();
        drop(spawn_blocking(move || own.evict_to_floors(idle_floor)).await);
        if !store.is_tight() || Instant::now() >= end {
            return;
        }
        sleep(TIGHT_INTERVAL).await;
    }
}
