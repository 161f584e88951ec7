//! Recognizes URLs that lead to this node's own proxy. A node that read from there would wait for itself.
//!
//! A node therefore replaces its own hub endpoint with the hub behind it. `sources/hub_choice.rs` decides for a request
//! that names no hub.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use dfnode_base::blocking::spawn_blocking;
use dfnode_base::host_local_addresses::is_own_address;
use dfnode_source::hubs::{Hub, HubPath};
use parking_lot::Mutex;
use url::Url;

/// The paths at which a listener stands for hubs, each with the URL of its hub.
type Hubs = Vec<(&'static str, String)>;

/// The listeners of this node's proxy, and the hubs behind them. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct OwnListeners {
    listeners: Arc<Mutex<BTreeMap<SocketAddr, Hubs>>>,
    /// The hubs of a node that has no listener.
    configured: Arc<Mutex<Hubs>>,
}

impl OwnListeners {
    /// Names the hubs that count while no proxy listens. A hub at one of `proxies`, the addresses at which this host's
    /// daemon would listen, counts as not set. It blocks as [`leads_to`] does.
    pub fn configure(&self, mut hubs: Hubs, proxies: &[SocketAddr]) {
        let is_own = |url: Url| proxies.iter().any(|listen| leads_to(&url, *listen));
        hubs.retain(|(_, hub)| !hub.parse().is_ok_and(is_own));
        *self.configured.lock() = hubs;
    }

    /// Adds a listener, or replaces its hubs.
    pub fn set(&self, listen: SocketAddr, hubs: Hubs) {
        self.listeners.lock().insert(listen, hubs);
    }

    /// Removes a listener that has closed.
    pub fn remove(&self, listen: SocketAddr) {
        self.listeners.lock().remove(&listen);
    }

    /// The listener that `url` leads to. It blocks to look up a name, but only if a listener has the URL's port.
    pub fn find(&self, url: &Url) -> Option<SocketAddr> {
        self.at_port_of(url)
            .into_iter()
            .find(|listen| leads_to(url, *listen))
    }

    /// The same file or folder at the hub behind this node's endpoint, if `url` names that endpoint.
    pub(crate) async fn behind(&self, url: &Url) -> Option<Url> {
        let mut place = HubPath::of(url)?.ok()?;
        let named: Url = place.endpoint.parse().ok()?;
        self.at_port_of(&named).first()?;
        let (all, path) = (self.clone(), named.path().to_owned());
        let listen = spawn_blocking(move || all.find(&named)).await.ok()??;
        let hubs = self.listeners.lock().get(&listen)?.clone();
        (_, place.endpoint) = hubs.into_iter().find(|(own, _)| *own == path)?;
        place.url().ok()
    }

    /// The URL of the hub behind the endpoint `/hf`.
    pub fn hugging_face(&self) -> Option<String> {
        self.hub_at("/hf")
    }

    /// `url` at this node's hub, if it names no endpoint and that hub is not the vendor's.
    pub fn upstream(&self, url: &Url) -> Option<Url> {
        let usual = HubPath::of(url)?
            .ok()
            .filter(|_| HubPath::lacks_endpoint(url))?;
        let hub = self.hub_at(match usual.hub {
            Hub::HuggingFace => "/hf",
            Hub::ModelScope => "/modelscope",
        })?;
        let mut url = url.clone();
        url.query_pairs_mut().append_pair("endpoint", &hub);
        (HubPath::of(&url)?.ok()? != usual).then_some(url)
    }

    fn hub_at(&self, own: &str) -> Option<String> {
        let (listeners, configured) = (self.listeners.lock(), self.configured.lock());
        let mut all = listeners.values().flatten().chain(configured.iter());
        let found = all.find(|(path, _)| *path == own);
        found.map(|(_, hub)| hub.clone())
    }

    fn at_port_of(&self, url: &Url) -> Vec<SocketAddr> {
        let has_port = |listen: &SocketAddr| url.port_or_known_default() == Some(listen.port());
        self.listeners
            .lock()
            .keys()
            .copied()
            .filter(has_port)
            .collect()
    }
}

/// Whether `url` leads to the listener at `listen`. It blocks to look up a name, but only if the ports are equal.
pub fn leads_to(url: &Url, listen: SocketAddr) -> bool {
    let is_localhost =
        |ip: IpAddr| ip.is_unspecified() || ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST;
    let is_it = |address: &SocketAddr| {
        let (ip, own) = (address.ip().to_canonical(), listen.ip());
        ip == own
            || is_localhost(ip) && is_localhost(own)
            || own.is_unspecified() && is_own_address(ip)
    };
    url.port_or_known_default() == Some(listen.port())
        && url
            .socket_addrs(|| None)
            .is_ok_and(|found| found.iter().any(is_it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_address_or_port_is_another_server() {
        for (host, listen, is_own) in [
            ("127.0.0.2:7", "0.0.0.0:7", true),
            ("[::ffff:192.0.2.1]:7", "192.0.2.1:7", true),
            ("127.0.0.2:7", "127.0.0.1:7", false),
            ("127.0.0.1:8", "127.0.0.1:7", false),
            ("127.0.0.1:7", "192.0.2.1:7", false),
            ("203.0.113.77:7", "0.0.0.0:7", false),
        ] {
            let url = format!("http://{host}/hf").parse().unwrap();
            assert_eq!(
                leads_to(&url, listen.parse().unwrap()),
                is_own,
                "{host} {listen}"
            );
        }
    }
}
