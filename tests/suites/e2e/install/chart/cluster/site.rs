//! What the steps ask of the cluster, its registries and the chart's pods.

use dfnode_node::control::Client;
use dfnode_proxy::ListImageParts;
use dfnode_tests::kubernetes::{Kubernetes, root_of, wait_for};
use dfnode_tests::lab::{Host, Job, Lab};
use dfnode_tests::registries::{Image, Registries, curl};
use serde_json::Value;
use tokio::runtime::Builder;

use crate::install::chart::helm::{items, text};

pub(super) struct Site<'lab> {
    pub(super) cluster: Kubernetes<'lab>,
    pub(super) registries: Registries,
    pub(super) lab: &'lab Lab,
    pub(super) hosts: &'lab [Host],
}

impl Site<'_> {
    /// Stores a new image that pods can run.
    pub(super) fn image(&self, repository: &str, bytes: usize) -> Image {
        let storage = self.registries.storage();
        self.cluster.image(storage, repository, bytes)
    }

    /// Returns the chart's pods, in the order of their hosts, once each host has one that is not being deleted.
    pub(super) fn pods(&self) -> Vec<Pod> {
        let mut pods = Vec::new();
        wait_for("a pod on every host", || {
            pods = self.cluster.list("pods -l app.kubernetes.io/name=dfnode");
            pods.retain(|pod| pod["metadata"]["deletionTimestamp"].is_null());
            pods.retain(|pod| pod["spec"]["nodeName"].is_string());
            pods.len() == self.hosts.len()
        });
        pods.sort_by_key(|pod| pod["spec"]["nodeName"].to_string());
        pods.into_iter().map(Pod).collect()
    }

    /// Waits until all nodes form one cluster and are their hosts' mirrors.
    pub(super) fn wait_until_serving(&self) {
        for host in self.hosts {
            wait_for(&format!("the mirror on {}", host.name()), || {
                metric(host, "peers") == 2 && self.has_mirror(host)
            });
        }
    }

    pub(super) fn has_mirror(&self, host: &Host) -> bool {
        let search = "grep -ls 127.0.0.1:65001 /etc/containerd/certs.d/*/hosts.toml || true";
        !self.cluster.on(host, search).is_empty()
    }

    /// Sends a signal to the process `dfnode COMMAND` among the host's own processes.
    pub(super) fn signal(&self, host: &Host, command: &str, signal: &str) {
        let find = format!("pid=$(pgrep -of '^/usr/bin/dfnode {command}')");
        let script = format!("until {find} && kill -{signal} $pid; do sleep 0.2; done");
        self.cluster.on(host, &script);
    }

    /// Stops the container `mirror` while `hosts.toml` names the node, so that pulls surely go to the node.
    pub(super) fn freeze_mirror(&self, host: &Host) {
        wait_for("a frozen mirror", || {
            self.signal(host, "setup", "STOP");
            self.has_mirror(host) || {
                self.thaw_mirror(host);
                false
            }
        });
    }

    pub(super) fn thaw_mirror(&self, host: &Host) {
        self.signal(host, "setup", "CONT");
    }

    /// Waits until the last lines that the container `mirror` logged on that host contain `words`.
    pub(super) fn wait_for_verdict(&self, host: usize, words: &str) {
        let pod = self.pods().swap_remove(host);
        let logs = format!("kubectl logs {} -c mirror --tail 3", pod.name());
        wait_for(&format!("{words:?} in `{logs}`"), || {
            self.cluster.try_run(&logs).stdout.contains(words)
        });
    }
}

/// Returns what the host's node knows to be available without a login, or nothing if it does not answer.
pub(super) fn public_digests(host: &Host) -> Vec<String> {
    let socket = root_of(host).join("run/dfnode/dfnode.sock");
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let parts = runtime.block_on(async {
        let mut client = Client::connect(&socket).await.ok()?;
        client.call(&ListImageParts::default()).await.ok()?.ok()
    });
    let public = parts.into_iter().flatten().filter(|part| part.is_public);
    public.map(|part| part.digest).collect()
}

/// Returns what the node's API says at `path`, or nothing if it does not answer.
pub(super) fn api(host: &Host, path: &str) -> String {
    let mut curl = curl(host);
    curl.arg(format!("http://127.0.0.1:65002/{path}"));
    Job::new(curl).run().stdout
}

pub(super) fn metric(host: &Host, name: &str) -> u64 {
    let (page, prefix) = (api(host, "metrics"), format!("dfnode_{name} "));
    let value = |line: &str| line.strip_prefix(&prefix)?.parse().ok();
    page.lines().find_map(value).unwrap_or(0)
}

/// One of the chart's pods, as the API showed it.
pub(super) struct Pod(Value);

impl Pod {
    pub(super) fn name(&self) -> &str {
        text(&self.0["metadata"]["name"])
    }

    /// The status of the container `dfnode`, or null.
    pub(super) fn node(&self) -> &Value {
        let mut statuses = items(&self.0["status"]["containerStatuses"]);
        let found = statuses.find(|status| status["name"] == "dfnode");
        found.unwrap_or(&Value::Null)
    }

    pub(super) fn restarts(&self) -> u64 {
        self.node()["restartCount"].as_u64().unwrap_or(0)
    }

    /// The node's last words before it exited, as `kubectl describe` shows them.
    pub(super) fn last_error(&self) -> &str {
        let message = |state: &str| self.node()[state]["terminated"]["message"].as_str();
        let found = message("state").or_else(|| message("lastState"));
        found.unwrap_or_default()
    }
}
