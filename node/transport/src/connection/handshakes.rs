//! Limits concurrent handshakes.
//!
//! A connection may buffer 64 KiB before it is accepted, all together 4 MiB, and then 16 KiB until it is admitted
//! (`endpoint.rs`).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

/// The limit on connections that are not yet admitted.
pub(crate) const MAX_PENDING: usize = 256;
/// The limit per IPv4 address or IPv6 /64, since a single host can use a whole /64.
const MAX_PENDING_PER_SOURCE: usize = 64;
/// From this many pending connections on, a dialler must first validate its address.
pub(crate) const PROOF_OF_ADDRESS_ABOVE: usize = 32;

/// Counts the connections between their first packet and their admission or end.
#[derive(Debug, Default)]
pub(crate) struct HandshakeLimiter {
    pending: Mutex<BTreeMap<IpAddr, usize>>,
}

/// The decision on a new connection.
#[derive(Debug)]
pub(crate) enum Decision {
    /// Proceed, and hold the permit until the connection is admitted or freed.
    Accept(HandshakePermit),
    /// Require address validation with a QUIC Retry.
    ValidateAddress,
    /// Refuse the connection because a limit is reached.
    Full,
}

/// A permit for one pending connection, released on drop.
#[derive(Debug)]
pub(crate) struct HandshakePermit {
    handshakes: Arc<HandshakeLimiter>,
    source: IpAddr,
}

impl HandshakeLimiter {
    pub(crate) fn try_accept(self: &Arc<Self>, from: IpAddr, address_proven: bool) -> Decision {
        let source = source_of(from);
        let mut pending = self.lock();
        let total: usize = pending.values().sum();
        let same = pending.get(&source).copied().unwrap_or_default();
        if total >= MAX_PENDING || same >= MAX_PENDING_PER_SOURCE {
            return Decision::Full;
        }
        if total >= PROOF_OF_ADDRESS_ABOVE && !address_proven {
            return Decision::ValidateAddress;
        }
        *pending.entry(source).or_default() += 1;
        Decision::Accept(HandshakePermit {
            handshakes: Arc::clone(self),
            source,
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<IpAddr, usize>> {
        self.pending.lock()
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        let mut pending = self.handshakes.lock();
        if let Some(count) = pending.get_mut(&self.source) {
            *count -= 1;
            if *count == 0 {
                pending.remove(&self.source);
            }
        }
    }
}

fn source_of(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V4(ip) => ip.into(),
        IpAddr::V6(ip) => {
            let mut segments = ip.segments();
            segments[4..].fill(0);
            segments.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn one_address_cannot_take_all_permits() {
        let handshakes = Arc::new(HandshakeLimiter::default());
        let mut tickets: Vec<_> = (0..MAX_PENDING_PER_SOURCE)
            .map(|_| handshakes.try_accept(ip("2001:db8::1"), true))
            .collect();
        let neighbour = handshakes.try_accept(ip("2001:db8::ffff:1"), true);
        assert!(matches!(neighbour, Decision::Full));
        assert!(matches!(
            handshakes.try_accept(ip("10.0.0.1"), true),
            Decision::Accept(_)
        ));
        tickets.pop();
        let again = handshakes.try_accept(ip("2001:db8::2"), true);
        assert!(matches!(again, Decision::Accept(_)));
    }

    #[test]
    fn pending_handshakes_are_bounded_under_load() {
        let handshakes = Arc::new(HandshakeLimiter::default());
        let mut tickets = Vec::new();
        for number in 0..1000_u32 {
            let from = IpAddr::from(number.to_be_bytes());
            match handshakes.try_accept(from, false) {
                Decision::ValidateAddress => tickets.push(handshakes.try_accept(from, true)),
                entered @ (Decision::Accept(_) | Decision::Full) => tickets.push(entered),
            }
        }
        let entered = tickets
            .iter()
            .filter(|try_accept| matches!(try_accept, Decision::Accept(_)));
        assert_eq!(entered.count(), MAX_PENDING);
        drop(tickets);
        assert!(handshakes.lock().is_empty());
    }
}
