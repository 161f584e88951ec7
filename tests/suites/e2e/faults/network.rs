//! Link outages, packet loss and partitions.

use std::thread;
use std::time::Duration;

use dfnode_tests::cluster::PEERS_PORT;
use dfnode_tests::lab::{Host, Shape};

use super::scene::{HOSTS, Scene};
use super::{EXTRA_COPY, Fault, IN_FLIGHT, ONE_COPY};

const OUTAGE: Duration = Duration::from_secs(3);

/// Runs `iptables` and `ip6tables` on a host with the same arguments.
fn filter(host: &Host, arguments: &[&str]) {
    for program in ["iptables", "ip6tables"] {
        let done = host.command(program).arg("-w").args(arguments).status();
        assert!(done.unwrap().success(), "{program} {arguments:?}");
    }
}

/// Drops packets from both addresses of `other`.
fn shut_out(host: &Host, other: &Host) {
    let (v4, v6) = (other.v4().to_string(), other.v6().to_string());
    for (program, address) in [("iptables", v4), ("ip6tables", v6)] {
        let mut command = host.command(program);
        let done = command
            .args(["-w", "-A", "INPUT", "-s", &address, "-j", "DROP"])
            .status();
        assert!(done.unwrap().success());
    }
}

fn lose(host: &Host, share: &str) {
    #[rustfmt::skip]
    filter(host, &[
        "-A", "INPUT", "-i", "eth0", "-m", "statistic", "--mode", "random", "--probability", share, "-j", "DROP",
    ]);
}

/// Partitions the hosts into those before `place` and the rest.
fn part(scene: &Scene<'_>, place: usize) {
    let (one, other) = scene.lab.hosts().split_at(place);
    for (here, there) in one
        .iter()
        .flat_map(|here| other.iter().map(move |there| (here, there)))
    {
        shut_out(here, there);
        shut_out(there, here);
    }
}

fn heal(scene: &Scene<'_>) {
    scene
        .lab
        .hosts()
        .iter()
        .for_each(|host| filter(host, &["-F", "INPUT"]));
}

pub(super) fn faults() -> Vec<Fault> {
    vec![
        Fault::new("cable", "a host's cable is out for three seconds")
            .strikes(|scene| {
                scene.host(4).set_link_up(false);
                thread::sleep(OUTAGE);
                scene.host(4).set_link_up(true);
            })
            .copies(ONE_COPY + IN_FLIGHT)
            .late(8),
        Fault::new(
            "partition",
            "three hosts and three do not reach each other for four seconds",
        )
        .strikes(|scene| {
            part(scene, HOSTS / 2);
            thread::sleep(Duration::from_secs(4));
            heal(scene);
        })
        .copies(EXTRA_COPY)
        .late(10)
        .small(),
        Fault::new(
            "partition-stays",
            "three hosts and three do not reach each other any more",
        )
        .strikes(|scene| part(scene, HOSTS / 2))
        .copies(EXTRA_COPY)
        .late(12),
        Fault::new("alone", "a host reaches the source and no other host")
            .strikes(|scene| part(scene, 1))
            .copies(EXTRA_COPY)
            .late(12),
        Fault::new("loss-5", "every host loses 5 % of what it is sent")
            .strikes(|scene| scene.lab.hosts().iter().for_each(|host| lose(host, "0.05")))
            .copies(1.2)
            .late(15),
        Fault::new("loss-30", "one host loses 30 % of what it is sent")
            .strikes(|scene| lose(scene.host(4), "0.3"))
            .copies(ONE_COPY + IN_FLIGHT)
            .late(30),
        Fault::new(
            "one-way",
            "a host hears the others and is not heard for three seconds",
        )
        .strikes(|scene| {
            for program in ["iptables", "ip6tables"] {
                let mut command = scene.host(4).command(program);
                let rule = ["-w", "-A", "OUTPUT", "-p", "udp", "-j", "DROP"];
                assert!(command.args(rule).status().unwrap().success());
            }
            thread::sleep(OUTAGE);
            filter(scene.host(4), &["-F", "OUTPUT"]);
        })
        .copies(ONE_COPY + 2.0 * IN_FLIGHT)
        .late(10),
        Fault::new("no-udp", "a firewall drops all UDP of a host from then on")
            .strikes(|scene| filter(scene.host(4), &["-A", "INPUT", "-p", "udp", "-j", "DROP"]))
            .copies(EXTRA_COPY)
            .late(15),
        Fault::new(
            "no-tcp",
            "a firewall drops what a host is sent by TCP on the peers' port",
        )
        .strikes(|scene| {
            let rule = [
                "-A", "INPUT", "-j", "DROP", "-p", "tcp", "--dport", PEERS_PORT,
            ];
            filter(scene.host(4), &rule);
        })
        .copies(ONE_COPY + IN_FLIGHT)
        .late(8),
        Fault::new("slow", "a host's link falls to a tenth of its rate")
            .strikes(|scene| scene.lab.reshape(4, Shape::Mbit(5)))
            .late(40),
        Fault::new(
            "mtu-1280",
            "a host's link carries no more than 1,280 bytes a packet",
        )
        .strikes(|scene| scene.host(4).set_mtu(1280))
        .copies(ONE_COPY + IN_FLIGHT)
        .late(8)
        .small(),
        Fault::new(
            "source-cable",
            "the source's cable is out for three seconds",
        )
        .strikes(unplug_source_keeping_addresses)
        .copies(ONE_COPY + IN_FLIGHT)
        .late(12),
        Fault::new(
            "source-address",
            "the source comes back after three seconds without its IPv6 address",
        )
        .strikes(unplug_source)
        .copies(ONE_COPY + IN_FLIGHT)
        // The connections are dead without a word. A reader asks again after 15 s of silence.
        .late(17),
    ]
}

fn unplug_source_keeping_addresses(scene: &mut Scene<'_>) {
    let keep = "echo 1 >/proc/sys/net/ipv6/conf/all/keep_addr_on_down";
    scene.lab.source().configure(keep);
    unplug_source(scene);
}

/// By default, the kernel drops a link's IPv6 addresses when it goes down.
fn unplug_source(scene: &mut Scene<'_>) {
    scene.lab.source().set_link_up(false);
    thread::sleep(OUTAGE);
    scene.lab.source().set_link_up(true);
}
