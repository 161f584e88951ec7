//! Tracks which hosts are registries, and how TLS with them went. The proxy decides by this what it intercepts.

use std::time::Duration;

use dfnode_http::origin::Authority;
use dfnode_node::outbound::HostPattern;
use hyper::StatusCode;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::Instant;

use super::ExpiringMap;

/// Public registries and their token servers.
const PUBLIC: &[&str] = &[
    "registry-1.docker.io",
    "auth.docker.io",
    "ghcr.io",
    "quay.io",
    "gcr.io",
    ".gcr.io",
    ".pkg.dev",
    "registry.k8s.io",
    "mcr.microsoft.com",
    ".azurecr.io",
    "public.ecr.aws",
    "registry.gitlab.com",
    "registry.access.redhat.com",
    "registry.redhat.io",
    "nvcr.io",
    "docker.elastic.co",
    "registry.suse.com",
    "cgr.dev",
    "lscr.io",
    "container-registry.oracle.com",
];
/// The distribution specification's error codes for denied access.
const REFUSALS: &[&str] = &["UNAUTHORIZED", "DENIED"];
/// How long a host counts as a non-registry before it is probed again.
const OTHER_AGE: Duration = Duration::from_hours(1);
/// The same after a failed probe.
const UNKNOWN_AGE: Duration = Duration::from_mins(1);
/// How long a host is tunnelled after it asked for a client's certificate.
const CERTIFICATE_AGE: Duration = Duration::from_mins(10);
/// How long a successful TLS handshake with a host is remembered.
const HANDSHAKE_AGE: Duration = Duration::from_mins(10);

/// Whether a host is a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IsRegistry {
    /// The host is listed, is a registry's token server, or responded like a registry.
    Registry,
    /// The host did not respond like a registry.
    Other,
    /// The probe failed.
    Unclear,
}

/// Listed registries and cached probe results.
#[derive(Debug)]
pub struct HostClassifier {
    listed: watch::Sender<Vec<HostPattern>>,
    /// The hubs, stores and package servers.
    of_tools: watch::Sender<Vec<HostPattern>>,
    verdicts: ExpiringMap<Authority, (Instant, IsRegistry)>,
    certificate_requests: ExpiringMap<Authority>,
    handshakes: ExpiringMap<Authority>,
    /// The hosts that have answered a request of a pull.
    pub(super) pulled_from: ExpiringMap<Authority>,
}

impl HostClassifier {
    /// Lists the public registries and the hosts in `further`.
    pub fn new(further: &[HostPattern]) -> Self {
        let hosts = Self {
            listed: watch::Sender::default(),
            of_tools: watch::Sender::default(),
            verdicts: ExpiringMap::new(Duration::MAX),
            certificate_requests: ExpiringMap::new(CERTIFICATE_AGE),
            handshakes: ExpiringMap::new(HANDSHAKE_AGE),
            pulled_from: ExpiringMap::new(Duration::MAX),
        };
        hosts.list(further);
        hosts
    }

    /// Replaces the hosts that are listed besides the public registries.
    pub fn list(&self, further: &[HostPattern]) {
        let public = PUBLIC.iter().filter_map(|host| host.parse().ok());
        self.listed
            .send_replace(public.chain(further.iter().cloned()).collect());
    }

    /// Replaces the hosts that are intercepted although they are no registries.
    pub fn list_for_tools(&self, hosts: Vec<HostPattern>) {
        self.of_tools.send_replace(hosts);
    }

    /// Whether the host is built in or configured.
    pub fn is_listed(&self, host: &Authority) -> bool {
        [&self.listed, &self.of_tools]
            .into_iter()
            .any(|list| list.borrow().iter().any(|pattern| pattern.matches(host)))
    }

    /// The name under which everybody may hear of the host. That of a store lacks the bucket.
    pub fn public_name(&self, host: &Authority) -> Authority {
        let patterns = self.of_tools.borrow();
        let mut matching = patterns.iter().filter(|it| it.matches(host));
        let domain = matching
            .find_map(|it| Authority::parse(it.to_string().strip_prefix('.')?, Some(host.port())));
        domain.unwrap_or_else(|| host.clone())
    }

    /// Whether anything besides a client's request says that the registry exists.
    pub fn is_known(&self, host: &Authority) -> bool {
        self.pulled_from.has(host) || self.verdict(host) == Some(IsRegistry::Registry)
    }

    /// Whether the host is a hub, a store or a package server.
    pub fn is_for_tools(&self, host: &Authority) -> bool {
        self.of_tools.borrow().iter().any(|it| it.matches(host))
    }

    /// Whether the host has recently asked for a client's certificate.
    pub fn wants_certificate(&self, host: &Authority) -> bool {
        self.certificate_requests.has(host)
    }

    /// Lists the hosts that have.
    pub fn wanting_certificates(&self) -> Vec<Authority> {
        self.certificate_requests.keys()
    }

    /// Records that the host has asked for a client's certificate.
    pub fn record_certificate_request(&self, host: Authority) {
        self.certificate_requests.insert(host, ());
    }

    /// Returns the host's classification, or `None` if it must be probed.
    pub fn verdict(&self, host: &Authority) -> Option<IsRegistry> {
        if self.is_listed(host) {
            return Some(IsRegistry::Registry);
        }
        let (at, verdict) = self.verdicts.get(host)?;
        let is_current = match verdict {
            IsRegistry::Registry => true,
            IsRegistry::Other => at.elapsed() < OTHER_AGE,
            IsRegistry::Unclear => at.elapsed() < UNKNOWN_AGE,
        };
        is_current.then_some(verdict)
    }

    /// Records a host's classification.
    pub fn set_verdict(&self, host: Authority, verdict: IsRegistry) {
        self.verdicts.insert(host, (Instant::now(), verdict));
    }

    /// Whether a TLS handshake with the host succeeded recently.
    pub fn has_recent_handshake(&self, host: &Authority) -> bool {
        self.handshakes.has(host)
    }

    /// Records a successful TLS handshake.
    pub fn record_handshake(&self, host: Authority) {
        self.handshakes.insert(host, ());
    }
}

/// Whether the status and body of `GET /v2/` identify a registry: an empty document, or an error from the distribution
/// specification.
pub fn is_registry_response(status: StatusCode, body: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Errors {
        errors: Vec<Error>,
    }
    #[derive(Deserialize)]
    struct Error {
        code: String,
    }
    let is_error = || {
        let errors = serde_json::from_slice::<Errors>(body);
        errors.is_ok_and(|body| {
            let mut codes = body.errors.iter().map(|error| error.code.as_str());
            codes.any(|code| REFUSALS.contains(&code))
        })
    };
    match status {
        StatusCode::OK => matches!(body.trim_ascii(), b"" | b"{}"),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => is_error(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(text: &str) -> Authority {
        Authority::parse(text, Some(443)).unwrap()
    }

    #[test]
    fn public_registries_are_known() {
        let hosts = HostClassifier::new(&["r.example:5000".parse().unwrap()]);
        assert_eq!(HostClassifier::new(&[]).listed.borrow().len(), PUBLIC.len());
        for name in ["registry-1.docker.io", "eu.gcr.io", "r.example:5000"] {
            assert_eq!(
                hosts.verdict(&host(name)),
                Some(IsRegistry::Registry),
                "{name}"
            );
        }
        assert_eq!(hosts.verdict(&host("bank.example")), None);
        hosts.list(&["bank.example".parse().unwrap()]);
        let names = ["bank.example", "ghcr.io", "r.example:5000"];
        assert_eq!(
            names.map(|name| hosts.is_listed(&host(name))),
            [true, true, false]
        );
    }

    #[test]
    fn registries_are_recognized_by_their_body() {
        let of = |status, body: &str| {
            let status = StatusCode::from_u16(status).unwrap();
            is_registry_response(status, body.as_bytes())
        };
        let refusal = r#"{"errors":[{"code":"UNAUTHORIZED","message":"x","detail":null}]}"#;
        assert!(of(200, "{}\n") && of(200, "") && of(401, refusal));
        for (status, body) in [
            (200, "<html>"),
            (200, r#"{"version":2}"#),
            (200, refusal),
            (401, ""),
            (401, r#"{"errors":[{"code":"E42"}]}"#),
            (401, r#"{"message":"UNAUTHORIZED"}"#),
            (404, "{}"),
            (302, ""),
        ] {
            assert!(!of(status, body), "{status} {body}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn negative_verdicts_and_certificate_requests_expire() {
        let hosts = HostClassifier::new(&[]);
        hosts.set_verdict(host("a"), IsRegistry::Registry);
        hosts.set_verdict(host("b"), IsRegistry::Other);
        hosts.record_certificate_request(host("a"));
        assert!(hosts.wants_certificate(&host("a")) && !hosts.wants_certificate(&host("b")));
        tokio::time::advance(OTHER_AGE).await;
        assert_eq!(hosts.verdict(&host("a")), Some(IsRegistry::Registry));
        assert_eq!(hosts.verdict(&host("b")), None);
        assert!(!hosts.wants_certificate(&host("a")));
    }
}
