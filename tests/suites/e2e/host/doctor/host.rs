//! Faults of one host: no node, its configuration, key file, disk and certificate authority.

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::cluster::{Node, Options, started};
use dfnode_tests::lab::{Job, Process, share_turn};
use dfnode_tests::wait::wait_until;

use super::{expect, expect_of, lab, shell, without_engines};

#[test]
fn without_a_node_the_rest_is_checked() {
    let Some(_turn) = share_turn(&["script"]) else {
        return;
    };
    let lab = lab(1);
    let node = Node::new(&lab.hosts()[0], Options::default());
    let absent = ("fail", "node", "dfnode run");
    expect(
        &node,
        &[
            absent,
            ("ok", "disk", "free"),
            ("note", "key", "none found"),
        ],
    );
    assert!(!node.data().exists());

    shell(node.host(), "echo 'cache-sise = 1' > /etc/wrong.toml");
    let misconfigured = || {
        let mut doctor = without_engines(&node);
        doctor.args(["--config", "/etc/wrong.toml"]);
        doctor
    };
    expect_of(misconfigured, &[absent, ("fail", "config", "cache-sise")]);

    let piped = Job::new(without_engines(&node)).run().stdout;
    assert!(
        piped.starts_with("FAIL  node") && !piped.contains('\x1b'),
        "{piped}"
    );
    let terminal = shell(
        node.host(),
        r#"TERM=xterm script -qc "$1 doctor" /dev/null"#,
    );
    assert!(
        terminal.contains("\x1b[1;31mFAIL") && terminal.contains("\x1b[32mok"),
        "{terminal}"
    );
}

#[test]
fn disk_key_and_authority_faults_are_named() {
    let Some(_turn) = share_turn(&["update-ca-certificates"]) else {
        return;
    };
    let lab = lab(1);
    let host = &lab.hosts()[0];
    let mut node = Node::new(host, Options::default());
    let data = node.data().display().to_string();
    let in_data = |script: &str| {
        shell(
            host,
            &format!("export DFNODE_DATA={data}; cd {data}; {script}"),
        )
    };
    shell(
        host,
        &format!("mkdir {data}; mount -t tmpfs -o size=50m,mode=711 tmpfs {data}"),
    );
    in_data("$1 ca install");
    node.start_and_wait();
    expect(
        &node,
        &[("ok", "disk", "free"), ("ok", "ca", "valid until")],
    );

    in_data("cat /dev/zero > filler || chmod 644 proxy-ca.key");
    expect(
        &node,
        &[
            ("fail", "disk", "No space left"),
            ("fail", "ca", "may be read by others"),
        ],
    );

    in_data(
        "truncate -s -500K filler; rm proxy-ca.*; install -D -m 644 cluster.key /etc/dfnode/cluster.key",
    );
    let lines = [
        ("fail", "disk", "the cache needs more than"),
        ("fail", "ca", "removed or replaced"),
        ("fail", "key", "every user of this host can read"),
    ];
    expect(&node, &lines);
}

#[test]
fn keys_that_others_can_write_are_named() {
    let Some(_turn) = share_turn(&["update-ca-certificates"]) else {
        return;
    };
    let lab = lab(1);
    let host = &lab.hosts()[0];
    let mut node = Node::new(host, Options::default());
    let data = node.data().display().to_string();
    shell(
        host,
        &format!(
            "$1 ca install --data {data}; $1 key new >/etc/named.key; chmod 620 /etc/named.key"
        ),
    );
    node.restart_with(&["--cluster-key", "/etc/named.key"]);
    let named = "can write the key /etc/named.key (mode 620)";
    assert!(node.log().contains(named), "{}", node.log());
    expect(&node, &[("fail", "key", named)]);

    shell(
        host,
        &format!("cd {data}; chmod 600 /etc/named.key; chmod 602 node.key; chmod 622 proxy-ca.key"),
    );
    let lines = [
        ("fail", "key", "node.key (mode 602)"),
        ("fail", "key", "proxy-ca.key (mode 622)"),
        ("fail", "ca", "by others"),
    ];
    expect(&node, &lines);
}

#[test]
fn a_key_that_hides_the_systems_is_named() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = lab(2);
    let [a, b] = [0, 1].map(|at| &lab.hosts()[at]);
    // Each makes a key in its data folder.
    let (cluster, mut late) = (started(a, &[]), started(b, &[]));
    let key = cluster.data().join("cluster.key");
    shell(
        b,
        &format!(
            "install -D -m 600 {} /etc/dfnode/cluster.key",
            key.display()
        ),
    );
    late.restart_with(&["--join", a.name()]);
    assert!(
        late.log().contains("hides the different one"),
        "{}",
        late.log()
    );
    let own = late.data().join("cluster.key").display().to_string();
    let remedy = format!("mv {own} {own}.old");
    expect(
        &late,
        &[("fail", "key", &remedy), ("fail", "cluster", "cannot join")],
    );
    let page = Job::new(without_engines(&late)).run().stdout;
    assert!(!page.contains("put that key into"), "{page}");

    shell(b, &remedy);
    late.restart_with(&["--join", a.name()]);
    expect(&late, &[("ok", "cluster", "1 other member")]);
}

/// The chart's node is root without capabilities, and the package's has a user of its own.
#[test]
fn another_users_data_folder_gets_a_remedy() {
    let Some(_turn) = share_turn(&["setpriv"]) else {
        return;
    };
    let lab = lab(1);
    let host = &lab.hosts()[0];
    let mut node = started(host, &[]);
    node.kill();
    let data = node.data().display().to_string();
    shell(host, &format!("chown -R 990:990 {data}"));
    let run = |flags: &[&str]| {
        let mut run = host.command("setpriv");
        run.args(["--bounding-set=-all", "--inh-caps=-all", dfnode_path()]);
        run.args(["run", "--no-mdns", "--data", &data]).args(flags);
        run
    };
    let remedy = format!("chown -R 0 {data}");
    // Without the flag, the key in the folder is the first file that it cannot open.
    for flags in [&["--open"][..], &[]] {
        let error = Job::new(run(flags)).run().stderr;
        assert!(
            error.contains("belong to user 990") && error.contains(&remedy),
            "{error}"
        );
    }
    shell(host, &remedy);
    let _running = Process::start(&mut run(&[]), &host.dir().join("pod.log"));
    wait_until("the node's start", || node.status().is_some());
}
