//! Delay on a lab's links.
//!
//! Not every kernel has `netem`, so the first switch redirects the frames that a host sends to a tap device, and
//! `delay.py` hands them back later. It is in Python because setting up a tap device would need `unsafe`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::link::{BRIDGE, HOST_SIDE, trunk_port};
use super::netns::Netns;
use super::{Host, Job, Lab, Process};
use crate::wait::wait_until;

const RELAY: &str = include_str!("delay.py");

impl Lab {
    /// Delays all that `senders` send, after their uplinks and before the receivers' downlinks. Their frames are lost
    /// once the returned relay is dropped. Needs python3, and works once for each lab.
    ///
    /// A sender outside the first zone is delayed only beyond its trunk, and all hosts of its zone must be senders.
    #[must_use]
    pub fn delay<'lab>(
        &'lab self,
        senders: impl IntoIterator<Item = &'lab Host>,
        by: Duration,
    ) -> Process {
        let switch = &self.switches[0];
        let mut python = switch.command("python3");
        python.args(["-c", RELAY, "delay", &by.as_secs_f64().to_string()]);
        let mut relay = Process::start(&mut python, &self.dir().join("delay.log"));
        wait_until("the relay's start", || {
            assert!(relay.is_running(), "{}", relay.log());
            relay.log().starts_with("ready")
        });
        // The bridge sends nothing to the relay, and must not learn that the senders are behind it.
        let script = format!(
            "ip link set delay mtu 65000 txqueuelen 10000 master {BRIDGE}
            ip link set delay type bridge_slave learning off flood off mcast_flood off bcast_flood off
            ip link set delay up"
        );
        configure(switch, &script);
        let mut ports = BTreeSet::new();
        for host in senders {
            let mut port = host.port.clone();
            if host.zone > 0 {
                // A delayed broadcast also returns through the trunk that it came from.
                fix_port(&self.switches[host.zone], host, &port);
                port = trunk_port(host.zone);
            }
            fix_port(switch, host, &port);
            ports.insert(port);
        }
        for port in ports {
            let script = format!(
                "tc qdisc add dev {port} ingress
                tc filter add dev {port} ingress protocol all u32 match u32 0 0 action mirred egress redirect dev delay"
            );
            configure(switch, &script);
        }
        relay
    }
}

/// Makes `switch` send the frames for `host` to `port`, wherever it sees that host's own frames.
fn fix_port(switch: &Netns, host: &Host, port: &str) {
    let link = host.netns.ip(&["-j", "link", "show", "dev", HOST_SIDE]);
    let link: serde_json::Value = serde_json::from_slice(&link).unwrap();
    let address = link[0]["address"].as_str().unwrap();
    let script = format!("bridge fdb replace {address} dev {port} master static sticky");
    configure(switch, &script);
}

fn configure(switch: &Netns, script: &str) {
    let mut shell = switch.command("sh");
    shell.args(["-ec", script]);
    Job::new(shell).run().expect_success(script);
}
