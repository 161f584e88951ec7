//! Text and JSON output for a node, its peers and its tasks.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use dfnode_node::get::{PeerView, Role, Status, TaskView};
use dfnode_view::hosts::{Host, HostState};
pub(crate) use dfnode_view::size;
use indicatif::HumanDuration;

use super::table::table;
use crate::find_node::DataDir;
use crate::print::parent_text;
use crate::view::{cache_text, state_text};

/// How many characters of a peer id are shown.
const SHORT_NAME: usize = 16;

/// Formats the node's status as text.
pub(super) fn status_text(
    status: &Status,
    files: u64,
    from_parent: u64,
    data_dir: &DataDir,
) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: String| {
        let _ = writeln!(text, "{name:<10} {value}");
    };
    let role = match status.role {
        Role::Daemon => "",
        Role::Embedded => ", for a download only",
    };
    let up = HumanDuration(status.uptime);
    line("node", status.peer.clone());
    line(
        "process",
        format!(
            "dfnode {}, pid {}, up {up}{role}",
            status.version, status.pid
        ),
    );
    line("folder", data_dir.folder().display().to_string());
    line(
        "listens",
        status
            .listen
            .map_or_else(|| "not at all".to_owned(), |address| address.to_string()),
    );
    line("advertises", addresses(&status.advertised));
    if let Some(page) = status.status {
        line("page", format!("http://{page}/"));
    }
    let lock = if status.open {
        "open to anybody on this network"
    } else {
        "protected by a key"
    };
    line(
        "cluster",
        format!("{} peers, {} connected; {lock}", status.peers, status.links),
    );
    if !status.zone.is_empty() {
        line("zone", status.zone.clone());
    }
    line(
        "tasks",
        format!(
            "{}, {} downloads, {} uploads",
            status.tasks, status.downloads, status.uploads
        ),
    );
    line(
        "cache",
        format!(
            "{} of {}, {}",
            size(status.cache_bytes),
            size(status.cache_limit),
            dfnode_view::counted(files, "file")
        ),
    );
    let bytes = &status.bytes;
    let parent = parent_text(from_parent, size);
    let from_source = bytes.from_source.saturating_sub(from_parent);
    let received = [bytes.from_peers, from_source, bytes.from_cache].map(size);
    let [peers, source, cache] = received;
    line(
        "traffic",
        format!(
            "{peers} from peers, {parent}{source} from sources, {cache} from the cache, {} to peers",
            size(bytes.to_peers)
        ),
    );
    for (says, what) in [
        (!status.ready, "still looking for the cluster"),
        (status.leech, "never uploads"),
        (
            status.role == Role::Daemon,
            "this is one node; `dfnode status --all` shows all hosts and their problems",
        ),
    ] {
        if says {
            line("note", what.to_owned());
        }
    }
    text
}

/// Formats the peers as a table, with the `hosts` that are down below them.
pub(super) fn peers_text(peers: &[PeerView], hosts: &[Host]) -> String {
    let mut hosts: BTreeMap<&str, _> = hosts.iter().map(|host| (&*host.peer, host)).collect();
    let mut rows: Vec<_> = peers
        .iter()
        .map(|peer| peer_row(peer, hosts.remove(&*peer.peer)))
        .collect();
    rows.sort_unstable();
    let down = hosts
        .into_values()
        .filter(|host| host.state == HostState::Down);
    rows.extend(down.map(|host| {
        let peer = PeerView {
            peer: host.peer.to_string(),
            ..PeerView::default()
        };
        peer_row(&peer, Some(host))
    }));
    let heading = [
        "HOST", "PEER", "ADDRESS", "ZONE", "STATE", "VERSION", "CACHE", "RTT", "RECEIVED", "SENT",
        "LABELS", "REASON",
    ];
    table(heading, &rows)
}

fn peer_row(peer: &PeerView, host: Option<&Host>) -> [String; 12] {
    let of_host = |text: fn(&Host) -> String| host.map_or_else(|| "-".to_owned(), text);
    let state = match host {
        _ if peer.isolated => "isolated".to_owned(),
        Some(host) if host.state != HostState::TooOld => state_text(host),
        Some(_) | None => peer.state.clone(),
    };
    let address = peer.addrs.first().map(ToString::to_string);
    [
        of_host(|host| host.name.to_string()),
        peer.peer.chars().take(SHORT_NAME).collect(),
        address.unwrap_or_else(|| of_host(|host| host.address.to_string())),
        host.map_or_else(|| peer.zone.clone(), |host| host.zone.to_string()),
        state,
        of_host(|host| host.version.as_deref().unwrap_or("-").to_owned()),
        of_host(cache_text),
        peer.rtt.map_or_else(|| "-".to_owned(), millis),
        size(peer.bytes_down),
        size(peer.bytes_up),
        host.map_or_default(Host::label_list),
        peer.reason.clone().unwrap_or_default(),
    ]
}

/// Formats the tasks as a table.
pub(super) fn tasks_text(tasks: &[TaskView]) -> String {
    let rows: Vec<_> = tasks
        .iter()
        .map(|task| {
            let length = task.length.map_or_else(|| "?".to_owned(), size);
            let mut state = match (task.complete, task.readers) {
                (true, _) => "complete".to_owned(),
                (false, 0) => format!("{} here", size(task.done)),
                (false, _) => format!("{} so far", size(task.done)),
            };
            if let Some(reason) = task.waiting_for {
                let _ = write!(state, ", waiting for {reason}");
            }
            if task.compression_saved > 0 {
                let _ = write!(
                    state,
                    ", compression saved {}",
                    size(task.compression_saved)
                );
            }
            [
                task.task.short(),
                length,
                state,
                task.readers.to_string(),
                task.peers.to_string(),
                task.url.clone(),
            ]
        })
        .collect();
    table(["TASK", "SIZE", "STATE", "READERS", "PEERS", "URL"], &rows)
}

fn addresses(addresses: &[SocketAddr]) -> String {
    let words: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    words.join(" ")
}

fn millis(rtt: Duration) -> String {
    format!("{:.1} ms", rtt.as_secs_f64() * 1e3)
}
