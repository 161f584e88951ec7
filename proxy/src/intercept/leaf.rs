//! A cache of the certificates that the proxy presents for intercepted hosts.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use dfnode_node::ambient::unix_millis;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;

use crate::intercept::ca::Ca;

/// Maximum number of cached certificates.
const MAX_HOSTS: usize = 1024;
/// How long a certificate is cached, in milliseconds. This is far shorter than its validity.
const MAX_AGE_MS: u64 = 24 * 3600 * 1000;
/// The protocols that an intercepted connection may speak, the preferred first.
pub(crate) const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Certificates by host.
#[derive(Debug)]
pub(crate) struct LeafCache {
    ca: Ca,
    provider: Arc<CryptoProvider>,
    /// Each host's configuration, with the wall-clock time at which it was made. That clock determines a certificate's
    /// validity, and may be corrected later.
    ready: Mutex<BTreeMap<String, (u64, Arc<ServerConfig>)>>,
}

impl LeafCache {
    pub(crate) fn new(ca: Ca, provider: Arc<CryptoProvider>) -> Self {
        Self {
            ca,
            provider,
            ready: Mutex::default(),
        }
    }

    /// The authority that signs the certificates.
    pub(crate) const fn ca(&self) -> &Ca {
        &self.ca
    }

    /// Returns the TLS server configuration for `host`, a name or an address.
    pub(crate) fn get(&self, host: &str) -> io::Result<Arc<ServerConfig>> {
        let now = unix_millis();
        let mut ready = self.ready.lock();
        if let Some((made, config)) = ready.get(host)
            && now.checked_sub(*made).is_some_and(|age| age < MAX_AGE_MS)
        {
            return Ok(Arc::clone(config));
        }
        let config = Arc::new(self.make(host)?);
        if ready.len() >= MAX_HOSTS {
            let oldest = ready.iter().min_by_key(|(_, (made, _))| *made);
            if let Some(oldest) = oldest.map(|(host, _)| host.clone()) {
                ready.remove(&oldest);
            }
        }
        ready.insert(host.to_owned(), (now, Arc::clone(&config)));
        Ok(config)
    }

    fn make(&self, host: &str) -> io::Result<ServerConfig> {
        let leaf = self.ca.leaf(host).map_err(io::Error::other)?;
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_single_cert(leaf.chain, leaf.key)
            .map_err(io::Error::other)?;
        config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
        Ok(config)
    }
}
