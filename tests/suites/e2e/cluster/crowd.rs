//! Many hosts download the same file, and the source sends it once.

use std::time::{Duration, Instant};

use dfnode_tests::checks::{ONE_COPY, as_float, expect_copies, expect_right, output};
use dfnode_tests::cluster::{Cluster, PEERS_PORT};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Finished, Job, Lab, Shape, run_all, share_turn, take_turn};
use dfnode_tests::servers::origin::{Copies, Origin};
use dfnode_tests::sizes::full;

/// The largest gap between starts that still counts as simultaneous.
const AT_ONCE: Duration = Duration::from_millis(100);
/// How much longer than the bound the last finisher may take.
const NEAR_THE_BOUND: f64 = 1.25;
/// The allowed time for a neighbour's small file, as a multiple of curl's time from nginx.
const TIMES_CURL: u32 = 3;

fn first_start(all: &[Finished]) -> Instant {
    all.iter().map(|done| done.started).min().unwrap()
}

/// Eight hosts behind 100 Mbit ask at once for a file of a source behind `source_mbit`.
fn eight_hosts_ask_at_once(source_mbit: u32) {
    let Some(_turn) = take_turn(&["nginx", "curl"]) else {
        return;
    };
    let length = if full() { 100_000_000 } else { 16_000_000 };
    let lab = Lab::new(8, Shape::Mbit(100), Shape::Mbit(source_mbit));
    let origin = Origin::start(lab.source());
    let content = noise(21, length);
    origin.publish("file", &content);
    let cluster = Cluster::start(&lab);

    let url = origin.url("file");
    let all = run_all(
        cluster
            .nodes()
            .iter()
            .map(|node| node.get(&url, &output(node)))
            .collect(),
    );

    for (node, done) in cluster.nodes().iter().zip(&all) {
        expect_right(node, done, &sha256(&content));
        assert!(
            done.started - first_start(&all) < AT_ONCE,
            "the starts were too far apart"
        );
    }
    expect_copies(origin.copies("file"), length, ONE_COPY);
    if full() {
        let mut curl = lab.hosts()[0].command("curl");
        curl.args(["-sS", "-o", "/dev/null", "-w", "%{speed_download}", &url]);
        let rate: f64 = Job::new(curl)
            .run()
            .expect_success("curl")
            .stdout
            .parse()
            .unwrap();
        // No link is slower than the host's, so the bound is one file at the host's rate.
        let bound = as_float(length as u64) / rate;
        let last = all.iter().map(|done| done.ended).max().unwrap() - first_start(&all);
        let share = last.as_secs_f64() / bound;
        assert!(
            share <= NEAR_THE_BOUND,
            "the last finished after {share:.3} x bound"
        );
    }
}

#[test]
fn eight_hosts_read_a_slow_source_once() {
    eight_hosts_ask_at_once(100);
}

#[test]
fn eight_hosts_read_a_fast_source_once() {
    eight_hosts_ask_at_once(1000);
}

#[test]
fn hosts_serve_each_other_when_tcp_is_blocked() {
    let Some(_turn) = take_turn(&["nginx", "iptables", "ip6tables"]) else {
        return;
    };
    let lab = Lab::new(3, Shape::Mbit(100), Shape::Mbit(40));
    for host in lab.hosts() {
        for program in ["iptables", "ip6tables"] {
            let mut firewall = host.command(program);
            firewall.args([
                "-w", "-A", "INPUT", "-j", "DROP", "-p", "tcp", "--dport", PEERS_PORT,
            ]);
            Job::new(firewall).run().expect_success(program);
        }
    }
    let origin = Origin::start(lab.source());
    let content = noise(24, 10_000_000);
    origin.publish("file", &content);
    let cluster = Cluster::start(&lab);
    let url = origin.url("file");
    let jobs = cluster
        .nodes()
        .iter()
        .map(|node| node.get(&url, &output(node)));
    for (node, done) in cluster.nodes().iter().zip(run_all(jobs.collect())) {
        expect_right(node, &done, &sha256(&content));
    }
    expect_copies(origin.copies("file"), content.len(), ONE_COPY);
}

#[test]
fn late_hosts_finish_without_a_second_copy() {
    let Some(_turn) = take_turn(&["nginx"]) else {
        return;
    };
    let (length, spread, mbit) = if full() {
        (100_000_000, 20, 100)
    } else {
        (10_000_000, 4, 40)
    };
    let lab = Lab::new(8, Shape::Mbit(mbit), Shape::Mbit(mbit));
    let mut origin = Origin::start(lab.source());
    let content = noise(22, length);
    let digest = sha256(&content);
    origin.publish("file", &content);
    let cluster = Cluster::start(&lab);
    let url = origin.url("file");
    let [crowd @ .., late, last] = cluster.nodes() else {
        unreachable!("eight hosts")
    };

    // Six hosts start at uneven moments of the spread.
    let moments =
        [0.0, 0.1, 0.15, 0.45, 0.7, 1.0].map(|part| Duration::from_secs(spread).mul_f64(part));
    let jobs = crowd
        .iter()
        .zip(moments)
        .map(|(node, moment)| node.get(&url, &output(node)).after(moment));
    let all = run_all(jobs.collect());
    for (node, done) in crowd.iter().zip(&all) {
        expect_right(node, done, &digest);
    }
    expect_right(late, &late.get(&url, &output(late)).run(), &digest);
    expect_copies(origin.copies("file"), length, ONE_COPY);

    origin.stop();
    expect_right(last, &last.get(&url, &output(last)).run(), &digest);
    expect_copies(origin.copies("file"), length, ONE_COPY);
}

#[test]
fn a_small_file_is_read_exactly_once() {
    let Some(_turn) = take_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(8, Shape::Mbit(100), Shape::Mbit(100));
    let origin = Origin::start(lab.source());
    let cluster = Cluster::start(&lab);
    for (name, length) in [
        ("1B", 1),
        ("4KiB", 4 << 10),
        ("1MiB", 1 << 20),
        ("4MiB", 4 << 20),
    ] {
        let content = noise(23, length);
        origin.publish(name, &content);
        let url = origin.url(name);
        let jobs = cluster
            .nodes()
            .iter()
            .map(|node| node.get(&url, &output(node)));
        let all = run_all(jobs.collect());
        for (node, done) in cluster.nodes().iter().zip(&all) {
            expect_right(node, done, &sha256(&content));
        }
        let once = Copies {
            gets: 1,
            body_bytes: length as u64,
        };
        assert_eq!(
            origin.copies(name),
            once,
            "{name}: {:#?}",
            origin.requests()
        );
    }
}

#[test]
fn small_files_arrive_nearly_as_fast_as_curl() {
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let files = if full() { 51 } else { 7 };
    let lab = Lab::new(2, Shape::Mbit(100), Shape::Mbit(100));
    let origin = Origin::start(lab.source());
    let cluster = Cluster::start(&lab);
    let [holder, requester] = cluster.nodes() else {
        unreachable!("two hosts")
    };
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for number in 0..files {
        let name = format!("file-{number}");
        let content = noise(number, 4096);
        origin.publish(&name, &content);
        let url = origin.url(&name);
        expect_right(
            holder,
            &holder.get(&url, &output(holder)).run(),
            &sha256(&content),
        );
        let got = requester.get(&url, &output(requester)).run();
        expect_right(requester, &got, &sha256(&content));
        ours.push(got.took());
        let mut curl = requester.host().command("curl");
        curl.args(["-sS", "-o"])
            .arg(requester.host().dir().join("curled"))
            .arg(&url);
        theirs.push(Job::new(curl).run().expect_success("curl").took());
        // One read by the holder, one by curl.
        assert_eq!(
            origin.copies(&name).gets,
            2,
            "{name}: {:#?}",
            origin.requests()
        );
    }
    ours.sort();
    theirs.sort();
    let (ours, theirs) = (ours[ours.len() / 2], theirs[theirs.len() / 2]);
    assert!(
        !full() || ours <= theirs * TIMES_CURL,
        "{ours:?}, and {theirs:?} with curl"
    );
}
