//! Takes the node's zone from a label of its host in Kubernetes.
//!
//! On a new host the pod often starts before the API is reachable and before the cloud has set the label. The node
//! then starts without a zone, and restarts when the label appears.

use std::collections::BTreeMap;
use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, anyhow, ensure};
use dfnode_base::backoff::Backoff;
use dfnode_gossip::{MAX_ZONE_BYTES, Zone};
use dfnode_node::outbound::{DialConfig, Dialer, HttpClient, TlsTrust};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::Request;
use hyper::header::{ACCEPT, AUTHORIZATION};
use serde::Deserialize;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use crate::settings::NodeArgs;

/// Where Kubernetes mounts a pod's token and the API's certificate authority.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Asks for the object without its status, which lists the host's images.
const METADATA_ONLY: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
/// The size limit of a response. Kubernetes stores no larger object.
const MAX_RESPONSE_BYTES: usize = 2 << 20;
/// How long the first request may delay the node's start.
const START_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of later requests.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Hosts that never get the label must not load the API.
const RETRIES: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_hours(1));

/// The zone from `--zone-label`.
#[derive(Debug, Default)]
pub(crate) struct HostZone {
    /// `None` if the zone does not come from a label.
    label: Option<String>,
    zone: Option<Zone>,
}

impl HostZone {
    /// Reads the label, unless `values` name a zone or no label. A failure is only logged.
    pub(crate) async fn read(values: &NodeArgs) -> Self {
        let (None, Some(label)) = (&values.zone, &values.zone_label) else {
            return Self::default();
        };
        let answer = ask(label, START_TIMEOUT).await;
        match &answer {
            Ok(Some(zone)) => info!("zone {} from the host's label {label}", zone.as_str()),
            Ok(None) => info!("the host has no label {label}; the node has no zone until it does"),
            Err(error) => warn!(
                "cannot read the host's label {label}: {error:#}; the node starts without a zone and keeps trying"
            ),
        }
        Self {
            label: Some(label.clone()),
            zone: answer.ok().flatten(),
        }
    }

    /// The zone, once the label was found.
    pub(crate) const fn zone(&self) -> Option<Zone> {
        self.zone
    }

    /// Waits until a label that was missing appears. The caller must then restart the node.
    pub(crate) async fn appeared(&mut self) {
        if let (Some(label), None) = (&self.label, self.zone) {
            for delay in RETRIES.delays() {
                sleep(delay).await;
                match ask(label, RETRY_TIMEOUT).await {
                    Ok(Some(zone)) => {
                        let name = zone.as_str();
                        info!("zone {name} from the host's label {label}; the node restarts in it");
                        self.zone = Some(zone);
                        return;
                    }
                    Ok(None) => {}
                    Err(error) => debug!("cannot read the host's label {label}: {error:#}"),
                }
            }
        }
        pending::<()>().await;
    }
}

/// Returns the zone that the host's `label` names, if it has one.
async fn ask(label: &str, limit: Duration) -> anyhow::Result<Option<Zone>> {
    let labels = timeout(limit, host_labels()).await;
    let labels = labels.map_err(|_| anyhow!("the Kubernetes API sent nothing for {limit:?}"))??;
    let name = labels.get(label).filter(|name| !name.is_empty());
    name.map(|name| zone_named(name)).transpose()
}

#[derive(Deserialize)]
struct Host {
    metadata: Metadata,
}

#[derive(Deserialize)]
struct Metadata {
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

async fn host_labels() -> anyhow::Result<BTreeMap<String, String>> {
    let variable = |name: &str| env::var(name).with_context(|| format!("{name} is not set"));
    let file = |name: &str| {
        let path = Path::new(ACCOUNT).join(name);
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    };
    let server = match variable("KUBERNETES_SERVICE_HOST")? {
        ipv6 if ipv6.contains(':') => format!("[{ipv6}]"),
        other => other,
    };
    let (port, host) = (variable("KUBERNETES_SERVICE_PORT")?, variable("NODE_NAME")?);
    // With version 0 the API answers from its cache.
    let url = format!("https://{server}:{port}/api/v1/nodes/{host}?resourceVersion=0");
    let request = Request::get(url)
        .header(AUTHORIZATION, format!("Bearer {}", file("token")?.trim()))
        .header(ACCEPT, METADATA_ONLY)
        .body(Empty::new().map_err(|never| match never {}).boxed_unsync())?;
    let trust = TlsTrust::new([file("ca.crt")?.as_bytes()])?;
    let client = HttpClient::new(Arc::new(Dialer::new(DialConfig::default())), trust);
    let response = client.send(request).await?;
    let status = response.status();
    ensure!(
        status.is_success(),
        "the Kubernetes API answers `get` of the node {host} with {status}"
    );
    let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES);
    let body = body.collect().await.map_err(anyhow::Error::from_boxed)?;
    let host: Host = serde_json::from_slice(&body.to_bytes())?;
    Ok(host.metadata.labels)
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
