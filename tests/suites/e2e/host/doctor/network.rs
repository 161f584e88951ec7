//! Faults between hosts: firewalls, addresses, keys, clocks and releases.

use dfnode_tests::cluster::{Cluster, Node, Options, write_key};
use dfnode_tests::lab::{Host, share_turn};
use dfnode_tests::releases::{FIRST, Released, SECOND};

use super::{expect, lab, shell};

/// The nodes use only IPv4, so that one rule of iptables blocks a path.
fn options(more: &[&str]) -> Options {
    let words = ["--listen", "0.0.0.0:65000"].iter().chain(more);
    Options {
        run: words.map(ToString::to_string).collect(),
        env: Vec::new(),
    }
}

fn name(node: &Node<'_>) -> String {
    format!("{}:65000", node.host().v4())
}

/// Replaces the firewall of `host`. Like most firewalls it is stateful, so gossip goes on and hides the fault.
fn firewall(host: &Host, rule: &str) {
    let known = "-m conntrack --ctstate ESTABLISHED -j ACCEPT";
    shell(
        host,
        &format!("iptables -w -F INPUT; iptables -w -A INPUT {known}; iptables -w -A INPUT {rule}"),
    );
}

#[test]
fn blocked_paths_are_named_with_direction() {
    let Some(_turn) = share_turn(&["iptables"]) else {
        return;
    };
    let lab = lab(3);
    let cluster = Cluster::start_with(&lab, &options(&[]));
    let [a, b, c] = [0, 1, 2].map(|at| &cluster.nodes()[at]);
    let healthy = [
        ("ok", "cluster", "2 other members"),
        ("ok", "network", "6 paths"),
        ("ok", "clock", "2 other members"),
        ("ok", "key", "fingerprint"),
    ];
    expect(a, &healthy);

    let from =
        |node: &Node<'_>, protocol| format!("-s {} -p {protocol} --dport 65000", node.host().v4());
    firewall(a.host(), &format!("{} -j DROP", from(b, "tcp")));
    firewall(b.host(), &format!("{} -j DROP", from(a, "tcp")));
    firewall(c.host(), &format!("{} -j DROP", from(b, "udp")));
    let lines = [
        format!("{} cannot reach this host (at {}) by TCP", name(b), name(a)),
        format!("this host cannot reach {} by TCP", name(b)),
        format!(
            "{} cannot reach {} by UDP, although the opposite",
            name(b),
            name(c)
        ),
    ];
    expect(
        a,
        &lines
            .each_ref()
            .map(|words| ("fail", "network", words.as_str())),
    );
}

#[test]
fn a_member_lost_to_firewalls_is_named() {
    let Some(_turn) = share_turn(&["iptables"]) else {
        return;
    };
    let lab = lab(2);
    let cluster = Cluster::start_with(&lab, &options(&[]));
    let [a, b] = [0, 1].map(|at| &cluster.nodes()[at]);
    shell(
        b.host(),
        "iptables -w -A INPUT -p udp --dport 65000 -j DROP",
    );
    cluster.wait_for_members(1, super::PATIENCE);
    let outward = format!("this host cannot reach {} by UDP", name(b));
    let inward = format!("{} cannot reach this host (at {}) by UDP", name(a), name(b));
    std::thread::scope(|scope| {
        scope.spawn(|| expect(a, &[("fail", "network", &outward)]));
        expect(
            b,
            &[
                ("fail", "network", &inward),
                ("fail", "cluster", "with the same key"),
            ],
        );
    });
}

#[test]
fn wrong_keys_and_join_targets_are_named() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = lab(2);
    let key = lab.dir().join("other.key");
    write_key(&key);
    let key = format!("--cluster-key={}", key.display());
    let joins = [
        &key,
        "--join=peer-a",
        "--join=nowhere.test",
        "--join=source.test",
    ];
    let mut a = Node::new(&lab.hosts()[0], options(&[]));
    let mut b = Node::new(&lab.hosts()[1], options(&joins));
    a.start_and_wait();
    b.start_and_wait();
    let lines = [
        ("fail", "key", &*name(&a)),
        (
            "fail",
            "cluster",
            "nowhere.test:65000: the name has no address",
        ),
        (
            "fail",
            "cluster",
            &format!("{}:65000: no node answers", lab.source().v4()),
        ),
    ];
    expect(&b, &lines);
    expect(&a, &[("fail", "key", &name(&b))]);
}

#[test]
fn a_wrong_advertised_address_is_named() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = lab(2);
    let mut cluster = Cluster::prepare(&lab, &options(&[]));
    cluster
        .node_mut(1)
        .set_env("DFNODE_ADVERTISE", "127.0.0.1:65000");
    cluster.start_all();
    expect(
        &cluster.nodes()[0],
        &[("fail", "network", "leads to another node")],
    );
}

#[test]
fn a_wrong_clock_is_named_everywhere() {
    let Some(_turn) = share_turn(&["faketime"]) else {
        return;
    };
    let lab = lab(3);
    let library = shell(lab.source(), "faketime -m now printenv LD_PRELOAD");
    let mut cluster = Cluster::prepare(&lab, &options(&[]));
    let late = cluster.node_mut(2);
    late.set_env("LD_PRELOAD", library.trim());
    late.set_env("FAKETIME", "-10m");
    late.set_env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    cluster.start_all();
    let [a, c] = [0, 2].map(|at| &cluster.nodes()[at]);
    expect(
        a,
        &[(
            "fail",
            "clock",
            &format!("{} is 10 minutes behind", name(c)),
        )],
    );
    expect(c, &[("fail", "clock", "this host is 10 minutes behind")]);
}

#[test]
fn the_first_release_is_probed_in_one_direction() {
    let (Some(_turn), Some(released)) = (share_turn(&["iptables"]), Released::find(FIRST)) else {
        return;
    };
    let lab = lab(2);
    let program = lab.dir().join("released");
    std::fs::copy(released.program(), &program).unwrap();
    let mut cluster = Cluster::prepare(&lab, &options(&[]));
    cluster.node_mut(1).set_program(&program);
    cluster.start_all();
    let [new, old] = [0, 1].map(|at| &cluster.nodes()[at]);
    expect(
        new,
        &[
            ("ok", "network", "1 path"),
            ("note", "cluster", "an older release"),
        ],
    );
    expect(old, &[("fail", "node", "an older release")]);
    firewall(old.host(), "-p tcp -j REJECT");
    expect(
        new,
        &[(
            "fail",
            "network",
            &format!("cannot reach {} by TCP", name(old)),
        )],
    );
    assert!(!old.log().contains("broke the protocol"), "{}", old.log());
}

#[test]
fn the_second_release_is_probed_in_both_directions() {
    let (Some(_turn), Some(released)) = (share_turn(&[]), Released::find(SECOND)) else {
        return;
    };
    let lab = lab(2);
    let program = lab.dir().join("released");
    std::fs::copy(released.program(), &program).unwrap();
    let mut cluster = Cluster::prepare(&lab, &options(&[]));
    cluster.node_mut(1).set_program(&program);
    cluster.start_all();
    for node in cluster.nodes() {
        expect(node, &[("ok", "network", "2 paths")]);
    }
}
