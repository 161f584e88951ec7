//! Removes the startup taint of each host once its dfnode is ready, or once waiting for that is useless.
//!
//! It asks no node, so a broken one cannot keep a host from working. Two of these processes do not disturb each other.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dfnode_daemon::kubernetes::{Api, JSON};
use futures::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::lists::{MAX_REPLY_BYTES, REQUEST_TIMEOUT, SILENT, items, metadata, page};
use crate::args::UntaintArgs;
use crate::setup::resolves;
use crate::signals;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The pause between two watches.
const WATCH_PAUSE: Duration = Duration::from_secs(3);
/// The API ends a watch after this time, so one that lasts longer has lost its connection.
const WATCH_TIME: Duration = Duration::from_mins(2);
/// How many hosts are checked at once.
const MAX_REQUESTS: usize = 8;

/// A host with the taint.
#[derive(Clone)]
struct Tainted {
    /// When this process first saw the taint.
    since: Instant,
    /// The patch that removes it.
    patch: Value,
}

struct Remover<'a> {
    api: &'a Api,
    args: &'a UntaintArgs,
    hosts: Mutex<BTreeMap<String, Tainted>>,
}

/// Works until a signal comes.
pub(super) async fn run(api: &Api, args: &UntaintArgs) {
    let remover = Remover {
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

impl Remover<'_> {
    async fn keep_watching(&self) {
        loop {
            let ended = timeout(WATCH_TIME + REQUEST_TIMEOUT, self.watch()).await;
            if let Err(error) | Ok(Err(error)) = ended.context(SILENT) {
                warn!("cannot watch the hosts: {error:#}; trying again");
            }
            sleep(WATCH_PAUSE).await;
        }
    }

    /// A watch has one event on each line, and begins with one for every host.
    async fn watch(&self) -> anyhow::Result<()> {
        let seconds = WATCH_TIME.as_secs();
        let path = format!("nodes?watch=true&resourceVersion=0&timeoutSeconds={seconds}");
        let mut body = self.api.open(&path, JSON).await?;
        let mut line = Vec::new();
        while let Some(frame) = body.frame().await {
            let bytes = frame?.into_data().unwrap_or_default();
            for part in bytes.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                ensure!(line.len() <= MAX_REPLY_BYTES, "an event is too large");
                if line.ends_with(b"\n") {
                    let event: Value = serde_json::from_slice(&line)?;
                    self.handle_event(&event);
                    line.clear();
                }
            }
        }
        Ok(())
    }

    fn handle_event(&self, event: &Value) {
        let name = metadata(&event["object"], "name");
        let mut hosts = self.hosts.lock();
        let since = hosts.remove(name).map_or_else(Instant::now, |it| it.since);
        if event["type"] != "DELETED"
            && let Some(patch) = removal(&event["object"], &self.args.key)
        {
            hosts.insert(name.to_owned(), Tainted { since, patch });
        }
    }

    async fn keep_checking(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.hosts.lock().is_empty() {
                continue;
            }
            let has_dns = resolves("kubernetes.default").await;
            let hosts = self.hosts.lock().clone();
            stream::iter(hosts)
                .for_each_concurrent(MAX_REQUESTS, |(name, host)| async move {
                    if let Err(error) = self.check(&name, &host, has_dns).await {
                        warn!("cannot remove the taint of {name}: {error:#}; trying again");
                    }
                })
                .await;
        }
    }

    async fn check(&self, name: &str, host: &Tainted, has_dns: bool) -> anyhow::Result<()> {
        let trouble = if host.since.elapsed() >= self.args.deadline {
            Some("the deadline has passed")
        } else if !has_dns {
            // A node finds neither peers nor registries without DNS, whose pods may be waiting for this very host.
            Some("the cluster's DNS does not work")
        } else if self.has_ready_pod(name).await? {
            None
        } else {
            return Ok(());
        };
        let path = format!("nodes/{name}");
        let reply = timeout(REQUEST_TIMEOUT, self.api.patch(&path, &host.patch)).await;
        let status = reply.context(SILENT)??;
        if status != StatusCode::NOT_FOUND {
            ensure!(
                status.is_success(),
                "the Kubernetes API answers with {status}"
            );
            if let Some(why) = trouble {
                warn!(
                    "removed the taint of {name}, because {why}; its first pulls may not use dfnode"
                );
            } else {
                info!("removed the taint of {name}, because its dfnode is ready");
            }
        }
        self.hosts.lock().remove(name);
        Ok(())
    }

    async fn has_ready_pod(&self, host: &str) -> anyhow::Result<bool> {
        let path = format!("namespaces/{}/pods", self.args.namespace);
        let on_host = format!("spec.nodeName={host}");
        let query = [
            ("labelSelector", self.args.selector.as_str()),
            ("fieldSelector", on_host.as_str()),
            // With version 0 the API answers from its cache.
            ("resourceVersion", "0"),
        ];
        let pods = page(self.api, &path, &query).await?;
        Ok(items(&pods["items"]).any(is_ready))
    }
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
