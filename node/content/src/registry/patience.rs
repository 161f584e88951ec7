//! How long a registry gets before something stands in for it: nearly as long as its client would wait.

use std::time::Duration;

use dfnode_http::Wait;
use hyper::Request;
use hyper::header::USER_AGENT;
use tokio::time::Instant;

use super::ContentPath;

/// containerd gives up on the head of a response after this time.
const CONTAINERD_TIMEOUT: Duration = Duration::from_secs(30);
/// docker gives up on `/v2/` after this time. It has no limit for other requests, and podman has none at all.
const DOCKER_PING_TIMEOUT: Duration = Duration::from_secs(15);

/// Marks a request whose client has waited for other upstreams since this time.
#[derive(Clone, Copy)]
pub struct Came(pub Instant);

/// Shortens `usual` to the time that the client of `request` has left.
pub(super) fn wait_for(request: &Request<()>, usual: Wait) -> Wait {
    let agent = request.headers().get(USER_AGENT);
    let is = |name: &str| agent.is_some_and(|agent| agent.as_bytes().starts_with(name.as_bytes()));
    let timeout = match ContentPath::of(request.uri().path()) {
        None if is("docker/") => DOCKER_PING_TIMEOUT,
        // A digest has no older version, so a longer wait would gain nothing.
        Some(path) if !path.is_tag() => CONTAINERD_TIMEOUT,
        _ if is("containerd/") => CONTAINERD_TIMEOUT,
        _ => return usual,
    };
    let came = request.extensions().get::<Came>();
    let waited = came.map(|came| came.0.elapsed()).unwrap_or_default();
    usual.before(timeout.saturating_sub(waited))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_engine_waits_nearly_as_long_as_alone() {
        for (agent, path, seconds) in [
            ("containerd/v2.1.4", "/v2/app/manifests/1", 29),
            ("docker/28.2.2 go/go1.24", "/v2/", 14),
            ("docker/28.2.2 go/go1.24", "/v2/app/manifests/1", u64::MAX),
            ("containers/5.23.1", "/v2/", u64::MAX),
        ] {
            let request = Request::get(path).header(USER_AGENT, agent).body(());
            let wait = wait_for(&request.unwrap(), Wait::PATIENT);
            assert_eq!(wait.limit.as_secs(), seconds, "{agent} {path}");
        }
    }
}
