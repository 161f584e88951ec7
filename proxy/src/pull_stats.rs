//! Records which engines pulled from which registries through the proxy, as evidence for `dfnode doctor --all`.
//!
//! Only requests for blobs count, because an engine that has an image asks for its manifest alone. No name of a
//! repository is kept.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_content::registry::ContentPath;
use dfnode_node::internal_api::{Incident, Incidents};
use hyper::header::USER_AGENT;
use hyper::{Method, Request, Response};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::bypass::Bypass;
use crate::origin::Authority;

/// The beginning of the names of test images.
pub(crate) const TEST_NAMESPACE: &str = "dfnode-doctor/";
/// Maximum number of pairs of engine and registry. The one that was seen longest ago is forgotten first.
const MAX_PAIRS: usize = 64;
/// This many blobs in a row that go past the cluster are an incident, even if earlier ones were shared.
const MAX_UNSHARED: u64 = 8;
/// The engines, by the first word of their `User-Agent`.
const ENGINES: &[(&str, &str)] = &[
    ("containerd", "containerd"),
    ("docker", "docker"),
    ("cri-o", "CRI-O"),
    ("libpod", "podman"),
    ("containers", "podman"),
    ("buildah", "buildah"),
    ("buildkit", "BuildKit"),
    ("skopeo", "skopeo"),
];
const OTHER_CLIENT: &str = "another client";
const FAILED: &str = "the upstream failed or could not be reached; the node's log says why";

/// The requests of one engine for the blobs of one registry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PullRecord {
    /// The engine's name.
    pub engine: String,
    /// The registry's host and port, or `None` for test images.
    pub registry: Option<String>,
    /// How long ago the last request came.
    pub age: Duration,
    /// How many were answered by the node.
    pub shared: u64,
    /// How many went past the cluster since the last of those.
    pub unshared: u64,
    /// Why the last of these did.
    pub why: Option<String>,
}

/// Who asks for a blob.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Client {
    engine: &'static str,
    is_test: bool,
}

/// Returns `None` unless `request` is a GET of a blob.
pub(crate) fn client_of_blob<B>(request: &Request<B>) -> Option<Client> {
    let path = ContentPath::of(request.uri().path())?;
    if path.is_manifest || request.method() != Method::GET {
        return None;
    }
    let agent = request.headers().get(USER_AGENT);
    let agent = agent.and_then(|agent| agent.to_str().ok()?.split('/').next());
    let known = ENGINES
        .iter()
        .find(|(word, _)| agent.is_some_and(|agent| agent.eq_ignore_ascii_case(word)));
    Some(Client {
        engine: known.map_or(OTHER_CLIENT, |(_, engine)| engine),
        is_test: path.repository.starts_with(TEST_NAMESPACE),
    })
}

/// An engine, and a registry unless the image is a test image.
type EngineAndRegistry = (&'static str, Option<Authority>);

/// The records of one listener.
#[derive(Debug, Default)]
pub(crate) struct Pulls(Mutex<BTreeMap<EngineAndRegistry, PullCounts>>);

#[derive(Debug, Clone, Copy)]
struct PullCounts {
    at: Instant,
    shared: u64,
    unshared: u64,
    why: Option<&'static str>,
}

impl Pulls {
    /// Records the response to a client's request. Refusals of the client prove nothing.
    pub(crate) fn record<B>(
        &self,
        incidents: &Incidents,
        client: Option<Client>,
        host: &Authority,
        answer: &Response<B>,
    ) {
        let Some(client) = client else { return };
        let why = match (answer.extensions().get::<Bypass>(), answer.status()) {
            (_, status) if status.is_server_error() => Some(FAILED),
            (_, status) if status.is_client_error() => return,
            (None, _) => None,
            (Some(bypass), _) => match bypass.words() {
                (_, None) => return,
                (_, why) => why,
            },
        };
        let pair = (client.engine, (!client.is_test).then(|| host.clone()));
        let mut pairs = self.0.lock();
        let (shared, unshared) = pairs
            .remove(&pair)
            .map_or((0, 0), |seen| (seen.shared, seen.unshared));
        if pairs.len() >= MAX_PAIRS {
            let oldest = pairs.values().map(|seen| seen.at).min();
            pairs.retain(|_, seen| Some(seen.at) != oldest);
        }
        let seen = PullCounts {
            at: Instant::now(),
            shared: shared + u64::from(why.is_none()),
            unshared: why.map_or(0, |_| unshared + 1),
            why,
        };
        pairs.insert(pair, seen);
        let is_lasting = seen.shared == 0 || seen.unshared >= MAX_UNSHARED;
        let incident = Incident::UnsharedPulls(client.engine);
        match why {
            None => incidents.end(incident, &host.to_string()),
            Some(why) if is_lasting && why != FAILED && client.engine != OTHER_CLIENT => {
                incidents.add(incident, &host.to_string(), why);
            }
            Some(_) => {}
        }
    }

    /// The records, the most recent first.
    pub(crate) fn list(&self) -> Vec<PullRecord> {
        let record = |((engine, registry), seen): (&EngineAndRegistry, &PullCounts)| PullRecord {
            engine: (*engine).to_owned(),
            registry: registry.as_ref().map(ToString::to_string),
            age: seen.at.elapsed(),
            shared: seen.shared,
            unshared: seen.unshared,
            why: seen.why.map(str::to_owned),
        };
        let mut records: Vec<_> = self.0.lock().iter().map(record).collect();
        records.sort_by_key(|record| record.age);
        records
    }
}

/// Whether a container engine has sent the request.
pub(crate) fn is_from_engine(request: &Request<()>) -> bool {
    client_of_blob(request).is_some_and(|client| client.engine != OTHER_CLIENT)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether it is an incident.
    fn pull(pulls: &Pulls, registry: usize, status: u16, bypass: Option<Bypass>) -> bool {
        let path = format!("/v2/secret/blobs/sha256:{}", "0".repeat(64));
        let request = Request::get(path).header(USER_AGENT, "containerd/v2.1.0");
        let mut answer = Response::builder().status(status).body(()).unwrap();
        bypass.map(|bypass| answer.extensions_mut().insert(bypass));
        let host = Authority::parse(&format!("h{registry}"), Some(443)).unwrap();
        let incidents = Incidents::default();
        pulls.record(
            &incidents,
            client_of_blob(&request.body(()).unwrap()),
            &host,
            &answer,
        );
        !incidents.current().is_empty()
    }

    #[test]
    fn only_losses_since_the_last_shared_blob_count() {
        let pulls = Pulls::default();
        pull(&pulls, 0, 401, None);
        assert_eq!(pulls.list(), []);
        pull(&pulls, 0, 502, None);
        pull(&pulls, 0, 200, None);
        pull(&pulls, 0, 200, Some(Bypass::Condition));
        let record = pulls.list().remove(0);
        assert_eq!(
            (&*record.engine, record.shared, record.unshared),
            ("containerd", 1, 1)
        );
        assert!(record.why.unwrap().contains("`If-`"));
    }

    #[test]
    fn only_a_lasting_loss_is_an_incident() {
        let pulls = Pulls::default();
        let lose = || pull(&pulls, 0, 200, Some(Bypass::Condition));
        assert!(lose() && !pull(&pulls, 0, 200, None));
        assert_eq!((1..=MAX_UNSHARED).find(|_| lose()), Some(MAX_UNSHARED));
    }

    #[test]
    fn the_records_are_bounded() {
        let pulls = Pulls::default();
        for registry in 0..2 * MAX_PAIRS {
            pull(&pulls, registry, 200, None);
        }
        assert!((1..=MAX_PAIRS).contains(&pulls.list().len()));
    }
}
