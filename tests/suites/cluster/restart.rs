//! Verified data survives restarts, and cache corruption is detected.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use bytes::Bytes;
use dfnode_node::get::{GetEvent, GetRequest};
use dfnode_node::store::{Opened, Store};
use dfnode_tests::servers::counting::{Origin, Resource, noise};
use tokio_util::sync::CancellationToken;

use crate::fixture::{Cluster, ME, eventually, get};

#[tokio::test(flavor = "multi_thread")]
async fn a_cache_survives_a_restart_and_serves_others() {
    let file = noise(3_000_000, 30);
    let origin = Origin::start(&[("/file", Resource::file(&file))]).await;
    let mut cluster = Cluster::start(2).await;
    let url = origin.url("/file");
    cluster.get(1, url.clone()).await.unwrap();
    cluster.stop(1).await;
    cluster.restart(1).await;
    cluster.meet().await;
    origin.die();
    assert_eq!(cluster.get(0, url.clone()).await.unwrap().bytes, file);
    let again = cluster.get(1, url).await.unwrap();
    assert_eq!(again.bytes, file);
    assert_eq!(again.summary.from_cache, 3_000_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_download_that_a_crash_ended_resumes() {
    let file = noise(8_000_000, 31);
    let origin = Origin::start(&[("/file", Resource::file(&file).slowly(4_000_000))]).await;
    let mut cluster = Cluster::start(1).await;
    let url = origin.url("/file");
    let mut download = cluster
        .node(0)
        .get(ME, GetRequest::new(url.clone()))
        .await
        .unwrap();
    let mut done = 0;
    while done < 4_000_000 {
        if let GetEvent::Progress(progress) = download.next().await.unwrap().unwrap() {
            done = progress.done_bytes;
        }
    }
    // Data older than a second is on disk.
    tokio::time::sleep(Duration::from_millis(200)).await;
    cluster.restart(0).await;
    let got = cluster.get(0, url).await.unwrap();
    assert_eq!(got.bytes, file);
    assert!(got.summary.from_cache > 0, "{:?}", got.summary);
}

/// Rewrites the only file in a stopped node's cache without one batch of digests, as if the node had stopped between
/// storing those blocks and signing them. Returns how many bytes they have.
async fn lose_a_signature(cluster: &Cluster, index: usize, file: &[u8]) -> u64 {
    let config = cluster.config(index);
    let opened = Store::open(&config.data.join("cache"), config.store);
    let Opened { store, tasks, .. } = opened.unwrap();
    let [mut stored] = tasks.try_into().unwrap();
    let (task, meta) = (stored.task, &stored.meta);
    let lost = stored.batches.remove(stored.batches.len() / 2);
    store.remove(task);
    store.reserve(task, meta, stored.about).await.unwrap();
    for block in stored.have.iter() {
        let range = meta.layout.range_of(block);
        let [start, end] = [range.start, range.end].map(|at| usize::try_from(at).unwrap());
        let bytes = Bytes::copy_from_slice(&file[start..end]);
        store.put(task, meta.version, block, bytes).unwrap();
    }
    for batch in stored.batches {
        store.put_batch(task, batch).unwrap();
    }
    store.close().await;
    let range = meta.layout.range_of_run(&lost.run());
    range.end - range.start
}

#[tokio::test(flavor = "multi_thread")]
async fn blocks_stored_but_never_signed_are_read_again() {
    let file = noise(3_000_000, 35);
    let origin = Origin::start(&[("/file", Resource::file(&file))]).await;
    let mut cluster = Cluster::start(2).await;
    let url = origin.url("/file");
    cluster.get(1, url.clone()).await.unwrap();
    cluster.stop(1).await;
    let unsigned_bytes = lose_a_signature(&cluster, 1, &file).await;
    cluster.restart(1).await;
    cluster.meet().await;
    let mut from_source = 0;
    for got in cluster.get_all(&url).await {
        assert!(got.bytes == file);
        from_source += got.summary.from_source;
    }
    assert!(from_source >= unsigned_bytes, "{from_source}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_node_is_refused_the_same_folder() {
    let cluster = Cluster::start(1).await;
    let refused = dfnode_node::Node::start(cluster.config(0)).await;
    assert!(
        matches!(refused, Err(dfnode_node::StartError::Store(_))),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_rejoins_after_restart() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill(2).await;
    cluster.restart(2).await;
    let returned = cluster.node(2);
    eventually("the node that returned knows the others", async || {
        returned.status().await.peers == 2
    })
    .await;
}

/// Overwrites a few bytes of the only file in a node's cache.
fn damage(cluster: &Cluster, index: usize, at: u64) {
    let folder = cluster.config(index).data.join("cache");
    let mut files = fs::read_dir(folder)
        .unwrap()
        .map(|file| file.unwrap().path());
    let file = files
        .find(|path| path.file_name().unwrap().len() > 64)
        .unwrap();
    let file = fs::OpenOptions::new().write(true).open(file).unwrap();
    file.write_all_at(b"rotten", at).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cache_is_revalidated_after_restart() {
    let (old, new) = (noise(1_000_000, 52), noise(1_000_000, 53));
    let origin = Origin::start(&[("/file", Resource::file(&old))]).await;
    let mut cluster = Cluster::start(1).await;
    let url = origin.url("/file");
    assert!(cluster.get(0, url.clone()).await.unwrap().bytes == old);
    cluster.stop(0).await;
    origin.put("/file", Resource::file(&new));
    cluster.restart(0).await;
    let got = cluster.get(0, url).await.unwrap();
    assert!(got.bytes == new, "the cached file was not revalidated");
}

/// Files of a node's cache that this process has open.
fn open_files(cluster: &Cluster, index: usize) -> usize {
    let folder = cluster.config(index).data.join("cache");
    let open = fs::read_dir("/proc/self/fd").unwrap().flatten();
    open.filter_map(|file| fs::read_link(file.path()).ok())
        .filter(|file| file.starts_with(&folder))
        .filter(|file| file.file_name().unwrap().len() > 64)
        .count()
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_cache_files_are_closed() {
    let origin = Origin::start(&[]).await;
    let cluster = Cluster::start(1).await;
    for seed in 0..10 {
        let (path, file) = (format!("/file-{seed}"), noise(100_000, seed));
        origin.put(&path, Resource::file(&file));
        assert!(cluster.get(0, origin.url(&path)).await.unwrap().bytes == file);
    }
    eventually("all are closed", async || open_files(&cluster, 0) == 0).await;
    // Closed files are still cached.
    origin.die();
    let again = cluster.get(0, origin.url("/file-3")).await.unwrap();
    assert!(again.bytes == noise(100_000, 3));
}

/// Waits for the coarse file system timestamp to advance.
async fn wait_for_timestamp_tick() {
    tokio::time::sleep(Duration::from_millis(30)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_corrupted_while_stopped_is_never_served() {
    let file = noise(5_000_000, 32);
    let origin = Origin::start(&[("/file", Resource::file(&file))]).await;
    let mut cluster = Cluster::start(2).await;
    let url = origin.url("/file");
    cluster.get(1, url.clone()).await.unwrap();
    cluster.stop(1).await;
    damage(&cluster, 1, 2_000_000);
    cluster.restart(1).await;
    cluster.meet().await;
    let got = cluster.get(1, url.clone()).await.unwrap();
    assert!(got.bytes == file, "wrong bytes were handed out");
    let fetched = 5_000_000 - got.summary.from_cache;
    assert!((1..=300_000).contains(&fetched), "{:?}", got.summary);
    // Corrupt data is not uploaded either: the peer would isolate the sender.
    wait_for_timestamp_tick().await;
    damage(&cluster, 1, 4_000_000);
    assert!(cluster.get(0, url).await.unwrap().bytes == file);
    let peers = cluster.node(0).peers().await;
    assert!(peers.iter().all(|peer| !peer.isolated), "{peers:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn data_corrupted_while_running_is_never_served() {
    let file = noise(5_000_000, 33);
    let origin = Origin::start(&[("/file", Resource::file(&file))]).await;
    let cluster = Cluster::start(1).await;
    let url = origin.url("/file");
    cluster.get(0, url.clone()).await.unwrap();
    wait_for_timestamp_tick().await;
    damage(&cluster, 0, 3_000_000);
    let mut request = GetRequest::new(url.clone());
    request.range = Some((2_900_000, Some(3_100_000)));
    let got = get(&cluster.node(0), request).await.unwrap();
    assert!(got.bytes[2_900_000..] == file[2_900_000..=3_100_000]);
    wait_for_timestamp_tick().await;
    damage(&cluster, 0, 1_000_000);
    assert!(cluster.get(0, url).await.unwrap().bytes == file);
}

#[tokio::test(flavor = "multi_thread")]
async fn data_corrupted_during_a_download_is_refetched() {
    const HALF: usize = 2 << 20;
    let file = noise(2 * HALF, 34);
    // The source halts halfway, because the store cannot notice damage that coincides with a write of its own.
    let resume = CancellationToken::new();
    let resource = Resource {
        halt: Some((HALF, resume.clone())),
        ..Resource::file(&file)
    };
    let origin = Origin::start(&[("/file", resource)]).await;
    let cluster = Cluster::start(1).await;
    let url = origin.url("/file");
    let mut running = cluster
        .node(0)
        .get(ME, GetRequest::new(url.clone()))
        .await
        .unwrap();
    let mut last = None;
    loop {
        match running.next().await.unwrap().unwrap() {
            GetEvent::Started(started) => last = Some(started.file.0),
            GetEvent::Progress(progress)
                if progress.done_bytes == HALF as u64 && !resume.is_cancelled() =>
            {
                wait_for_timestamp_tick().await;
                damage(&cluster, 0, 1_000_000);
                resume.cancel();
            }
            GetEvent::Progress(_) | GetEvent::Restarted => {}
            GetEvent::Done(_) => break,
        }
    }
    // A caller that copies the file at the end gets verified data.
    let mut bytes = vec![0; file.len()];
    last.unwrap().read_exact_at(&mut bytes, 0).unwrap();
    assert!(bytes == file);
}
