//! `dfnode config set --cluster`.

use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node};

fn set(node: &Node, args: &[&str]) -> String {
    node.ok(&[&["config", "set", "--cluster"], args].concat())
}

#[test]
fn a_hosts_file_beats_its_zone_and_the_cluster() {
    let cluster = Cluster::start(&["", "zone = 'z'", "zone = 'z'\ncache-size = '3G'"]);
    let nodes = cluster.each::<3>();
    let limits = || {
        nodes
            .each_ref()
            .map(|node| node.figure("cache_limit") / 1_000_000_000)
    };
    set(&nodes[2], &["cache-size=1G"]);
    set(&nodes[0], &["cache-size=2G", "--zone", "z"]);
    wait_until("the settings", || limits() == [1, 2, 3]);
    for (node, origin) in
        nodes
            .iter()
            .zip(["# the cluster", "# the cluster, for zone z", "dfnode.toml"])
    {
        let printed = node.ok(&["config", "print", "--config", &node.path("dfnode.toml")]);
        let line = printed.lines().find(|line| line.starts_with("cache-size"));
        assert!(line.unwrap().ends_with(origin), "{printed}");
    }
    for wrong in [
        "cache-size=much",
        "hub-upstream=http://h",
        "cache-sise=1G",
        "cache-size",
    ] {
        assert_eq!(
            nodes[0].run(&["config", "set", "--cluster", wrong]).code,
            Some(2),
            "{wrong}"
        );
    }

    // Both sides of a partition write, and one of them restarts alone.
    nodes[1].cut_off();
    std::thread::scope(|scope| {
        scope.spawn(|| set(&nodes[1], &["cache-size=5G", "--zone", "z"]));
        let said = set(&nodes[0], &["cache-size=4G"]);
        assert!(
            said.contains("on 1 of 3 hosts") && said.contains("gets the setting"),
            "{said}"
        );
    });
    nodes[1].kill();
    nodes[1].start();
    wait_until("the saved setting", || limits() == [4, 5, 3]);
    nodes[1].reconnect();
    nodes[0].wait_for_line(&["config", "list"], &["5G"]);
    nodes[0].ok(&["config", "unset", "--cluster", "cache-size", "--zone", "z"]);
    wait_until("both changes", || limits() == [4, 4, 3]);
}

#[test]
fn set_says_where_a_value_takes_effect() {
    let default = "cache-size = '9G'\noverridable = ['cache-size']";
    let cluster = Cluster::start(&[default, "zone = 'z'", ""]);
    let [yielding, zoned, own] = cluster.each();
    own.configure("cache-size = '3G'");
    own.ok(&["reload"]);
    let expect = |args: &[&str], parts: &[&str]| {
        let said = set(yielding, args);
        assert!(parts.iter().all(|part| said.contains(part)), "{said}");
    };
    let (name, file) = (own.name(), own.path("dfnode.toml"));
    let overrides = format!("{name}: overrides it with its own value from {file}");
    expect(&["cache-size=2G"], &["on 2 of 3 hosts", &overrides]);
    assert_eq!(yielding.figure("cache_limit"), 2_000_000_000);
    expect(&["cache-size=3000M"], &["on 3 of 3 hosts"]);
    expect(&["cache-size=4G", "--zone", "z"], &["on 1 of 1 host"]);
    expect(&["cache-size=4G", "--zone", "y"], &["none is in that zone"]);
    let prefers = format!("{}: has the value 4G for zone z", zoned.name());
    expect(&["cache-size=3G"], &["on 2 of 3 hosts", &prefers]);
    yielding.ok(&["config", "unset", "--cluster", "cache-size"]);
    wait_until("the host's default", || {
        yielding.figure("cache_limit") == 9_000_000_000
    });

    own.configure("overridable = ['admin-key']");
    let refused = own.run(&["reload"]).stderr;
    assert!(refused.contains("is set only on each host"), "{refused}");
}

#[test]
fn a_harmful_value_comes_with_the_way_back() {
    let cluster = Cluster::start(&["zone = 'z'"; 2]);
    let [node, other] = cluster.each();
    let run = |words: &str| node.run(&words.split(' ').collect::<Vec<_>>());
    for harmless in ["total-limit=100M", "cache-ttl=7d", "keep-free=1M"] {
        assert_eq!(run(&format!("config set --cluster {harmless}")).stderr, "");
    }
    let before = node.json(&["config", "list"]);
    for (harmful, harm) in [
        ("total-limit=100", "1 GB takes 115 days"),
        ("total-limit=100 --zone z", "1 GB takes"),
        ("total-limit=100Mb", "bit"),
        ("local-limit=10K", "1 GB takes"),
        ("child-limit=1", "1 GB takes"),
        ("cache-size=50", "no room"),
        ("cache-ttl=7s", "nearly empty"),
        ("keep-free=99%", "empti"),
        ("keep-free=9000T", node.name()),
    ] {
        let done = run(&format!("config set --cluster {harmful}"));
        assert!(
            done.stdout.contains("on 2 of 2 hosts") && done.stderr.contains(harm),
            "{done:#?}"
        );
        let (_, back) = done.stderr.split_once("to go back, run `dfnode ").unwrap();
        run(back.trim_end_matches(['`', '\n']));
        assert_eq!(node.json(&["config", "list"]), before, "{back}");
        // `unset` does not wait for the other hosts.
        wait_until("the way back", || other.json(&["config", "list"]) == before);
    }
}
