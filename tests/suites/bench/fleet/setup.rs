//! Prepares a lab's hosts and daemons for slowed clocks and links.

use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use dfnode_tests::cluster::{Cluster, Options};
use dfnode_tests::lab::{Host, Lab};

use super::clock::Clock;
use super::work::SMALL_FOLDER;

/// Linux's shortest retransmission timeout.
const MIN_RTO_MS: u32 = 200;
const JOIN_TIMEOUT: Duration = Duration::from_mins(5);
/// The time allowed for the gossip about the joins to end.
pub(crate) const SETTLE: Duration = Duration::from_secs(10);

/// Turns IPv6 off, and gives every host permanent ARP entries for all others.
///
/// The namespaces share one neighbour table, whose usual limit suits about 30 hosts, and permanent entries do not
/// count towards it. ARP would also give up before its request had passed a slowed queue.
pub(crate) fn fix_neighbours(lab: &Lab) {
    let all = || lab.hosts().iter().chain([lab.source()]);
    let mac = |host: &Host| {
        let [.., high, low] = host.v4().octets();
        format!("02:00:00:00:{high:02x}:{low:02x}")
    };
    let (batch, mut entries) = (lab.dir().join("neighbours"), String::new());
    for host in all() {
        let (ip, mac) = (host.v4(), mac(host));
        writeln!(entries, "neigh replace {ip} lladdr {mac} dev eth0").unwrap();
    }
    fs::write(&batch, entries).unwrap();
    for host in all() {
        host.configure(&format!(
            "echo 1 > /proc/sys/net/ipv6/conf/eth0/disable_ipv6
             ip link set eth0 address {}
             ip -batch {}",
            mac(host),
            batch.display()
        ));
    }
}

/// Starts one daemon after the other, because they would starve if all started at once.
pub(crate) fn form_cluster<'lab>(lab: &'lab Lab, clock: &Clock) -> Cluster<'lab> {
    let options = Options {
        run: vec!["--proxy-rule".to_owned(), format!("/{SMALL_FOLDER}")],
        ..Options::default()
    };
    let mut cluster = Cluster::prepare(lab, &options);
    for index in 0..lab.hosts().len() {
        let node = cluster.node_mut(index);
        node.set_program(clock.program());
        node.start_and_wait();
        let is_slowed = clock.is_read_by(node.process());
        assert!(is_slowed, "dfnode must be linked dynamically with glibc");
    }
    cluster.wait_for_members(lab.hosts().len(), JOIN_TIMEOUT);
    cluster
}

/// Multiplies TCP's shortest retransmission timeout by `factor`, because the kernel's clock is not slowed.
pub(crate) fn lengthen_tcp_timeouts(lab: &Lab, factor: u32) {
    let timeout = MIN_RTO_MS * factor;
    for host in lab.hosts().iter().chain([lab.source()]) {
        host.configure(&format!(
            "ip route change $(ip route show dev eth0) dev eth0 rto_min {timeout}ms"
        ));
    }
}
