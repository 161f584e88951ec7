//! Removes the startup taint of each host once its dfnode is ready, or once the deadline has passed.
//!
//! Until then, an annotation of the host tells its node some members, because the cluster's DNS may not work there yet.
//!
//! It asks no node, so a broken one cannot keep a host from working. Two of these processes do not disturb each other.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dfnode_daemon::kubernetes::{Api, JOIN_ANNOTATION, JSON, MAX_JOIN_ADDRESSES};
use futures::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::api_lists::{MAX_REPLY_BYTES, REQUEST_TIMEOUT, SILENT, items, metadata, page};
use super::watch_position::ResourceVersion;
use crate::args::UntaintArgs;
use crate::signals;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The pause between two watches.
const WATCH_PAUSE: Duration = Duration::from_secs(3);
/// The API ends a watch after this time, so one that lasts longer has lost its connection.
const WATCH_TIME: Duration = Duration::from_mins(2);
/// How long a node that is already running needs to read its host's annotation and to join.
const JOIN_TIME: Duration = Duration::from_secs(5);
/// How many hosts are checked at once.
const MAX_REQUESTS: usize = 8;

/// A host with the taint.
#[derive(Clone)]
struct TaintedHost {
    /// When this process first saw the taint.
    since: Instant,
    /// When it wrote the annotation, or failed to.
    introduced: Option<Instant>,
    /// The patch that removes the taint.
    patch: Value,
}

struct TaintRemover<'a> {
    api: &'a Api,
    args: &'a UntaintArgs,
    hosts: Mutex<BTreeMap<String, TaintedHost>>,
}

/// Works until a signal comes.
pub(super) async fn run(api: &Api, args: &UntaintArgs) {
    let remover = TaintRemover {
        api,
        args,
        hosts: Mutex::default(),
    };
    info!("waiting for hosts with the taint {}", args.key);
    tokio::select! {
        () = signals::shutdown_requested() => {}
        () = remover.keep_watching() => {}
        () = remover.keep_checking() => {}
    }
}

impl TaintRemover<'_> {
    async fn keep_watching(&self) {
        let mut position = ResourceVersion::default();
        loop {
            let ended = timeout(WATCH_TIME + REQUEST_TIMEOUT, self.watch(&mut position)).await;
            if let Err(error) | Ok(Err(error)) = ended.context(SILENT) {
                warn!("cannot watch the hosts: {error:#}; trying again");
            }
            sleep(WATCH_PAUSE).await;
        }
    }

    /// A watch has one event on each line.
    async fn watch(&self, position: &mut ResourceVersion) -> anyhow::Result<()> {
        let path = format!("nodes?{}", position.query(WATCH_TIME.as_secs()));
        let opened = self.api.open(&path, JSON).await;
        // The version may be what the API refuses.
        let mut body = opened.inspect_err(|_| *position = ResourceVersion::default())?;
        let mut line = Vec::new();
        while let Some(frame) = body.frame().await {
            let bytes = frame?.into_data().unwrap_or_default();
            for part in bytes.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                ensure!(line.len() <= MAX_REPLY_BYTES, "an event is too large");
                if line.ends_with(b"\n") {
                    let event: Value = serde_json::from_slice(&line)?;
                    if position.advance(&event) {
                        self.handle_event(&event);
                    }
                    // A forgotten version is no fault.
                    let status = &event["object"];
                    ensure!(
                        event["type"] != "ERROR" || status["code"] == StatusCode::GONE.as_u16(),
                        "the Kubernetes API says {}",
                        status["message"]
                    );
                    line.clear();
                }
            }
        }
        Ok(())
    }

    fn handle_event(&self, event: &Value) {
        let name = metadata(&event["object"], "name");
        let mut hosts = self.hosts.lock();
        let known = hosts.remove(name).map(|it| (it.since, it.introduced));
        let (since, introduced) = known.unwrap_or_else(|| (Instant::now(), None));
        if event["type"] != "DELETED"
            && let Some(patch) = removal(&event["object"], &self.args.key)
        {
            hosts.insert(
                name.to_owned(),
                TaintedHost {
                    since,
                    introduced,
                    patch,
                },
            );
        }
    }

    async fn keep_checking(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let hosts = self.hosts.lock().clone();
            let mut members = String::new();
            if hosts.values().any(|host| host.introduced.is_none()) {
                match self.members().await {
                    Ok(found) => members = found,
                    Err(error) => warn!("cannot list dfnode's pods: {error:#}; trying again"),
                }
            }
            let members = members.as_str();
            stream::iter(hosts)
                .for_each_concurrent(MAX_REQUESTS, |(name, host)| async move {
                    if host.introduced.is_none() && !members.is_empty() {
                        self.introduce(&name, members).await;
                    }
                    if let Err(error) = self.check(&name, &host).await {
                        warn!("cannot remove the taint of {name}: {error:#}; trying again");
                    }
                })
                .await;
        }
    }

    async fn introduce(&self, name: &str, members: &str) {
        self.annotate(name, Some(members)).await;
        if let Some(host) = self.hosts.lock().get_mut(name) {
            host.introduced = Some(Instant::now());
        }
    }

    async fn check(&self, name: &str, host: &TaintedHost) -> anyhow::Result<()> {
        let is_late = host.since.elapsed() >= self.args.deadline;
        let could_join = host.introduced.is_some_and(|at| at.elapsed() >= JOIN_TIME);
        let is_due = is_late || (could_join && self.has_ready_pod(name).await?);
        if !is_due {
            return Ok(());
        }
        let exists = self.patch(name, &host.patch).await?;
        // If the host has been tainted again meanwhile, the annotation's removal brings an event that shows it.
        self.hosts.lock().remove(name);
        if exists {
            if is_late {
                warn!(
                    "removed the taint of {name}, because the deadline has passed; its first pulls may not use dfnode"
                );
            } else {
                info!("removed the taint of {name}, because its dfnode is ready");
            }
            self.annotate(name, None).await;
        }
        Ok(())
    }

    /// Sets or removes the annotation. A failure is only logged, because the node usually finds its peers by DNS.
    async fn annotate(&self, name: &str, members: Option<&str>) {
        let patch = json!({"metadata": {"annotations": {JOIN_ANNOTATION: members}}});
        if let Err(error) = self.patch(name, &patch).await {
            warn!("cannot change the annotation {JOIN_ANNOTATION} of {name}: {error:#}");
        }
    }

    /// Returns whether the host still exists.
    async fn patch(&self, name: &str, patch: &Value) -> anyhow::Result<bool> {
        let node = format!("nodes/{name}");
        let reply = timeout(REQUEST_TIMEOUT, self.api.patch(&node, patch)).await;
        let status = reply.context(SILENT)??;
        ensure!(
            status.is_success() || status == StatusCode::NOT_FOUND,
            "the Kubernetes API answers with {status}"
        );
        Ok(status.is_success())
    }

    /// Returns the addresses of some running nodes, with commas.
    async fn members(&self) -> anyhow::Result<String> {
        let limit = MAX_JOIN_ADDRESSES.to_string();
        let pods = self
            .pods("status.phase=Running", ("limit", limit.as_str()))
            .await?;
        let addresses: Vec<_> = items(&pods["items"]).filter_map(address).collect();
        Ok(addresses.join(","))
    }

    async fn has_ready_pod(&self, host: &str) -> anyhow::Result<bool> {
        let on_host = format!("spec.nodeName={host}");
        // With version 0 the API answers from its cache.
        let pods = self.pods(&on_host, ("resourceVersion", "0")).await?;
        Ok(items(&pods["items"]).any(is_ready))
    }

    /// Lists dfnode's pods that have these `fields`.
    async fn pods(&self, fields: &str, option: (&str, &str)) -> anyhow::Result<Value> {
        let path = format!("namespaces/{}/pods", self.args.namespace);
        let labels = self.args.selector.as_str();
        let query = [("labelSelector", labels), ("fieldSelector", fields), option];
        page(self.api, &path, &query).await
    }
}

/// Where the pod's node listens for its peers.
fn address(pod: &Value) -> Option<String> {
    let mut ports = items(&pod["spec"]["containers"]).flat_map(|it| items(&it["ports"]));
    let port = ports.find(|it| it["name"] == "peers")?["containerPort"].as_u64()?;
    let ip = pod["status"]["hostIP"].as_str()?.parse().ok()?;
    Some(SocketAddr::new(ip, port.try_into().ok()?).to_string())
}

fn is_ready(pod: &Value) -> bool {
    metadata(pod, "deletionTimestamp").is_empty()
        && items(&pod["status"]["conditions"])
            .any(|it| it["type"] == "Ready" && it["status"] == "True")
}

/// Returns the patch that removes the host's taints with this key. The API refuses it if they have moved in the list.
fn removal(host: &Value, key: &str) -> Option<Value> {
    let mut steps = Vec::new();
    for (index, taint) in host["spec"]["taints"].as_array()?.iter().enumerate().rev() {
        if taint["key"] == key {
            let path = format!("/spec/taints/{index}");
            steps.push(json!({"op": "test", "path": format!("{path}/key"), "value": key}));
            steps.push(json!({"op": "remove", "path": path}));
        }
    }
    (!steps.is_empty()).then_some(Value::Array(steps))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_patch_spares_all_other_taints() {
        let host = json!({"spec": {"taints": [{"key": "a"}, {"key": "b"}, {"key": "a"}]}});
        let steps = json!([
            {"op": "test", "path": "/spec/taints/2/key", "value": "a"},
            {"op": "remove", "path": "/spec/taints/2"},
            {"op": "test", "path": "/spec/taints/0/key", "value": "a"},
            {"op": "remove", "path": "/spec/taints/0"},
        ]);
        assert_eq!(removal(&host, "a"), Some(steps));
        assert_eq!(removal(&host, "c"), None);
    }
}
