//! Delay on a lab's links.
//!
//! Not every kernel has `netem`, so the switch redirects the frames that a host sends to a tap device, and `delay.py`
//! hands them back later. It is in Python because setting up a tap device would need `unsafe`.

use std::time::Duration;

use super::link::{BRIDGE, HOST_SIDE};
use super::{Host, Job, Lab, Process};
use crate::wait::wait_until;

const RELAY: &str = include_str!("delay.py");

impl Lab {
    /// Delays all that `senders` send, after their uplinks and before the receivers' downlinks. Their frames are lost
    /// once the returned relay is dropped. Needs python3 and a single zone, and works once for each lab.
    #[must_use]
    pub fn delay<'lab>(
        &'lab self,
        senders: impl IntoIterator<Item = &'lab Host>,
        by: Duration,
    ) -> Process {
        let [switch] = &self.switches[..] else {
            panic!("delay needs a single zone")
        };
        let configure = |script: &str| {
            let mut shell = switch.command("sh");
            shell.args(["-ec", script]);
            Job::new(shell).run().expect_success(script);
        };
        let mut python = switch.command("python3");
        python.args(["-c", RELAY, "delay", &by.as_secs_f64().to_string()]);
        let mut relay = Process::start(&mut python, &self.dir().join("delay.log"));
        wait_until("the relay's start", || {
            assert!(relay.is_running(), "{}", relay.log());
            relay.log().starts_with("ready")
        });
        // The bridge sends nothing to the relay, and must not learn that the senders are behind it.
        configure(&format!(
            "ip link set delay mtu 65000 txqueuelen 10000 master {BRIDGE}
            ip link set delay type bridge_slave learning off flood off mcast_flood off bcast_flood off
            ip link set delay up"
        ));
        for host in senders {
            let link = host.netns.ip(&["-j", "link", "show", "dev", HOST_SIDE]);
            let link: serde_json::Value = serde_json::from_slice(&link).unwrap();
            let (address, port) = (link[0]["address"].as_str().unwrap(), &host.port);
            configure(&format!(
                "bridge fdb replace {address} dev {port} master static
                tc qdisc add dev {port} ingress
                tc filter add dev {port} ingress protocol all u32 match u32 0 0 action mirred egress redirect dev delay"
            ));
        }
        relay
    }
}
