//! A member of the cluster.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::{Labels, PeerId};

/// Maximum number of addresses that a member advertises.
pub const MAX_ADDRS: usize = 4;

/// A member's identity, addresses, generation and labels.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The member's identity.
    pub peer: PeerId,
    /// Where its UDP port (QUIC and gossip) is reached, best first; 1 to [`MAX_ADDRS`].
    #[serde(deserialize_with = "at_most_max_addrs")]
    pub addrs: Vec<SocketAddr>,
    /// The version of this record. Of two records the higher one wins.
    ///
    /// A node starts with max(unix ms, stored + 1) and adds one when its addresses change or when it is wrongly
    /// declared down.
    pub generation: u64,
    /// The member's advertised metadata.
    pub labels: Labels,
}

/// A live record with this node's id that is not its current one. It comes from an earlier start, or from another
/// running node with the same key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rival {
    /// The record.
    pub member: Member,
    /// Whether its generation was at least this node's, so that this node must move past it.
    pub is_ahead: bool,
}

impl Member {
    /// Returns the same record with the next generation.
    #[must_use]
    pub fn renewed(&self) -> Self {
        Self {
            generation: self.generation.saturating_add(1),
            ..self.clone()
        }
    }

    /// Whether the member has one to [`MAX_ADDRS`] addresses, all unicast and with a non-zero port.
    pub fn is_reachable(&self) -> bool {
        (1..=MAX_ADDRS).contains(&self.addrs.len()) && self.addrs.iter().all(is_unicast)
    }
}

/// Returns the first [`MAX_ADDRS`] unicast addresses, without link-local scope ids, which only this host understands.
pub(crate) fn advertised(addrs: &[SocketAddr]) -> Vec<SocketAddr> {
    let usable = addrs.iter().filter(|addr| is_unicast(addr));
    usable
        .map(|addr| SocketAddr::new(addr.ip(), addr.port()))
        .take(MAX_ADDRS)
        .collect()
}

/// Deserializes addresses without allocating for more than [`MAX_ADDRS`].
fn at_most_max_addrs<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<SocketAddr>, D::Error> {
    struct Addrs;
    impl<'de> Visitor<'de> for Addrs {
        type Value = Vec<SocketAddr>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "at most {MAX_ADDRS} addresses")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
            let mut addrs = Vec::with_capacity(seq.size_hint().unwrap_or(0).min(MAX_ADDRS));
            while let Some(addr) = seq.next_element()? {
                if addrs.len() == MAX_ADDRS {
                    return Err(A::Error::invalid_length(MAX_ADDRS + 1, &self));
                }
                addrs.push(addr);
            }
            Ok(addrs)
        }
    }
    from.deserialize_seq(Addrs)
}

fn is_unicast(addr: &SocketAddr) -> bool {
    let ip_is_one_host = match addr.ip() {
        IpAddr::V4(ip) => !ip.is_unspecified() && !ip.is_multicast() && !ip.is_broadcast(),
        IpAddr::V6(ip) => !ip.is_unspecified() && !ip.is_multicast(),
    };
    ip_is_one_host && addr.port() != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(addrs: &[&str]) -> Member {
        Member {
            peer: PeerId::from_bytes([1; 32]),
            addrs: addrs.iter().map(|addr| addr.parse().unwrap()).collect(),
            generation: 7,
            labels: Labels::default(),
        }
    }

    #[test]
    fn only_addresses_of_one_host_are_reachable() {
        assert!(member(&["10.0.0.1:65000", "[fd00::1]:65000"]).is_reachable());
        assert!(!member(&[]).is_reachable());
        assert!(!member(&["10.0.0.1:1"; MAX_ADDRS + 1]).is_reachable());
        for addr in [
            "0.0.0.0:1",
            "224.0.0.1:1",
            "255.255.255.255:1",
            "10.0.0.1:0",
            "[::]:1",
            "[ff02::1]:1",
        ] {
            assert!(!member(&[addr]).is_reachable(), "{addr}");
        }
    }

    #[test]
    fn only_usable_addresses_are_advertised() {
        let addrs = [
            "[fe80::1%3]:9",
            "0.0.0.0:9",
            "10.0.0.1:1",
            "10.0.0.2:1",
            "10.0.0.3:1",
            "10.0.0.4:1",
        ];
        let addrs = addrs.map(|addr| addr.parse().unwrap());
        let expected = ["[fe80::1]:9", "10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"];
        assert_eq!(advertised(&addrs), member(&expected).addrs);
    }

    #[test]
    fn renewal_only_increments_the_generation() {
        let old = member(&["10.0.0.1:1"]);
        let new = old.renewed();
        assert_eq!((new.peer, new.generation), (old.peer, 8));
        assert_eq!(new.addrs, old.addrs);
    }
}
