//! Unresponsive name servers, stateful firewalls and slow servers.

use std::time::Duration;
use std::{fs, thread};

use dfnode_tests::checks::output;
use dfnode_tests::cluster::{Cluster, Options, dfnode, summary};
use dfnode_tests::files::{sha256, sha256_of};
use dfnode_tests::lab::{Host, Job, Lab, Process, Shape, run_all, share_turn};
use dfnode_tests::servers::quiet_server::{QuietServer, SIZE, content};

const LINK: Shape = Shape::Mbit(100);

/// Silently drops incoming packets on `host` that match `rule`.
fn drop_packets(host: &Host, action: &str, rule: &[&str]) {
    let mut iptables = host.command("iptables");
    iptables.args(["-w", action, "INPUT"]).args(rule);
    iptables.args(["-j", "DROP"]);
    Job::new(iptables).run().expect_success("iptables");
}

/// Gives `host` two name servers: first one that never responds, then the one on the source's host.
fn silence_first_name_server(lab: &Lab, host: &Host) {
    let silent = &lab.hosts()[0];
    drop_packets(silent, "-I", &["-p", "udp", "--dport", "53"]);
    let (silent, right) = (silent.v4(), lab.source().v4());
    host.set_resolver(&format!("nameserver {silent}\nnameserver {right}\n"));
}

#[test]
fn a_silent_first_name_server_is_waited_for() {
    let Some(_turn) = share_turn(&["iptables", "curl"]) else {
        return;
    };
    let lab = Lab::new(2, LINK, LINK);
    let _server = QuietServer::start(lab.source(), lab.hosts()[0].v4());
    let options = Options {
        run: vec!["--proxy".to_owned(), "127.0.0.1:3128".to_owned()],
        env: Vec::new(),
    };
    let (first, host) = (&lab.hosts()[0], &lab.hosts()[1]);
    first.set_resolver(&format!("nameserver {}\n", lab.source().v4()));
    silence_first_name_server(&lab, host);
    let mut cluster = Cluster::prepare(&lab, &options);
    cluster.node_mut(0).start_and_wait();
    let holder = &cluster.nodes()[0];
    let held = QuietServer::url("now?held");
    holder
        .get(&held, &output(holder))
        .run()
        .expect_success("by the first");

    // Join by a name that resolves to the first host.
    let key = lab.dir().join("cluster.key").display().to_string();
    let mut get = dfnode(host);
    get.args([
        "get",
        &held,
        "--json",
        "--linger",
        "0s",
        "--join",
        "member.test",
    ]);
    get.args(["--cluster-key", &key, "--data"]);
    get.arg(host.dir().join("joining-data"));
    get.arg("-o").arg(host.dir().join("joining"));
    let done = Job::new(get).run();
    let from_peers = &summary(done.expect_success("by name"))["from_peers"];
    assert_eq!(from_peers.as_u64(), u64::try_from(SIZE).ok(), "{done:#?}");
    let mut join = dfnode(host);
    join.args(["run", "--no-mdns", "--join", "member.test"]);
    join.args(["--cluster-key", &key, "--proxy", "127.0.0.1:3128", "--data"]);
    join.arg(cluster.nodes()[1].data());
    let _joined = Process::start(&mut join, &host.dir().join("joined.log"));
    cluster.wait_for_members(2, Duration::from_secs(40));

    let url = QuietServer::url("now");
    let file = host.dir().join("lone");
    let mut get = dfnode(host);
    get.args(["get", &url, "--linger", "0s", "--data"]);
    get.arg(host.dir().join("lone-data")).arg("-o").arg(&file);
    let mut curl = host.command("curl");
    curl.args(["-sSf", "-x", "http://127.0.0.1:3128", "-o"]);
    curl.arg(host.dir().join("proxied")).arg(&url);
    for done in run_all(vec![Job::new(get), Job::new(curl)]) {
        done.expect_success("by name");
    }
    for name in ["lone", "proxied"] {
        assert_eq!(sha256_of(&host.dir().join(name)), Some(sha256(&content())));
    }
}

#[test]
fn connections_dropped_by_a_firewall_are_replaced() {
    let Some(_turn) = share_turn(&["iptables", "ss"]) else {
        return;
    };
    let lab = Lab::new(1, LINK, LINK);
    let server = QuietServer::start(lab.source(), lab.hosts()[0].v4());
    let cluster = Cluster::start(&lab);
    let node = &cluster.nodes()[0];
    // Each concurrent request opens a connection.
    let early = (0..8).map(|number| {
        let url = server.address(&format!("wait/2?{number}"));
        node.get(&url, &lab.dir().join(format!("early-{number}")))
    });
    for done in run_all(early.collect()) {
        done.expect_success("before");
    }
    // The server's firewall loses the state of these connections, but accepts new ones.
    let mut ss = lab.hosts()[0].command("ss");
    ss.args(["-Htn", "state", "established", "dport", "=", ":8100"]);
    let open = Job::new(ss).run();
    let ports = open.expect_success("ss").stdout.lines().filter_map(|line| {
        let local = line.split_whitespace().nth(2)?;
        Some(local.rsplit(':').next()?.to_owned())
    });
    let ports: Vec<_> = ports.collect();
    assert!(ports.len() >= 6, "kept connections: {ports:?}");
    for port in &ports {
        drop_packets(lab.source(), "-A", &["-p", "tcp", "--sport", port]);
    }
    node.get(&server.address("now?after"), &output(node))
        .run()
        .expect_success("after");
    assert_eq!(sha256_of(&output(node)), Some(sha256(&content())));
}

#[test]
fn a_slow_request_survives_lost_keepalive_probes() {
    let Some(_turn) = share_turn(&["iptables", "curl"]) else {
        return;
    };
    let lab = Lab::new(1, LINK, LINK);
    let server = QuietServer::start(lab.source(), lab.hosts()[0].v4());
    let options = Options {
        run: vec!["--proxy".to_owned(), "127.0.0.1:3128".to_owned()],
        env: Vec::new(),
    };
    let _cluster = Cluster::start_with(&lab, &options);
    let host = &lab.hosts()[0];
    let mut curl = host.command("curl");
    curl.args(["-sSf", "-x", "http://127.0.0.1:3128", "-o"]);
    curl.arg(host.dir().join("late"));
    curl.arg(server.address("wait/40"));
    thread::scope(|scope| {
        let asked = scope.spawn(|| Job::new(curl).run());
        // Drop two TCP keepalive probes.
        let rule = ["-p", "tcp", "--dport", "8100"];
        thread::sleep(Duration::from_secs(14));
        drop_packets(lab.source(), "-A", &rule);
        thread::sleep(Duration::from_secs(14));
        drop_packets(lab.source(), "-D", &rule);
        asked.join().unwrap().expect_success("late");
    });
    let length = fs::metadata(host.dir().join("late")).unwrap().len();
    assert_eq!(usize::try_from(length), Ok(SIZE));
    assert_eq!(server.asked("wait/40"), 1);
}
