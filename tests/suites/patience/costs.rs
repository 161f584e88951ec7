//! Counts the allocations and messages of a file that one host reads from the source and a second gets from the first.
//!
//! The [`clock`] keeps a busy machine from causing retries and timeouts. The store's commits follow the machine's
//! clock, so they wait until the counting ends. Each file is counted by itself, and one of the cheapest stands for all.
//!
//! The test counts a small file, one through the proxy, and a GB. It does not count system calls, the index's commits
//! or the code of `dfnode get`.

use std::alloc::System;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use dfnode_base::ambient::Clock;
use stats_alloc::StatsAlloc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

use crate::content::Version;
use crate::host::Host;
use crate::judge::Got;
use crate::network::{Network, dial};
use crate::story::{Client, Past, Story};
use crate::world::World;
use crate::{PLAYER, STORY_TIMEOUT, VERDICT, clock, play, player};

#[global_allocator]
static HEAP: StatsAlloc<System> = StatsAlloc::system();

const WRITE: &str = "DFNODE_WRITE_COSTS";

type Costs = BTreeMap<String, usize>;

struct Workload {
    name: &'static str,
    uses_proxy: bool,
    bytes: usize,
    files: usize,
    /// How many files the name stands for.
    scale: usize,
}

const SMALL: Workload = Workload {
    name: "a small file",
    uses_proxy: false,
    bytes: 50_000,
    files: 40,
    scale: 1,
};
const PROXIED: Workload = Workload {
    name: "a small file through the proxy",
    uses_proxy: true,
    ..SMALL
};
const LARGE: Workload = Workload {
    name: "a GB in files of 4 MB",
    uses_proxy: false,
    bytes: 4_000_000,
    files: 16,
    scale: 250,
};

#[test]
fn no_count_grows_by_a_tenth() {
    if env::var_os(PLAYER).is_some() {
        // This fixes the clock's origin, which must not lie in the future of a later workload.
        Clock::now();
        let costs: Costs = [SMALL, PROXIED, LARGE].iter().flat_map(measure).collect();
        println!("{VERDICT}{}", serde_json::to_string(&costs).unwrap());
        return;
    }
    let costs = ask_player();
    let text = serde_json::to_string_pretty(&costs).unwrap() + "\n";
    eprint!("{text}");
    if env::var_os(WRITE).is_some() {
        let package = Path::new(env!("CARGO_MANIFEST_DIR"));
        fs::write(package.join("../tests/suites/patience/costs.json"), text).unwrap();
        return;
    }
    let recorded: Costs = serde_json::from_str(include_str!("costs.json")).unwrap();
    for (name, count) in costs {
        let before = recorded.get(&name).copied().unwrap_or(0);
        assert!(
            count * 10 < before * 11,
            "the {name} have grown from {before} to {count}; if that is intended, run this test with {WRITE}=1"
        );
    }
}

#[tokio::main(flavor = "current_thread")]
async fn ask_player() -> Costs {
    let mut player = player("costs::no_count_grows_by_a_tenth");
    let output = timeout(STORY_TIMEOUT, player.output())
        .await
        .unwrap()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let text = String::from_utf8(output.stdout).unwrap();
    let (_, costs) = text.lines().find_map(|it| it.split_once(VERDICT)).unwrap();
    serde_json::from_str(costs).unwrap()
}

fn measure(workload: &Workload) -> [(String, usize); 2] {
    // The other fields concern faults, which never begin here, and other clients.
    let story = Story {
        client: Client::Curl,
        past: Past::Cold,
        peer: None,
        ..Story::of(1)
    };
    let network = Network(Arc::new(World::new(story, Version::both(workload.bytes))));
    network.0.state.lock().is_published = true;
    let folder = play::folder();
    let runtime = clock::runtime(Arc::new(network.clone()));
    let counts = runtime.block_on(Box::pin(count_each_file(workload, &network, folder.path())));
    counts.map(|(what, mut counts)| {
        counts.sort_unstable();
        let count = counts[counts.len() / 10] * workload.scale;
        (format!("{what} for {}", workload.name), count)
    })
}

async fn count_each_file(
    workload: &Workload,
    network: &Network,
    folder: &Path,
) -> [(&'static str, Vec<usize>); 2] {
    let mut hosts = Vec::new();
    for _ in 0..2 {
        hosts.push(Box::pin(Host::start(network, folder, &hosts, None)).await);
    }
    sleep(Duration::from_secs(3)).await;
    let _commits = network.0.commits.lock().await;
    let (mut allocated, mut sent) = (Vec::new(), Vec::new());
    for number in 0..workload.files {
        let name = format!("counted-{number}");
        let (sent_before, allocated_before) = (total(&hosts, "messages_sent"), allocations());
        for host in &hosts {
            if workload.uses_proxy {
                let response = ask_proxy(host, &name).await;
                assert!(response.ends_with(&network.0.versions[1].large.bytes));
            } else {
                assert_eq!(
                    Box::pin(host.download(&name)).await.unwrap().got,
                    Got::Current
                );
            }
            // Some messages follow the download.
            sleep(Duration::from_millis(500)).await;
        }
        allocated.push(allocations() - allocated_before);
        sent.push(total(&hosts, "messages_sent") - sent_before);
    }
    let shared = total(&hosts, "received_peer_bytes") / workload.bytes;
    assert!(
        shared >= workload.files - 1,
        "{}: only {shared} files came from the peer",
        workload.name
    );
    [("allocations", allocated), ("messages", sent)]
}

async fn ask_proxy(host: &Host, name: &str) -> Vec<u8> {
    let request = format!(
        "GET https://files.test/{name} HTTP/1.1\r\nhost: files.test\r\nconnection: close\r\n\r\n"
    );
    let (mut stream, mut response) = (dial(host.proxy).await.unwrap(), Vec::new());
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_to_end(&mut response).await.unwrap();
    response
}

/// The allocations of all threads, except the one for each task with which the clock waits.
fn allocations() -> usize {
    let stats = HEAP.stats();
    stats.allocations + stats.reallocations - clock::spawned_tasks()
}

/// The sum of a counter over all hosts.
fn total(hosts: &[Host], counter: &str) -> usize {
    let name = format!("dfnode_{counter}_total ");
    let value = |host: &Host| {
        let page = host.node.metrics().render();
        let value = page.lines().find_map(|line| line.strip_prefix(&name));
        value.unwrap().parse::<usize>().unwrap()
    };
    hosts.iter().map(value).sum()
}
