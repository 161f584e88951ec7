//! Random loss of incoming packets.

use std::process::Command;

use dfnode_tests::lab::{Host, Lab};

/// Disables segmentation offload, so that single packets are lost instead of 16 KiB batches. This costs CPU time, so it
/// also applies to the baseline measurement with curl.
pub(super) fn disable_gso(lab: &Lab) {
    for host in lab.hosts().iter().chain([lab.source()]) {
        let mut ip = host.command("ip");
        run(ip.args(["link", "set", "eth0", "gso_max_segs", "1"]));
    }
}

/// Starts dropping `percent` of each host's incoming packets, independently. The source loses none.
pub(super) fn begin(lab: &Lab, percent: f64) {
    let share = (percent / 100.0).to_string();
    for host in lab.hosts() {
        lose(host, &share);
    }
}

fn lose(host: &Host, share: &str) {
    for program in ["iptables", "ip6tables"] {
        let mut filter = host.command(program);
        #[rustfmt::skip]
        run(filter.args([
            "-w", "-A", "INPUT", "-i", "eth0",
            "-m", "statistic", "--mode", "random", "--probability", share, "-j", "DROP",
        ]));
    }
}

fn run(command: &mut Command) {
    let status = command.status().unwrap();
    assert!(status.success(), "{command:?}: {status}");
}
