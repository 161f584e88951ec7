//! Rate-limited network links.

use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use super::netns::Netns;

/// The link's name inside a host.
pub(super) const HOST_SIDE: &str = "eth0";
/// The name of a further switch's link to the first switch.
pub(super) const TRUNK: &str = "trunk";
pub(super) const BRIDGE: &str = "br0";

/// How fast a link is, the same both ways.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// As fast as the kernel copies.
    Unshaped,
    /// Megabits per second, Ethernet headers included, as on a real port.
    Mbit(u32),
    /// Like `Mbit`, with a queue that holds this much time at that rate.
    Queued(u32, Duration),
    /// Like `Mbit` for hosts whose clocks run so many times more slowly. Bursts and queues keep their bytes.
    Slowed(u32, u32),
}

/// The shaper's burst size, as time at the link's rate.
///
/// A timer refills the token bucket. On a busy machine it fires some milliseconds late, and tokens that overflow the
/// bucket are lost. One curl then reaches 80 to 90 % of the rate with a 1 ms burst, and 95 % with 4 ms.
const BURST_MS: u64 = 4;

/// Makes a shaper with an empty bucket wait until it is full, so that it needs one timer per burst instead of one per
/// packet. With sixteen 100 Mbit hosts, per-packet timers take a fifth of two processors. Labs also work without this
/// setting, only slower. It applies to the whole machine and is not reset.
const HYSTERESIS: &str = "/sys/module/sch_htb/parameters/htb_hysteresis";

/// The usual length of a link's queue. Switch ports and home routers hold 20 to 50 ms. A much shorter queue starves TCP; a
/// much longer one hides a sender that does not pace.
const QUEUE_MS: u64 = 30;

/// The limits of the GSO segment size, which is otherwise 1 ms at the link's rate. The kernel's 64 KiB would take 5 ms
/// at 100 Mbit, and six segments would fill the queue, which does not happen on real links.
const SEGMENT_BYTES: RangeInclusive<u64> = 16 * 1024..=64 * 1024;

impl Shape {
    /// The rate and the queue's milliseconds, if the link is shaped.
    fn limits(self) -> Option<(u32, u64)> {
        match self {
            Self::Unshaped => None,
            Self::Mbit(mbit) | Self::Slowed(mbit, _) => Some((mbit, QUEUE_MS)),
            Self::Queued(mbit, queue) => Some((mbit, queue.as_millis().try_into().unwrap())),
        }
    }

    /// Installs a shaper on the egress of `device`.
    fn plug(self, netns: &Netns, device: &str) {
        let Some((mbit, _)) = self.limits() else {
            return;
        };
        let segment = segment_bytes(mbit).to_string();
        netns.ip(&["link", "set", device, "gso_max_size", &segment]);
        let _needs_root = fs::write(HYSTERESIS, "1");
        let root = ["root", "handle", "1:", "htb", "default", "1"];
        netns.tc(&[&["qdisc", "add", "dev", device][..], &root].concat());
        self.apply(netns, device);
    }

    /// Gives the sending side of `device` its rate, and a queue that suits it.
    fn apply(self, netns: &Netns, device: &str) {
        let Some((mbit, queue_ms)) = self.limits() else {
            return;
        };
        let segment = segment_bytes(mbit);
        let burst = bytes_in(BURST_MS, mbit).max(segment);
        let queue = (bytes_in(queue_ms, mbit) + burst).to_string();
        let factor = if let Self::Slowed(_, factor) = self {
            factor
        } else {
            1
        };
        let bits = u64::from(mbit) * 1_000_000 / u64::from(factor);
        let (rate, burst) = (format!("{bits}bit"), burst.to_string());
        let segment = segment.to_string();
        #[rustfmt::skip]
        netns.tc(&[
            "class", "replace", "dev", device, "parent", "1:", "classid", "1:1", "htb",
            "rate", &rate, "burst", &burst, "cburst", &burst, "quantum", &segment,
        ]);
        #[rustfmt::skip]
        netns.tc(&[
            "qdisc", "replace", "dev", device, "parent", "1:1", "bfifo", "limit", &queue,
        ]);
    }
}

/// Returns the bytes that a link of `mbit` carries in `millis` milliseconds.
fn bytes_in(millis: u64, mbit: u32) -> u64 {
    u64::from(mbit) * 125 * millis
}

fn segment_bytes(mbit: u32) -> u64 {
    bytes_in(1, mbit).clamp(*SEGMENT_BYTES.start(), *SEGMENT_BYTES.end())
}

/// A link's traffic counters, as seen from one end.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    /// Bytes that left that end.
    pub sent_bytes: u64,
    /// Bytes that reached it.
    pub received_bytes: u64,
}

impl Counters {
    /// Returns the traffic since `earlier`.
    pub fn since(self, earlier: Self) -> Self {
        Self {
            sent_bytes: self.sent_bytes - earlier.sent_bytes,
            received_bytes: self.received_bytes - earlier.received_bytes,
        }
    }
}

/// Makes the switch.
pub(super) fn make_bridge(switch: &Netns) {
    // Multicast (mDNS) is flooded: without a querier on the net, snooping would only delay it.
    #[rustfmt::skip]
    switch.ip(&[
        "link", "add", BRIDGE, "type", "bridge",
        "forward_delay", "0", "stp_state", "0", "mcast_snooping", "0",
    ]);
    switch.ip(&["link", "set", BRIDGE, "up"]);
    // On a machine with container engines, bridged frames pass through the firewall. A real switch has none.
    for table in ["iptables", "ip6tables", "arptables"] {
        let knob = format!("net/bridge/bridge-nf-call-{table}");
        if Path::new("/proc/sys").join(&knob).exists() {
            switch.set(&knob, "0");
        }
    }
}

/// Connects `host` to the switch's `port` and gives it its addresses.
pub(super) fn plug(
    host: &Netns,
    switch: &Netns,
    port: &str,
    v4: Ipv4Addr,
    v6: Ipv6Addr,
    shape: Shape,
) {
    #[rustfmt::skip]
    host.ip(&[
        "link", "add", HOST_SIDE, "type", "veth", "peer", "name", port, "netns", switch.name(),
    ]);
    host.ip(&["addr", "add", &format!("{v4}/16"), "dev", HOST_SIDE]);
    // Without duplicate detection the address works at once.
    host.ip(&[
        "addr",
        "add",
        &format!("{v6}/64"),
        "dev",
        HOST_SIDE,
        "nodad",
    ]);
    add_shapers(host, switch, port, shape);
    switch.ip(&["link", "set", port, "master", BRIDGE, "up"]);
    host.ip(&["link", "set", HOST_SIDE, "up"]);
}

/// Shapes outgoing traffic at the host's end of a link, and incoming traffic at the switch's.
pub(super) fn add_shapers(host: &Netns, switch: &Netns, port: &str, shape: Shape) {
    shape.plug(host, HOST_SIDE);
    shape.plug(switch, port);
}

/// The first switch's end of the trunk of `zone`.
pub(super) fn trunk_port(zone: usize) -> String {
    format!("{TRUNK}{zone}")
}

/// Connects the switch of `zone` to the first switch. `down` shapes the traffic into that zone.
pub(super) fn join(first: &Netns, other: &Netns, zone: usize, down: Shape, up: Shape) {
    let port = trunk_port(zone);
    #[rustfmt::skip]
    first.ip(&[
        "link", "add", &port, "type", "veth", "peer", "name", TRUNK, "netns", other.name(),
    ]);
    for (switch, device, shape) in [(first, &*port, down), (other, TRUNK, up)] {
        shape.plug(switch, device);
        switch.ip(&["link", "set", device, "master", BRIDGE, "up"]);
    }
}

/// Sets the MTU of the link between `host` and the switch's `port`.
pub(super) fn carry(host: &Netns, switch: &Netns, port: &str, mtu: u16) {
    let mtu = mtu.to_string();
    host.ip(&["link", "set", HOST_SIDE, "mtu", &mtu]);
    switch.ip(&["link", "set", port, "mtu", &mtu]);
}

/// Changes the rate of the shaped link between `host` and the switch's `port`, in both directions.
pub(super) fn reshape(host: &Netns, switch: &Netns, port: &str, shape: Shape) {
    shape.apply(host, HOST_SIDE);
    shape.apply(switch, port);
}

/// Reads the counters of `device`.
pub(super) fn counters(netns: &Netns, device: &str) -> Counters {
    let json = netns.ip(&["-s", "-j", "link", "show", "dev", device]);
    let links: serde_json::Value = serde_json::from_slice(&json).unwrap();
    let count = |way: &str| links[0]["stats64"][way]["bytes"].as_u64().unwrap();
    Counters {
        sent_bytes: count("tx"),
        received_bytes: count("rx"),
    }
}
