//! Temporary outages of links and sources, and downloads without a daemon.

use std::thread;
use std::time::Duration;

use dfnode_tests::checks::{ONE_COPY, expect_copies, expect_right, output, source_connections};
use dfnode_tests::cluster::{Cluster, Options, dfnode};
use dfnode_tests::files::{noise, sha256, sha256_of};
use dfnode_tests::lab::{Host, Job, Lab, Shape, run_all, share_turn, take_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;

/// Longer than every session timeout, but shorter than the failure detector's.
const OUTAGE: Duration = Duration::from_secs(3);
const LENGTH: usize = 12_000_000;
/// 12 MB take 2.4 s at least.
const LINK: Shape = Shape::Mbit(40);

/// Runs all downloads of a cluster while `outage` happens on another thread.
fn everybody_finishes_despite(
    lab: &Lab,
    origin: &mut Origin,
    outage: impl FnOnce(&Lab, &mut Origin) + Send,
) {
    let content = noise(31, LENGTH);
    origin.publish("file", &content);
    let cluster = Cluster::start(lab);
    let url = origin.url("file");
    let jobs: Vec<_> = cluster
        .nodes()
        .iter()
        .map(|node| node.get(&url, &output(node)))
        .collect();
    let all = thread::scope(|scope| {
        let downloads = scope.spawn(|| run_all(jobs));
        thread::sleep(Duration::from_millis(700));
        outage(lab, origin);
        downloads.join().unwrap()
    });
    for (node, done) in cluster.nodes().iter().zip(&all) {
        expect_right(node, done, &sha256(&content));
    }
}

#[test]
fn downloads_survive_a_short_link_outage() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(4, LINK, LINK);
    let mut origin = Origin::start(lab.source());
    everybody_finishes_despite(&lab, &mut origin, |lab, _origin| {
        lab.hosts()[2].set_link_up(false);
        thread::sleep(OUTAGE);
        lab.hosts()[2].set_link_up(true);
    });
}

/// A host loses its IPv6 address when its interface goes down. Peers known by IPv6 must stay reachable, including those
/// with an open link.
#[test]
fn a_host_that_loses_ipv6_uses_ipv4() {
    let Some(_turn) = take_turn(&["nginx", "iptables"]) else {
        return;
    };
    let lab = Lab::new(4, LINK, LINK);
    let origin = Origin::start(lab.source());
    let rule = |action: &str| {
        for host in lab.hosts() {
            let mut iptables = host.command("iptables");
            iptables.args(["-w", action, "INPUT", "-p", "udp", "-j", "DROP"]);
            Job::new(iptables).run().expect_success("iptables");
        }
    };
    let everybody_gets = |cluster: &Cluster<'_>, name: &str, seed: u64| {
        let content = noise(seed, LENGTH);
        origin.publish(name, &content);
        let url = origin.url(name);
        let jobs = cluster.nodes().iter();
        let all = run_all(jobs.map(|node| node.get(&url, &output(node))).collect());
        for (node, done) in cluster.nodes().iter().zip(&all) {
            expect_right(node, done, &sha256(&content));
        }
        expect_copies(origin.copies(name), LENGTH, ONE_COPY);
    };
    // Block UDP over IPv4, so that all gossip and all links use IPv6 at first.
    rule("-A");
    let cluster = Cluster::start(&lab);
    everybody_gets(&cluster, "before", 33);
    rule("-D");
    lab.hosts()[2].set_link_up(false);
    thread::sleep(Duration::from_millis(500));
    lab.hosts()[2].set_link_up(true);
    everybody_gets(&cluster, "after", 34);
}

#[test]
fn downloads_survive_a_short_source_outage() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(4, LINK, LINK);
    let mut origin = Origin::start(lab.source());
    everybody_finishes_despite(&lab, &mut origin, |lab, origin| {
        origin.stop();
        thread::sleep(OUTAGE / 2);
        origin.resume(lab.source());
    });
}

#[test]
fn a_download_widens_again_after_its_source_restarts() {
    const WIDE: usize = 5;
    let Some(_turn) = share_turn(&["nginx", "ss"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let mut origin = Origin::start_limited(lab.source(), Some(2_000_000));
    let content = noise(35, 90_000_000);
    origin.publish("file", &content);
    let cluster = Cluster::start(&lab);
    let node = &cluster.nodes()[0];
    let get = node.get(&origin.url("file"), &output(node));
    let done = thread::scope(|scope| {
        let download = scope.spawn(|| get.run());
        wait_until("a wide read", || {
            source_connections(&lab).lines().count() >= WIDE
        });
        origin.stop();
        origin.forget();
        thread::sleep(OUTAGE / 2);
        origin.resume(lab.source());
        download.join().unwrap()
    });
    expect_right(node, &done, &sha256(&content));
    let requests = origin.requests();
    assert!(requests.len() >= WIDE, "{requests:#?}\n{}", node.log());
}

/// `dfnode get` on a host without a daemon.
fn lone_get(host: &Host, url: &str, arguments: &[&str]) -> Job {
    let mut command = dfnode(host);
    command
        .args(["get", url, "--json", "-o"])
        .arg(host.dir().join("got"));
    command
        .arg("--data")
        .arg(host.dir().join("lone"))
        .args(arguments);
    Job::new(command)
}

#[test]
fn a_get_without_a_daemon_downloads_by_itself() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Mbit(100), Shape::Mbit(100));
    let origin = Origin::start(lab.source());
    let content = noise(32, LENGTH);
    origin.publish("file", &content);
    let host = &lab.hosts()[0];
    lone_get(host, &origin.url("file"), &["--linger", "0s"])
        .run()
        .expect_success("alone");
    assert_eq!(sha256_of(&host.dir().join("got")), Some(sha256(&content)));
    expect_copies(origin.copies("file"), LENGTH, ONE_COPY);
}

#[test]
fn get_without_a_daemon_joins_the_given_cluster() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Mbit(100), Shape::Mbit(100));
    let mut origin = Origin::start(lab.source());
    let content = noise(33, LENGTH);
    origin.publish("file", &content);
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    cluster.node_mut(0).start_and_wait();
    let holder = &cluster.nodes()[0];
    expect_right(
        holder,
        &holder.get(&origin.url("file"), &output(holder)).run(),
        &sha256(&content),
    );
    origin.stop();

    let host = &lab.hosts()[1];
    let key = lab.dir().join("cluster.key").display().to_string();
    let arguments = ["--join", "peer-a", "--cluster-key", &key, "--linger", "0s"];
    lone_get(host, &origin.url("file"), &arguments)
        .run()
        .expect_success("joined");
    assert_eq!(sha256_of(&host.dir().join("got")), Some(sha256(&content)));
    expect_copies(origin.copies("file"), LENGTH, ONE_COPY);
}
