//! Follows the labels of this host's node in Kubernetes, one of which names its zone.
//!
//! The pod often starts before the API is reachable. The node then starts with the labels that it saved last, so that
//! it keeps its pins. It polls, because the right to watch would let it read all nodes at once.
//!
//! While a host has the startup taint, an annotation also names members, so that the node joins without the cluster's DNS.

use std::collections::BTreeMap;
use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::anyhow;
use dfnode_base::backoff::Backoff;
use dfnode_base::blocking::spawn_blocking;
use dfnode_base::private_file;
use dfnode_gossip::{MAX_ZONE_BYTES, Zone};
use dfnode_node::Handle;
use dfnode_node::discovery::JoinTarget;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::config::Settings;
use crate::kubernetes::{Api, JOIN_ANNOTATION, MAX_JOIN_ADDRESSES, variable};

/// Asks for the object without its status, which lists the host's images.
const METADATA_ONLY: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
/// The size limit of a response. Kubernetes stores no larger object.
const MAX_RESPONSE_BYTES: usize = 2 << 20;
/// How long the first request may delay the node's start.
const START_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of later requests.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two requests, which grows while they fail.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_mins(1));
/// The pause grows by this much for each member, so that a cluster makes at most 20 requests a second.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(50);
/// The file in the data folder with the last labels.
const FILE: &str = "node-labels";

type Labels = BTreeMap<String, String>;

/// The host's labels, if `--zone-label` asks for them.
#[derive(Debug, Default)]
pub(crate) struct NodeLabels {
    /// `None` if the node takes no labels.
    file: Option<PathBuf>,
    /// `None` if the zone does not come from a label.
    zone_label: Option<String>,
    labels: Labels,
    /// The members that the host's annotation names.
    members: Vec<JoinTarget>,
    /// The number of requests that have failed in a row.
    failures: u32,
}

impl NodeLabels {
    /// Reads the labels. A failure is only logged.
    pub(crate) async fn read(settings: &Settings) -> Self {
        let Some(label) = &settings.values.zone_label else {
            return Self::default();
        };
        let file = settings.data.join(FILE);
        let saved = private_file::read(&file, MAX_RESPONSE_BYTES as u64).unwrap_or_default();
        let mut this = Self {
            file: Some(file),
            zone_label: settings.values.zone.is_none().then(|| label.clone()),
            labels: serde_json::from_str(&saved).unwrap_or_default(),
            members: Vec::new(),
            failures: 0,
        };
        this.refresh(START_TIMEOUT).await;
        match this.zone() {
            Some(zone) => info!("zone {} from the host's label {label}", zone.as_str()),
            None if this.zone_label.is_none() || this.failures > 0 => {}
            None => info!("the host has no label {label}; the node has no zone until it does"),
        }
        this
    }

    pub(crate) const fn all(&self) -> &Labels {
        &self.labels
    }

    /// The zone that the labels name.
    pub(crate) fn zone(&self) -> Option<Zone> {
        let name = self.labels.get(self.zone_label.as_ref()?)?;
        zone_named(name).ok().filter(|_| !name.is_empty())
    }

    /// Passes each change on, and returns when the zone has changed. The caller must then restart the node.
    pub(crate) async fn follow(&mut self, node: &Handle, changes: watch::Sender<Labels>) {
        if self.file.is_none() {
            return pending().await;
        }
        let zone = self.zone();
        let mut added = Vec::new();
        while self.zone() == zone {
            self.join_members(node, &mut added).await;
            let members = u32::try_from(node.hooks().mesh().members().await.len()).unwrap_or(0);
            sleep(PAUSES.delay(self.failures) + PAUSE_PER_MEMBER * members).await;
            Box::pin(self.refresh(RETRY_TIMEOUT)).await;
            changes
                .send_if_modified(|known| std::mem::replace(known, self.labels.clone()) != *known);
        }
        if let Some(zone) = self.zone() {
            info!(
                "the host's label names the zone {}; the node restarts in it",
                zone.as_str()
            );
        } else {
            info!("the host's labels name no zone; the node restarts without one");
        }
    }

    /// Replaces the targets that the last call has `added` to the node's `join`.
    async fn join_members(&self, node: &Handle, added: &mut Vec<JoinTarget>) {
        if self.members.is_empty() && added.is_empty() {
            return;
        }
        node.update(|settings| {
            let mut targets = settings.join();
            targets.retain(|target| !added.contains(target));
            added.clone_from(&self.members);
            added.retain(|target| !targets.contains(target));
            targets.extend_from_slice(added);
            settings.set_join(targets);
        })
        .await;
    }

    async fn refresh(&mut self, limit: Duration) {
        let answer = timeout(limit, host_metadata()).await;
        match answer
            .unwrap_or_else(|_| Err(anyhow!("the Kubernetes API sent nothing for {limit:?}")))
        {
            Ok(metadata) => {
                self.members = metadata.members();
                let labels = metadata.labels;
                if std::mem::take(&mut self.failures) > 0 || labels != self.labels {
                    info!("took the host's labels from Kubernetes; `dfnode hosts` lists them");
                    self.labels = labels;
                    if let Err(error) = self.save().await {
                        warn!("cannot save the host's labels for the next start: {error:#}");
                    }
                }
            }
            Err(error) => {
                if self.failures == 0 {
                    warn!(
                        "cannot read the host's labels: {error:#}; the node keeps any that it knows, and tries again"
                    );
                }
                self.failures = self.failures.saturating_add(1);
            }
        }
    }

    async fn save(&self) -> anyhow::Result<()> {
        if let Some(file) = self.file.clone() {
            let bytes = serde_json::to_vec(&self.labels)?;
            spawn_blocking(move || private_file::replace(&file, &bytes)).await??;
        }
        Ok(())
    }
}

#[derive(Deserialize)]
struct KubernetesNode {
    metadata: Metadata,
}

#[derive(Deserialize)]
struct Metadata {
    #[serde(default)]
    labels: Labels,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

impl Metadata {
    fn members(&self) -> Vec<JoinTarget> {
        let list = self.annotations.get(JOIN_ANNOTATION);
        let words = list.map_or("", String::as_str).split(',');
        let targets = words.filter_map(|word| word.parse().ok());
        targets.take(MAX_JOIN_ADDRESSES).collect()
    }
}

async fn host_metadata() -> anyhow::Result<Metadata> {
    let api = Api::of_pod()?;
    // With version 0 the API answers from its cache.
    let path = format!("nodes/{}?resourceVersion=0", variable("NODE_NAME")?);
    let host: KubernetesNode = api.get(&path, METADATA_ONLY, MAX_RESPONSE_BYTES).await?;
    Ok(host.metadata)
}

/// A name that is too long for a zone keeps its end, where the zones of a region differ, after a hash of the whole.
fn zone_named(name: &str) -> anyhow::Result<Zone> {
    if name.len() <= MAX_ZONE_BYTES {
        return Ok(Zone::try_new(name)?);
    }
    let hash = format!("{:.6}~", blake3::hash(name.as_bytes()).to_hex().as_str());
    let end = name.get(name.len() - (MAX_ZONE_BYTES - hash.len())..);
    Ok(Zone::try_new(&(hash + end.unwrap_or_default()))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_stay_distinct() {
        let zone = |name| zone_named(name).unwrap();
        assert_eq!(zone("ap-southeast-1a").as_str(), "ap-southeast-1a");
        let north = zone("northamerica-east1-a");
        assert!(north.as_str().ends_with("~-east1-a"), "{north:?}");
        assert_ne!(north, zone("southamerica-east1-a"));
    }
}
