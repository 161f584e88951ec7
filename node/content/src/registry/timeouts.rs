//! How long a registry gets before something stands in for it: nearly as long as its client would wait.

use std::time::Duration;

use dfnode_http::FallbackTimeout;
use hyper::Request;
use hyper::header::USER_AGENT;
use tokio::time::Instant;

use super::ContentPath;

/// containerd gives up on the head of a response after this time.
const CONTAINERD_TIMEOUT: Duration = Duration::from_secs(30);
/// docker gives up on `/v2/` after this time. It has no limit for other requests, and podman has none at all.
pub const DOCKER_PING_TIMEOUT: Duration = Duration::from_secs(15);

/// Marks a request whose client has waited for other upstreams since this time.
#[derive(Clone, Copy)]
pub struct ArrivalTime(pub Instant);

/// Marks a request that goes to another upstream if this one is down or busy, or takes longer than this.
#[derive(Clone, Copy)]
pub struct HasAlternative(pub FallbackTimeout);

fn is_from(request: &Request<()>, name: &str) -> bool {
    let agent = request.headers().get(USER_AGENT);
    agent.is_some_and(|agent| agent.as_bytes().starts_with(name.as_bytes()))
}

/// Whether the client gives up on a manifest that is slow to come.
pub fn has_deadline(request: &Request<()>) -> bool {
    is_from(request, "containerd/")
}

/// The time that the client of `request` has left for this registry.
pub(super) fn wait_for(request: &Request<()>) -> FallbackTimeout {
    let alternative = request.extensions().get::<HasAlternative>();
    let usual = alternative.map_or(FallbackTimeout::PATIENT, |alternative| alternative.0);
    let timeout = match ContentPath::of(request.uri().path()) {
        None if is_from(request, "docker/") => DOCKER_PING_TIMEOUT,
        // A digest has no older version, and the proxy still reads the registry if no host has it. A job cannot do that.
        Some(path) if !path.is_tag() && !is_from(request, "dfnode/") => CONTAINERD_TIMEOUT,
        _ if has_deadline(request) => CONTAINERD_TIMEOUT,
        _ => return usual,
    };
    let came = request.extensions().get::<ArrivalTime>();
    let waited = came.map_or_default(|came| came.0.elapsed());
    let left = FallbackTimeout::PATIENT.before(timeout).after(waited);
    FallbackTimeout {
        silence: usual.silence.min(left.silence),
        limit: usual.limit.min(left.limit),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_engine_waits_nearly_as_long_as_alone() {
        let blob = format!("/v2/app/blobs/sha256:{}", "0".repeat(64));
        for (agent, path, seconds) in [
            ("containerd/v2.1.4", "/v2/app/manifests/1", 26),
            ("docker/28.2.2 go/go1.24", "/v2/", 13),
            ("docker/28.2.2 go/go1.24", "/v2/app/manifests/1", u64::MAX),
            ("containers/5.23.1", "/v2/", u64::MAX),
            ("dfnode/0.4.0", &blob, u64::MAX),
            ("containerd/v2.1.4", &blob, 26),
        ] {
            let request = Request::get(path).header(USER_AGENT, agent).body(());
            let wait = wait_for(&request.unwrap());
            assert_eq!(wait.limit.as_secs(), seconds, "{agent} {path}");
        }
    }
}
