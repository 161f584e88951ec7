//! The JSON schema of `dfnode status`, `peers` and `tasks` with `--json`, and of `/api/v1`. See docs/reference/api.md.

use std::path::Path;

use dfnode_api::get::{PeerView, Status, TaskView, WaitReason};
use serde::Serialize;
use serde_json::{Value, json};

use crate::Warning;

/// Returns the node's status as JSON. `data` is its data folder.
pub fn status(status: &Status, warnings: &[Warning], data: &Path) -> Value {
    json!({
        "version": status.version,
        "peer": status.peer,
        "role": status.role,
        "pid": status.pid,
        "data": data.to_string_lossy(),
        "uptime_seconds": status.uptime.as_secs_f64(),
        "listen": status.listen,
        "advertised": status.advertised,
        "status": status.status,
        "open": status.open,
        "ready": status.ready,
        "zone": status.zone,
        "leech": status.leech,
        "members": u64::from(status.peers) + 1,
        "peers": status.peers,
        "links": status.links,
        "tasks": status.tasks,
        "downloads": status.downloads,
        "uploads": status.uploads,
        "idle_seconds": status.idle.map(|idle| idle.as_secs_f64()),
        "cache_bytes": status.cache_bytes,
        "cache_limit": status.cache_limit,
        "from_peers": status.bytes.from_peers,
        "from_source": status.bytes.from_source,
        "from_cache": status.bytes.from_cache,
        "to_peers": status.bytes.to_peers,
        "warnings": warnings,
    })
}

/// Returns a peer as JSON.
pub fn peer(peer: &PeerView) -> Value {
    json!({
        "peer": peer.peer,
        "addrs": peer.addrs,
        "zone": peer.zone,
        "state": peer.state,
        "isolated": peer.isolated,
        "reason": peer.reason,
        "link": peer.link,
        "rtt_ms": peer.rtt.map(|rtt| rtt.as_secs_f64() * 1e3),
        "bytes_up": peer.bytes_up,
        "bytes_down": peer.bytes_down,
    })
}

/// Returns tasks as a JSON array.
pub fn tasks(tasks: &[TaskView]) -> impl Serialize {
    tasks.iter().map(TaskRow::from).collect::<Vec<_>>()
}

/// A task as JSON. It borrows its fields, because there may be very many tasks.
#[derive(Serialize)]
struct TaskRow<'a> {
    complete: bool,
    compression_saved: u64,
    done: u64,
    last_used_unix_ms: u64,
    length: Option<u64>,
    owners: Option<&'a [u32]>,
    peers: u32,
    readers: u32,
    task: String,
    url: &'a str,
    version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting_for: Option<WaitReason>,
}

impl<'a> From<&'a TaskView> for TaskRow<'a> {
    fn from(task: &'a TaskView) -> Self {
        Self {
            complete: task.complete,
            compression_saved: task.compression_saved,
            done: task.done,
            last_used_unix_ms: task.last_used_unix_ms,
            length: task.length,
            owners: task.owners.as_deref(),
            peers: task.peers,
            readers: task.readers,
            task: task.task.to_string(),
            url: &task.url,
            version: task.version.map(|version| version.to_string()),
            waiting_for: task.waiting_for,
        }
    }
}
