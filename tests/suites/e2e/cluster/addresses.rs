//! Nodes behind NAT, and on networks without IPv4.

use dfnode_tests::checks::{expect_copies, expect_right, output};
use dfnode_tests::cluster::{NO_WARNINGS, Node, Options, started};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Lab, Process, Shape, run_all, share_turn};
use dfnode_tests::servers::origin::Origin;

const JOIN: [&str; 3] = ["--open", "--join", "peer-a"];

#[test]
fn containers_on_default_bridges_share_one_copy() {
    let Some(_turn) = share_turn(&["nginx", "iptables"]) else {
        return;
    };
    let lab = Lab::new(5, Shape::Mbit(100), Shape::Mbit(100));
    let origin = Origin::start(lab.source());
    let content = noise(350, 1_000_000);
    origin.publish("file", &content);
    let hosts = lab.hosts();
    // The NAT of one host also changes the source port.
    hosts[4].configure("iptables -w -t nat -A POSTROUTING -o eth0 -j MASQUERADE --random");
    let containers: Vec<_> = hosts
        .iter()
        .map(|host| lab.add_container(host, &["udp", "tcp"]))
        .collect();
    let mut nodes = vec![started(&containers[0], &["--open"])];
    nodes.extend(containers[1..].iter().map(|host| started(host, &JOIN)));
    for (node, own) in nodes.iter().zip(hosts) {
        for other in hosts.iter().filter(|host| host.name() != own.name()) {
            node.wait_until_shown("peers", &format!("{}:65000", other.v4()));
        }
    }
    let get = |node: &Node<'_>| node.get(&origin.url("file"), &output(node));
    get(&nodes[1]).run().expect_success("the first download");
    let gets = nodes.iter().map(get);
    for (node, done) in nodes.iter().zip(run_all(gets.collect())) {
        expect_right(node, &done, &sha256(&content));
        node.wait_until_shown("status", NO_WARNINGS);
    }
    expect_copies(origin.copies("file"), content.len(), 1.01);
}

#[test]
fn unreachable_containers_say_what_to_set() {
    let Some(_turn) = share_turn(&["iptables"]) else {
        return;
    };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let hosts = lab.hosts();
    // `docker run -p 65000:65000` publishes TCP only.
    let without_udp = lab.add_container(&hosts[1], &["tcp"]);
    let published = lab.add_container(&hosts[2], &["udp", "tcp"]);
    let seed = started(&hosts[0], &["--open"]);
    let closed = started(&without_udp, &JOIN);
    let mistaken = started(
        &published,
        &[&JOIN[..], &["--advertise", "10.99.9.9"]].concat(),
    );
    closed.wait_until_shown("status", "-p 65000:65000/udp");
    let advice = format!("--advertise {}:PORT", hosts[1].v4());
    assert!(closed.log().contains(&advice), "{}", closed.log());
    mistaken.wait_until_shown("status", &format!("--advertise {}:65000", hosts[2].v4()));
    assert_eq!(
        mistaken.status().unwrap()["advertised"][0],
        "10.99.9.9:65000"
    );
    seed.wait_until_shown("status", NO_WARNINGS);
}

#[test]
fn an_address_of_two_members_is_reported() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let address = lab.hosts()[0].v4().to_string();
    let args = ["--open", "--join", &address, "--advertise", &address];
    let nodes: Vec<_> = lab
        .hosts()
        .iter()
        .map(|host| started(host, &args))
        .collect();
    nodes[0].wait_until_shown("status", &format!("also advertises {address}"));
}

#[test]
fn mdns_finds_members_with_ipv6_alone() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    // The first host keeps both families. The others have a bridge, which the kernel prefers for multicast.
    for host in &lab.hosts()[1..] {
        host.configure(
            "ip -4 addr flush dev eth0
            ip link add docker0 up type veth peer name veth0; ip link set veth0 up
            ip addr add 172.17.0.1/16 dev docker0
            ip -6 route add multicast ff00::/8 dev docker0 table local metric 1",
        );
    }
    let mut running = Vec::new();
    for host in lab.hosts() {
        let node = Node::new(host, Options::default());
        let log = host.dir().join("dfnode.log");
        running.push(Process::start(&mut node.command(&["run", "--open"]), &log));
        node.wait_until_shown("status", &format!(r#""members": {}"#, running.len()));
    }
}
