//! Checks the kernel's limits against the size of the cluster.

use dfnode_cluster::warning_findings::platform;
use dfnode_node::checkup::{Checkup, KernelLimits, NeighbourTable};
use indicatif::BinaryBytes;

use super::node::restart;
use super::report::{Check, count};

const TOPIC: &str = "kernel";
/// The room that one packet takes in a socket's buffer. In a rollout all members send one to a coordinator at once.
const PACKET_BYTES: usize = 2048;
/// The size of a neighbour table that the packages set.
const ADVISED_NEIGHBOURS: usize = 16_384;

/// A warning for each limit that is too low, or one line if none is.
pub(super) fn check(checkup: &Checkup) -> Vec<Check> {
    let Some(limits) = &checkup.kernel else {
        return Vec::new();
    };
    let members = checkup.members;
    let tables = limits.neighbour_tables.iter().filter_map(neighbours);
    let faults = udp_buffer(limits, members).into_iter();
    let faults = faults.chain(tables).chain(open_files(limits, members));
    let mut lines: Vec<_> = faults.map(|line| line.mild_if(true)).collect();
    if lines.is_empty() {
        let which = if limits.neighbour_tables.is_empty() {
            "UDP buffers and open files"
        } else {
            "UDP buffers, neighbour tables and open files"
        };
        let hosts = count(members + 1, "host");
        let what = format!("its limits on {which} are high enough for {hosts}");
        lines.push(Check::ok(TOPIC, what));
    }
    lines
}

fn udp_buffer(limits: &KernelLimits, members: usize) -> Option<Check> {
    let (granted, wanted) = (
        limits.udp_buffer_bytes,
        KernelLimits::WANTED_UDP_BUFFER_BYTES,
    );
    (granted < wanted.min(members * PACKET_BYTES)).then(|| {
        let what = format!(
            "the node's UDP buffer has only {}, so packets are lost when {members} members send at once",
            BinaryBytes(granted as u64)
        );
        let step = set(&format!("net.core.rmem_max={wanted} and net.core.wmem_max={wanted}"));
        Check::fail(TOPIC, what, format!("{step}, and then {}", restart()))
    })
}

/// The host's containers and other neighbours need entries too, so a quarter must stay free.
fn neighbours(table: &NeighbourTable) -> Option<Check> {
    let NeighbourTable {
        family,
        capacity,
        members,
    } = table;
    (*members > capacity / 4 * 3).then(|| {
        let what = format!(
            "the neighbour table has {capacity} entries, and {members} members are in this host's subnet; \
            while it is full, no program here can reach a further host"
        );
        let (name, size) = (
            format!("net.{family}.neigh.default.gc_thresh"),
            ADVISED_NEIGHBOURS.max(2 * members),
        );
        let step = set(&format!("{name}2={} and {name}3={size}", size / 2));
        Check::fail(TOPIC, what, step)
    })
}

/// A host may have a lane to and from each member.
fn open_files(limits: &KernelLimits, members: usize) -> Option<Check> {
    let is_short = 2 * members > limits.lanes || limits.lanes_refused > 0;
    (is_short && limits.lanes < KernelLimits::MAX_LANES).then(|| {
        let what = format!(
            "the node's limit on open files allows only {} TCP connections with {}; \
            further pieces travel over UDP, which takes more processor time",
            limits.lanes,
            count(members, "member"),
        );
        let step = platform().choose(
            "raise the hard limit to 65536 or more, with `LimitNOFILE` in the unit, `ulimit -Hn` or docker's `--ulimit nofile`",
            "raise `LimitNOFILE` of this host's container runtime to 65536 or more",
        );
        Check::fail(TOPIC, what, format!("{step}, and then {}", restart()))
    })
}

fn set(sysctls: &str) -> String {
    let place = platform().choose(
        "in /etc/sysctl.d and with `sysctl -w`",
        "on the Kubernetes nodes, in their image or their pool's settings",
    );
    format!("set the sysctls {sysctls} {place}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The page for a host with Linux's defaults, of whose `members` some are `near`.
    fn page(members: usize, near: usize, change: fn(&mut KernelLimits)) -> String {
        let mut limits = KernelLimits {
            udp_buffer_bytes: 212_992,
            lanes: 1024,
            lanes_refused: 0,
            neighbour_tables: vec![NeighbourTable {
                family: "ipv4".to_owned(),
                capacity: 1024,
                members: near,
            }],
        };
        change(&mut limits);
        let mut checkup = Checkup::default();
        (checkup.members, checkup.kernel) = (members, Some(limits));
        let checks = check(&checkup);
        assert!(!checks.iter().any(Check::is_failure));
        serde_json::to_string(&checks).unwrap()
    }

    #[test]
    fn each_limit_is_named_once_it_matters() {
        let packaged = |it: &mut KernelLimits| {
            it.udp_buffer_bytes = KernelLimits::WANTED_UDP_BUFFER_BYTES;
            it.lanes = KernelLimits::MAX_LANES;
            it.neighbour_tables[0].capacity = ADVISED_NEIGHBOURS;
        };
        let words = [
            "high enough",
            "rmem_max=4194304",
            "LimitNOFILE",
            "net.ipv4.neigh.default.gc_thresh3=16384",
        ];
        for (page, expected) in [
            (page(100, 100, |_| {}), [true, false, false, false]),
            (page(200, 200, |_| {}), [false, true, false, false]),
            (page(1000, 40, |_| {}), [false, true, true, false]),
            (page(1000, 1000, |_| {}), [false, true, true, true]),
            (
                page(9, 9, |it| it.lanes_refused = 1),
                [false, false, true, false],
            ),
            (page(10_000, 10_000, packaged), [true, false, false, false]),
        ] {
            assert_eq!(words.map(|it| page.contains(it)), expected, "{page}");
        }
    }
}
