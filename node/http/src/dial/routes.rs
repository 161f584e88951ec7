//! Decides whether a connection goes through an upstream proxy.
//!
//! A node and its proxy share one [`Routes`], so they follow the same rules, have the same id in `Via`, keep one
//! record of the upstreams' health, and report refusals to one listener.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use hyper::header::{CACHE_CONTROL, HeaderMap, HeaderValue};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use super::http_proxy::HttpProxy;
use super::no_proxy::DirectRule;
use crate::origin::{Origin, Scheme};
use crate::refusal_observer::RefusalObserver;
use crate::upstream_health::{Health, Incidents};
use crate::via::Via;

/// How long an origin is reached directly after a request for it came back.
const LOOP_TTL: Duration = Duration::from_mins(10);
/// Maximum number of such origins.
const MAX_LOOPS: usize = 1024;

/// The upstream proxies and their exceptions. By default every connection is direct.
#[derive(Debug, Default)]
pub struct Routes {
    http: Option<HttpProxy>,
    https: Option<HttpProxy>,
    direct: Vec<DirectRule>,
    via: Via,
    health: Health,
    /// When a request for each origin last came back to this node.
    loops: Mutex<BTreeMap<Origin, Instant>>,
    refusal_listener: OnceLock<Weak<dyn RefusalObserver>>,
}

impl Routes {
    /// Uses one proxy for `http` URLs, and one for `https` URLs and tunnels, except for the `direct` hosts.
    pub fn new(http: Option<HttpProxy>, https: Option<HttpProxy>, direct: Vec<DirectRule>) -> Self {
        Self {
            http,
            https,
            direct,
            ..Self::default()
        }
    }

    /// Returns this node's entry in `Via`.
    pub const fn via(&self) -> &Via {
        &self.via
    }

    pub(crate) const fn health(&self) -> &Health {
        &self.health
    }

    /// Makes all clients with these routes report to `listener`. Only the first call has an effect.
    #[doc(hidden)]
    pub fn report_refusals_to(&self, listener: Weak<dyn RefusalObserver>) {
        let _ = self.refusal_listener.set(listener);
    }

    pub(crate) fn refusal_listener(&self) -> Option<Arc<dyn RefusalObserver>> {
        self.refusal_listener.get()?.upgrade()
    }

    /// What has lately gone wrong with each upstream.
    #[doc(hidden)]
    pub const fn incidents(&self) -> &Arc<Incidents> {
        &self.health.incidents
    }

    /// Whether any connections go through an upstream proxy.
    #[doc(hidden)]
    pub const fn has_proxy(&self) -> bool {
        self.http.is_some() || self.https.is_some()
    }

    /// Records that this node's request for `origin` came back to it, so that the next ones go direct.
    pub fn record_loop(&self, origin: Origin) {
        let mut loops = self.loops.lock();
        if loops.is_empty() {
            warn!(%origin, "the upstream proxy leads back to this node; connecting directly");
        }
        if loops.len() >= MAX_LOOPS {
            let oldest = loops.values().min().copied();
            loops.retain(|_, since| Some(*since) != oldest);
        }
        loops.insert(origin, Instant::now());
    }

    /// Keeps a caching proxy from answering a request. Only the origin knows the current version and who may have it.
    pub fn bypass_cache(&self, origin: &Origin, headers: &mut HeaderMap) {
        if origin.scheme == Scheme::Http && self.proxy_for(origin).is_some() {
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        }
    }

    /// Returns the proxy for `origin`, or `None` for a direct connection.
    pub(crate) fn proxy_for(&self, origin: &Origin) -> Option<&HttpProxy> {
        let proxy = match origin.scheme {
            Scheme::Http => self.http.as_ref(),
            Scheme::Https => self.https.as_ref(),
        }?;
        let host = &origin.authority;
        let is_direct = self.direct.iter().any(|rule| rule.matches(host));
        (!is_direct && proxy.serves(host) && !self.is_looping(origin)).then_some(proxy)
    }

    /// Whether a request for `origin` recently came back to this node.
    pub(crate) fn is_looping(&self, origin: &Origin) -> bool {
        let since = self.loops.lock().get(origin).copied();
        since.is_some_and(|since| since.elapsed() < LOOP_TTL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn recorded_loops_are_bounded_and_expire() {
        let url = |port| format!("http://a.invalid:{port}").parse().unwrap();
        let origin = |port| Origin::of_url(&url(port)).unwrap();
        let routes = Routes::new(HttpProxy::new(&url(3128)).ok(), None, Vec::new());
        for port in 1..=MAX_LOOPS + 1 {
            routes.record_loop(origin(port));
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        assert!(routes.proxy_for(&origin(1)).is_some());
        assert!(routes.proxy_for(&origin(2)).is_none());
        tokio::time::advance(LOOP_TTL).await;
        assert!(routes.proxy_for(&origin(2)).is_some());
    }
}
