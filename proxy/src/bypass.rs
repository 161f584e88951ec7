//! Counts the requests and connections that go past the cluster, by their reason.

use std::collections::BTreeMap;
use std::path::Path;

use dfnode_content::upstream::Unshared;
use dfnode_content::upstream::credential::may_identify;
use dfnode_node::metrics::{Metric, Metrics};
use hyper::HeaderMap;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::info;

use crate::intercept::ca::{Ca, USUAL_INSTALL};
use crate::origin::Authority;

const BYPASSES: Metric = Metric::new(
    "proxy_bypasses",
    "Requests that were relayed and connections that were tunnelled",
);
/// Maximum number of pairs of host and reason that are remembered. A further one replaces the oldest, and is not logged.
const MAX_LOSSES: usize = 1024;

const NOT_INSTALLED: &str = "the system does not trust the node's certificate authority; run `sudo dfnode ca install`, \
    then restart docker or the other client";
const NOT_RESTARTED: &str = "a client does not trust the node's certificate authority, although the system does; \
    restart docker or the other client, so that it reads the trust store again, and then the node if this warning stays";

/// Words in the names of headers with which gateways rewrite a request, such as `X-Original-URL` and `X-Forwarded-Host`.
/// The registry would then authorize another resource.
const REWRITING_WORDS: &[&str] = &[
    "forwarded",
    "host",
    "method",
    "original",
    "override",
    "path",
    "prefix",
    "rewrite",
    "uri",
    "url",
];

/// Why a request is relayed, or a connection tunnelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Bypass {
    /// The host is no registry, or the client does not speak HTTP.
    NoRegistry,
    /// The request is not a GET of a blob, a manifest or a URL that matches a rule.
    NoContent,
    /// A `NoRegistry` that `--packages` would intercept.
    PackageServer,
    /// A `NoRegistry` whose examination failed or is late.
    Unexamined,
    /// A `NoContent` that `--packages` would share.
    Package,
    /// A `NoContent` that `--store` would share.
    UnlistedStore,
    /// The upstream refuses the client, which must see that response.
    Refused,
    /// Another node sent the request.
    FromNode,
    NoAuthority,
    UntrustedHost,
    ClientCertificate,
    Distrust,
    /// A `Distrust` of an engine, while the system's trust store lacks the authority.
    NotInstalled,
    /// A `Distrust` of an engine, although that store has it.
    NotRestarted,
    ConnectionLogin,
    OtherTarget,
    Condition,
    Header,
    Range,
    WantsRedirect,
    Response,
    /// A `Response` that redirects to something that is not shared in its place.
    Redirect,
    NodeFailed,
    /// A `NodeFailed` for want of space, in a response that the upstream then continues.
    NoSpace,
    MirrorLogin,
    /// The request changes an object or a file, which is no loss.
    Write,
    CustomerKey,
    PartNumber,
    ResponseOverride,
    NoKey,
    Short,
    /// The client skips through a file, and no member has its range. Sharing would cost more, so this is no loss.
    Sparse,
    HubPath,
    Xet,
}

impl Bypass {
    /// The metric's label, and an explanation if content that could be shared is lost.
    pub(crate) const fn words(self) -> (&'static str, Option<&'static str>) {
        let (label, why) = match self {
            Self::NoRegistry | Self::PackageServer | Self::Unexamined => {
                return ("no-registry", None);
            }
            Self::NoContent | Self::Package | Self::UnlistedStore => return ("no-content", None),
            Self::Refused => return ("refused", None),
            Self::FromNode => return ("from-node", None),
            Self::Sparse => return ("sparse", None),
            Self::Write => return ("write", None),
            Self::CustomerKey => (
                "customer-key",
                "the object is encrypted with the client's own key (SSE-C)",
            ),
            Self::PartNumber => ("part-number", "the client asks for a part by its number"),
            Self::ResponseOverride => (
                "response-override",
                "the client chooses the response's headers with `response-` parameters",
            ),
            Self::NoKey => (
                "no-key",
                "the client signs its ranges, and the node has no key of its own; add a [source.NAME] for the bucket",
            ),
            Self::Short => (
                "short",
                "the range is so short that the store sends it while it checks the client's access",
            ),
            Self::HubPath => (
                "hub-path",
                "the hub's URL does not name a file as OWNER/REPOSITORY, revision and path",
            ),
            Self::Xet => (
                "xet",
                "Hugging Face's libraries read a file over 50 GB only by Xet; `dfnode get hf://OWNER/MODEL --hub-cache` \
                 would share it",
            ),
            Self::NoAuthority => (
                "no-authority",
                "the node has no certificate authority; run `sudo dfnode ca install`, then restart docker or the other client",
            ),
            Self::UntrustedHost => (
                "untrusted-host",
                "the node does not trust the host's certificate; pass it with --cacert",
            ),
            Self::ClientCertificate => (
                "client-certificate",
                "the host asks its clients for certificates",
            ),
            Self::Distrust => (
                "distrust",
                "a client does not trust the node's certificate authority",
            ),
            Self::NotInstalled => ("distrust", NOT_INSTALLED),
            Self::NotRestarted => ("distrust", NOT_RESTARTED),
            Self::ConnectionLogin => (
                "connection-login",
                "the client's NTLM or Negotiate login is valid only on its own connection",
            ),
            Self::OtherTarget => (
                "other-target",
                "the path is ambiguous, or a header like `Host` or `X-Original-URL` redirects the request",
            ),
            Self::Condition => ("condition", "the request has an `If-` header"),
            Self::Header => (
                "header",
                "a request for a file has a header that the proxy does not know",
            ),
            Self::Range => (
                "range",
                "the request's ranges overlap, descend or are invalid",
            ),
            Self::WantsRedirect => (
                "wants-redirect",
                "the client has a login and must see the registry's redirect",
            ),
            Self::Response => (
                "response",
                "the upstream's response neither identifies the content nor refuses it",
            ),
            Self::Redirect => (
                "response",
                "the upstream redirects the client; a --proxy-rule for the target would share that",
            ),
            Self::MirrorLogin => (
                "mirror-login",
                "the mirror wants a login, which the engine does not give to the node",
            ),
            Self::NoSpace => (
                "node-failed",
                "the node's cache has no room for the file, and no other host could supply it, so each host may read its own copy; \
                 raise cache-size or free disk space, or use `dfnode get` with an output on the cache's file system",
            ),
            Self::NodeFailed => ("node-failed", "the node could not serve the content"),
        };
        (label, Some(why))
    }

    pub(crate) const fn is_distrust(self) -> bool {
        matches!(
            self,
            Self::Distrust | Self::NotInstalled | Self::NotRestarted
        )
    }

    /// What a program's user is told. A flag that the operator has left out is no loss, but it is worth a hint.
    pub(crate) const fn advice(self) -> Option<&'static str> {
        if matches!(self, Self::PackageServer | Self::Package) {
            Some("the node runs without --packages")
        } else if matches!(self, Self::UnlistedStore) {
            Some("this is an S3 store that no --store of the node names")
        } else if matches!(self, Self::Sparse) {
            Some(
                "the client reads scattered ranges that no host has; preheat the file to share them",
            )
        } else {
            self.words().1
        }
    }
}

/// Checks that a request for content by digest can be shared. Unknown headers cannot change such content.
pub(crate) fn check_for_content(headers: &HeaderMap) -> Result<(), Bypass> {
    for name in headers.keys().filter(|name| may_identify(name)) {
        let name = name.as_str();
        if name.starts_with("if-") {
            return Err(Bypass::Condition);
        }
        let rewrites = |word| REWRITING_WORDS.contains(&word);
        if name != "x-forwarded-for" && name.split(['-', '_']).any(rewrites) {
            return Err(Bypass::OtherTarget);
        }
    }
    Ok(())
}

/// The number of losses of each kind, and the time of the last.
type BypassCounts = BTreeMap<(Authority, Bypass), (u64, Instant)>;

/// The counts of one proxy.
#[derive(Debug)]
pub(crate) struct Bypasses {
    metrics: Metrics,
    losses: Mutex<BypassCounts>,
    /// The command that installs this node's certificate authority.
    install: String,
}

impl Bypasses {
    pub(crate) fn new(metrics: Metrics, data: &Path) -> Self {
        Self {
            metrics,
            losses: Mutex::default(),
            install: Ca::install_command(data),
        }
    }

    /// Counts a bypass, and logs the first loss of its kind for `host`.
    pub(crate) fn add(&self, host: &Authority, bypass: Bypass) {
        self.count(bypass);
        self.add_loss(host, bypass);
    }

    /// Counts a bypass in the metric. This is the first step of [`Self::add`].
    pub(crate) fn count(&self, bypass: Bypass) {
        self.metrics
            .add(BYPASSES, &[("reason", bypass.words().0)], 1);
    }

    /// Records a bypass that loses shareable content. Until the list is full, it logs the first of its kind for `host`.
    pub(crate) fn add_loss(&self, host: &Authority, bypass: Bypass) {
        self.record(host, bypass, 1);
    }

    /// Lists a loss that the next connection will have.
    pub(crate) fn announce(&self, host: &Authority, bypass: Bypass) {
        self.record(host, bypass, 0);
    }

    /// Whether a loss has such a reason.
    pub(crate) fn has(&self, is_wanted: impl Fn(Bypass) -> bool) -> bool {
        self.losses.lock().keys().any(|(_, why)| is_wanted(*why))
    }

    /// Forgets the losses whose cause is gone.
    pub(crate) fn end(&self, is_over: impl Fn(&Authority, Bypass) -> bool) {
        self.losses
            .lock()
            .retain(|(host, why), _| !is_over(host, *why));
    }

    fn for_this_node(&self, why: &str) -> String {
        why.replace(USUAL_INSTALL, &self.install)
    }

    fn record(&self, host: &Authority, bypass: Bypass, count: u64) {
        let (reason, Some(why)) = bypass.words() else {
            return;
        };
        let (mut losses, key) = (self.losses.lock(), (host.clone(), bypass));
        if let Some(loss) = losses.get_mut(&key) {
            if count > 0 {
                *loss = (loss.0 + count, Instant::now());
            }
            return;
        }
        if losses.len() < MAX_LOSSES {
            info!(%host, reason, "not shared: {}", self.for_this_node(why));
        } else if let Some((oldest, _)) = losses.iter().min_by_key(|(_, (_, last))| *last) {
            let oldest = oldest.clone();
            losses.remove(&oldest);
        }
        losses.insert(key, (count, Instant::now()));
    }

    pub(crate) fn unshared(&self) -> Vec<Unshared> {
        let losses = self.losses.lock();
        let rows = losses.iter().map(|((host, bypass), (count, last))| {
            let (reason, why) = bypass.words();
            let mut row = Unshared::default();
            (row.host, row.reason) = (host.to_string(), reason.to_owned());
            (row.count, row.age) = (*count, last.elapsed());
            row.why = self.for_this_node(why.unwrap_or_default());
            row
        });
        rows.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_conditions_and_rewrites_keep_content_unshared() {
        for (name, expected) in [
            ("x-tenant", Ok(())),
            ("x-forwarded-for", Ok(())),
            ("host", Ok(())),
            ("if-range", Err(Bypass::Condition)),
            ("x-original-url", Err(Bypass::OtherTarget)),
            ("x_forwarded_host", Err(Bypass::OtherTarget)),
            ("x-http-method-override", Err(Bypass::OtherTarget)),
        ] {
            let header = (name.parse().unwrap(), "1".parse().unwrap());
            let found = check_for_content(&HeaderMap::from_iter([header]));
            assert_eq!(found, expected, "{name}");
        }
    }

    #[test]
    fn everything_is_counted_and_only_losses_are_listed() {
        let metrics = Metrics::new();
        let bypasses = Bypasses::new(metrics.clone(), Path::new("/data"));
        let host = |number: usize| Authority::parse(&format!("h{number}"), Some(443)).unwrap();
        bypasses.add(&host(0), Bypass::NoRegistry);
        for number in (0..MAX_LOSSES).chain([0, MAX_LOSSES]) {
            bypasses.add(&host(number), Bypass::Range);
        }
        let unshared = bypasses.unshared();
        assert_eq!(unshared.len(), MAX_LOSSES);
        assert_eq!(
            (unshared[0].host.as_str(), unshared[0].count),
            ("h0:443", 2)
        );
        assert!(unshared.iter().any(|row| row.host == "h1024:443"));
        let page = metrics.render();
        assert!(page.contains("bypasses_total{reason=\"no-registry\"} 1\n"));
        assert!(page.contains("bypasses_total{reason=\"range\"} 1026\n"));
    }
}
