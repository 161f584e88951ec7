//! The upstreams that untrusted clients, such as pods, may reach through this host.
//!
//! A [`Dialer`](super::Dialer) with an allowlist checks every connection that it opens, so redirects need no check of
//! their own.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tracing::warn;

use super::dial::DialError;
use super::host_pattern::HostPattern;
use super::origin::Authority;

/// Maximum number of refused hosts that are logged. Further ones are only counted.
const MAX_LOGGED: usize = 256;

/// Allows the hosts that match a pattern, unless they have a loopback or link-local address.
#[derive(Debug)]
pub struct Allowlist {
    patterns: Vec<HostPattern>,
    /// Who is confined, and the flag that names the patterns.
    clients: (&'static str, &'static str),
    refusals: AtomicU64,
    logged: Mutex<BTreeSet<Authority>>,
}

/// Why an allowlist refuses a host.
#[derive(Debug, thiserror::Error)]
pub(super) enum Forbidden {
    #[error(
        "dfnode refused to connect, because {0} may reach only the hosts that the node's {1} names"
    )]
    Unnamed(&'static str, &'static str),
    #[error("{0} may not reach loopback or link-local addresses")]
    Local(&'static str),
}

impl Allowlist {
    /// Allows the hosts that match one of `patterns`.
    pub fn new(patterns: Vec<HostPattern>) -> Self {
        Self {
            patterns,
            clients: ("pods", "--pod-upstream"),
            refusals: AtomicU64::new(0),
            logged: Mutex::default(),
        }
    }

    /// Like [`Self::new`], for the clients of the HTTP API.
    #[doc(hidden)]
    pub fn for_api(patterns: Vec<HostPattern>) -> Self {
        Self {
            clients: ("clients of the API", "--api-upstream"),
            ..Self::new(patterns)
        }
    }

    /// Like [`Self::new`], for pods' volumes.
    #[doc(hidden)]
    pub fn for_volumes(patterns: Vec<HostPattern>) -> Self {
        Self {
            clients: (
                "volumes",
                "`csi --upstream` (in the chart, volumes.upstreams)",
            ),
            ..Self::new(patterns)
        }
    }

    /// How many times a host was refused.
    pub fn refusals(&self) -> u64 {
        self.refusals.load(Ordering::Relaxed)
    }

    /// Checks a host, and those of its addresses that are known.
    ///
    /// # Errors
    /// If the host is not allowed. The refusal is counted and logged.
    pub fn check(
        &self,
        host: &Authority,
        addresses: impl IntoIterator<Item = IpAddr>,
    ) -> Result<(), DialError> {
        let mut addresses = addresses.into_iter().chain(host.host().parse().ok());
        let why = if addresses.any(is_local) {
            Forbidden::Local(self.clients.0)
        } else if self.patterns.iter().any(|pattern| pattern.matches(host)) {
            return Ok(());
        } else {
            Forbidden::Unnamed(self.clients.0, self.clients.1)
        };
        self.refusals.fetch_add(1, Ordering::Relaxed);
        let mut logged = self.logged.lock();
        if logged.len() < MAX_LOGGED && logged.insert(host.clone()) {
            warn!(%host, "refused a connection: {why}");
        }
        let why = io::Error::new(io::ErrorKind::PermissionDenied, why);
        Err(DialError::Refused(host.to_string(), why))
    }
}

impl PartialEq for Allowlist {
    fn eq(&self, other: &Self) -> bool {
        self.patterns == other.patterns && self.clients == other.clients
    }
}

impl Eq for Allowlist {}

/// Linux takes the unspecified address for loopback.
fn is_local(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_unspecified() || ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unspecified() || ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_local_address_forbids_a_named_host() {
        let list = Allowlist::new(vec![".example".parse().unwrap()]);
        let check = |host, addresses: &[&str]| {
            let host = Authority::parse(host, Some(443)).unwrap();
            list.check(&host, addresses.iter().map(|ip| ip.parse().unwrap()))
        };
        assert!(check("a.example", &["10.0.0.1", "2001:db8::1"]).is_ok());
        assert!(check("a.invalid", &["10.0.0.1"]).unwrap_err().is_final());
        let local = [
            "127.0.1.1",
            "0.0.0.0",
            "169.254.7.7",
            "::1",
            "::",
            "fe80::1",
            "::ffff:127.0.0.1",
        ];
        for ip in local {
            let refused = check("a.example", &["10.0.0.1", ip]);
            assert!(refused.unwrap_err().is_forbidden(), "{ip}");
        }
        assert_eq!(list.refusals(), 8);
    }
}
