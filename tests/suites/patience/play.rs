//! Plays a story twice, each time in a world of its own: with the plain client, and with dfnode.

use std::future::pending;
use std::iter::repeat;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use crate::content::Version;
use crate::host::Host;
use crate::judge::{Got, bound, judge};
use crate::network::Network;
use crate::server::STUCK;
use crate::story::{Fault, Past, Peer, Stage, Story};
use crate::world::World;
use crate::{clients, clock};

/// The name of the file, image or model.
const NAME: &str = "app";
/// How long a caller is watched beyond its bound.
const OVERTIME: Duration = Duration::from_mins(1);
/// The bound on all that happens before the faults begin.
const PREPARATION_TIMEOUT: Duration = Duration::from_mins(10);

#[derive(Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) plain_succeeds: bool,
    pub(crate) violation: Option<String>,
}

pub(crate) fn play(story: &Story) -> Verdict {
    let versions = Version::both(story.bytes);
    let new_world = || {
        let network = Network(Arc::new(World::new(story.clone(), versions.clone())));
        (clock::runtime(Arc::new(network.clone())), network)
    };
    let (runtime, network) = new_world();
    let plain = runtime.block_on(without_dfnode(&network));
    drop(runtime);
    let (folder, ledger) = (folder(), Arc::clone(&network.0.ledger));
    let (runtime, network) = new_world();
    network.0.ledger.adopt_quotas(&ledger);
    let judged = runtime.block_on(with_dfnode(&network, folder.path(), plain));
    Verdict {
        plain_succeeds: plain.is_some(),
        violation: judged
            .unwrap_or_else(|error| Some(format!("failed before any fault ({error:#})"))),
    }
}

/// A folder in memory if there is room, because waiting for a disk would take most of the time.
pub(crate) fn folder() -> TempDir {
    if rustix::fs::statvfs("/dev/shm").is_ok_and(|it| it.f_bavail * it.f_frsize > 1 << 30)
        && let Ok(folder) = tempfile::tempdir_in("/dev/shm")
    {
        return folder;
    }
    tempfile::tempdir().unwrap()
}

/// Returns the plain client's time, if it succeeds.
async fn without_dfnode(network: &Network) -> Option<Duration> {
    let (world, start) = (&network.0, Instant::now());
    info!("the plain client calls");
    world.state.lock().is_published = true;
    world.state.lock().has_faults = true;
    world.reach(Stage::Call);
    for name in world.story.names(NAME) {
        let delivery = Box::pin(clients::download(network, &name, None)).await;
        assert_eq!(delivery.ok()?.got, Got::Current);
    }
    Some(start.elapsed())
}

/// Returns the first violation.
async fn with_dfnode(
    network: &Network,
    folder: &Path,
    plain: Option<Duration>,
) -> Result<Option<String>> {
    let (world, story) = (&network.0, &network.0.story);
    let hosts = timeout(PREPARATION_TIMEOUT, Box::pin(prepare(network, folder))).await??;
    let (callers, peer) = hosts.split_at(story.callers);
    let call = async |(host, name): (&Host, &String)| {
        let (start, limit) = (Instant::now(), bound(plain.unwrap_or_default()) + OVERTIME);
        let outcome = if story.is_pin {
            timeout(limit, Box::pin(host.pin(name, callers))).await
        } else {
            timeout(limit, Box::pin(host.download(name))).await
        };
        info!("the call has ended");
        judge(
            world,
            plain,
            &outcome.context("no end").flatten(),
            start.elapsed(),
        )
    };
    let calls = async {
        info!("dfnode's callers call");
        world.reach(Stage::Call);
        let calling = if story.is_pin { &callers[..1] } else { callers };
        let names = story.names(NAME);
        let calls = calling.iter().flat_map(|host| repeat(host).zip(&names));
        join_all(calls.map(&call))
            .await
            .into_iter()
            .flatten()
            .next()
    };
    let with_reader = async {
        if let Some(Peer::ReaderWithLimit(_)) = story.peer {
            return behind(&peer[0], NAME, Duration::from_secs(1), calls).await;
        }
        calls.await
    };
    world.state.lock().has_faults = true;
    for fault in &story.faults {
        if let Fault::StuckRequest(lead) = *fault {
            return Ok(behind(&callers[0], STUCK, lead, with_reader).await);
        }
    }
    Ok(with_reader.await)
}

/// Runs `work` beside a download that has begun `lead` earlier, and whose outcome does not matter.
async fn behind<T>(host: &Host, name: &str, lead: Duration, work: impl Future<Output = T>) -> T {
    tokio::select! {
        never = async {
            let _ = Box::pin(host.download(name)).await;
            pending().await
        } => never,
        outcome = async {
            sleep(lead).await;
            work.await
        } => outcome,
    }
}

/// Starts the callers' hosts and the peer, and plays their past.
async fn prepare(network: &Network, folder: &Path) -> Result<Vec<Host>> {
    let (world, story) = (&network.0, &network.0.story);
    let mut limits = vec![story.limit; story.callers];
    limits.extend(story.peer.map(|peer| match peer {
        Peer::Holder | Peer::HolderBehindLink(_) | Peer::Idle => story.limit,
        Peer::HolderWithLimit(rate) | Peer::ReaderWithLimit(rate) => Some(rate),
    }));
    let mut hosts = Vec::new();
    for limit in limits {
        hosts.push(Host::start(network, folder, &hosts, limit).await);
    }
    sleep(Duration::from_secs(3)).await;
    let first = &hosts[0];
    ensure!(
        first.node.peers().await.len() >= hosts.len() - 1,
        "the hosts have not joined"
    );
    world.state.lock().is_published = story.past == Past::Cached;
    match story.past {
        Past::Cold => {}
        Past::Cached | Past::Moved | Past::ServerMoved => _ = first.download(NAME).await?,
        Past::PinnedAndMoved => _ = first.pin(NAME, &hosts[..1]).await?,
    }
    if story.past != Past::Cold {
        sleep(story.idle).await;
    }
    world.state.lock().is_published = true;
    if story.past == Past::ServerMoved {
        for _ in 0..6 {
            first.download(NAME).await?;
            sleep(Duration::from_secs(20)).await;
        }
    }
    if story
        .peer
        .is_some_and(|peer| !matches!(peer, Peer::ReaderWithLimit(_) | Peer::Idle))
    {
        hosts[story.callers].download(NAME).await?;
        sleep(Duration::from_secs(1)).await;
    }
    Ok(hosts)
}
