//! Which cluster a host is in, and what it says when it cannot join.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::cluster::{NO_WARNINGS, Node, Options, started, summary, write_key};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;

const HAS_PEER: &str = r#""members": 2"#;

fn key_file(lab: &Lab, name: &str) -> String {
    let path = lab.dir().join(name);
    write_key(&path);
    path.display().to_string()
}

fn printed(node: &Node<'_>, args: &[&str]) -> String {
    let done = Job::new(node.command(args)).run();
    done.expect_success(args[0]).stdout.clone()
}

/// Whether a file at the top of the node's folder contains `key`.
fn stores(node: &Node<'_>, key: &str) -> bool {
    let mut files = fs::read_dir(node.data()).unwrap().flatten();
    files.any(|file| fs::read_to_string(file.path()).is_ok_and(|text| text.contains(key.trim())))
}

fn expect_plain_run_to_join(node: &mut Node<'_>, member: &Node<'_>) {
    node.restart_with(&[]);
    node.wait_until_shown("peers", &member.peer_id());
}

#[test]
fn a_plain_run_rejoins_the_last_cluster() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let mut node = started(&lab.hosts()[2], &[]);
    let own_key = printed(&node, &["key", "show"]);
    let mut seeds = Vec::new();
    for host in &lab.hosts()[..2] {
        let key = key_file(&lab, "copied.key");
        let seed = started(host, &["--cluster-key", &key]);
        node.restart_with(&["--cluster-key", &key, "--join", host.name()]);
        node.wait_until_printed(&["key", "show"], &fs::read_to_string(&key).unwrap());
        fs::remove_file(&key).unwrap();
        expect_plain_run_to_join(&mut node, &seed);
        seeds.push(seed);
    }
    assert!(stores(&node, &own_key), "the first key is lost");
    let wrong = key_file(&lab, "wrong.key");
    node.restart_with(&["--cluster-key", &wrong, "--join", "peer-a"]);
    node.wait_until_shown("status", "key differs");
    expect_plain_run_to_join(&mut node, &seeds[1]);
    // The name is remembered too, because a member's address may change.
    seeds.clear();
    node.restart_with(&[]);
    node.wait_until_shown("status", "cannot join through peer-b:65000");
}

#[test]
fn open_and_variable_keys_are_not_remembered() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let key = key_file(&lab, "cluster.key");
    let seed = started(&lab.hosts()[0], &["--cluster-key", &key]);
    let mut node = started(
        &lab.hosts()[2],
        &["--cluster-key", &key, "--join", "peer-a"],
    );
    node.wait_until_shown("status", HAS_PEER);

    let mut other = started(&lab.hosts()[1], &["--open"]);
    node.restart_with(&["--open", "--join", "peer-b"]);
    node.wait_until_shown("status", HAS_PEER);
    other.restart_with(&[]);
    assert_eq!(other.status().unwrap()["open"], false);

    let secret = printed(&other, &["key", "show"]);
    node.set_env("DFNODE_CLUSTER_KEY", secret.trim());
    node.restart_with(&["--join", "peer-b"]);
    node.wait_until_shown("status", HAS_PEER);
    node.set_env("DFNODE_CLUSTER_KEY", "");
    // On another port the cluster cannot find the node, so the node has to find the cluster.
    node.restart_with(&["--listen", "[::]:7000"]);
    node.wait_until_shown("peers", &seed.peer_id());
    assert!(!stores(&node, &secret));
}

#[test]
fn a_failing_join_says_why_and_retries() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let key = key_file(&lab, "cluster.key");
    let _stranger = started(&lab.hosts()[1], &[]);
    let late = lab.hosts()[0].v4();
    let targets = format!("{late},peer-b,typo.test,10.98.0.1");
    let args = [
        "--cluster-key",
        &key,
        "--join",
        &targets,
        "--join-file",
        "/missing",
    ];
    let node = started(&lab.hosts()[2], &args);
    for reason in [
        &format!("{late}:65000 does not answer"),
        "its cluster key differs",
        "typo.test:65000: the name does not resolve",
        "no route to 10.98.0.1",
        "/missing: No such file",
    ] {
        node.wait_until_shown("status", reason);
        assert!(node.log().contains(reason), "{reason}: {}", node.log());
    }
    assert!(printed(&node, &["status"]).contains("cannot join through typo.test"));
    let _late = started(&lab.hosts()[0], &["--cluster-key", &key]);
    node.wait_until_shown("status", HAS_PEER);
    node.wait_until_shown("status", NO_WARNINGS);
}

#[test]
fn get_joins_or_says_why_not() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let content = noise(351, 1_000_000);
    for name in ["shared", "second", "third"] {
        origin.publish(name, &content);
    }
    let get = |node: &Node<'_>, name: &str, member: &str, key: &str| {
        let args = ["--join", member, "--cluster-key", key, "--linger", "0s"];
        let done = node.get_with(&origin.url(name), &output(node), &args).run();
        expect_right(node, &done, &sha256(&content));
        done
    };
    let [key, wrong] = ["cluster.key", "wrong.key"].map(|name| key_file(&lab, name));
    let daemon = started(&lab.hosts()[0], &["--cluster-key", &key]);
    let said = get(&daemon, "shared", "peer-b", &wrong).stderr;
    assert!(
        said.contains("ignoring --join and --cluster-key: the running node"),
        "{said}"
    );

    let guest = Node::new(&lab.hosts()[1], Options::default());
    let said = get(&guest, "second", "peer-a", &wrong).stderr;
    assert!(said.contains("key differs"), "{said}");
    let said = get(&guest, "third", "peer-a:7", &key).stderr;
    assert!(
        said.contains("peer-a:7") && said.contains("does not answer"),
        "{said}"
    );
    let done = get(&guest, "shared", "peer-a", &key);
    assert_eq!(summary(&done)["from_peers"], content.len(), "{done:#?}");
    assert!(!done.stderr.contains("join"), "{done:#?}");
    assert!(!stores(&guest, &fs::read_to_string(key).unwrap()));
}

#[test]
fn gets_share_although_the_first_host_starts_last() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let content = noise(352, 1_000_000);
    origin.publish("file", &content);
    let key = key_file(&lab, "cluster.key");
    let nodes = [0, 1].map(|index| Node::new(&lab.hosts()[index], Options::default()));
    let args = ["--join", "peer-a", "--cluster-key", &key, "--linger", "2s"];
    let [late, early] = nodes
        .each_ref()
        .map(|node| node.get_with(&origin.url("file"), &output(node), &args));
    let early = std::thread::spawn(move || early.run());
    // This is longer than a daemon waits for its cluster.
    std::thread::sleep(std::time::Duration::from_secs(3));
    let done = [late.run(), early.join().unwrap()];
    let mut from_peers = 0;
    for (node, done) in nodes.iter().zip(&done) {
        expect_right(node, done, &sha256(&content));
        from_peers += summary(done)["from_peers"].as_u64().unwrap();
    }
    assert_eq!(from_peers, 1_000_000, "{done:#?}");
}

#[test]
fn slurm_gives_the_address_of_an_unknown_name() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let content = noise(353, 100_000);
    origin.publish("file", &content);
    let key = key_file(&lab, "cluster.key");
    let first = started(&lab.hosts()[0], &["--cluster-key", &key]);
    let done = first.get(&origin.url("file"), &output(&first)).run();
    expect_right(&first, &done, &sha256(&content));

    let (scontrol, addr) = (lab.dir().join("scontrol"), first.host().v4());
    let script = format!(
        "#!/bin/sh\n[ \"$*\" = 'show node Gpu1' ] && printf 'NodeName=Gpu1\\n   NodeAddr={addr} NodeHostName=x\\n'"
    );
    fs::write(&scontrol, script).unwrap();
    fs::set_permissions(&scontrol, fs::Permissions::from_mode(0o755)).unwrap();
    let second = Node::new(&lab.hosts()[1], Options::default());
    let mut get = second.host().command("env");
    get.args(["-i", "SLURM_STEP_NODELIST=Gpu[1-2]"])
        .arg(format!("PATH={}", lab.dir().display()))
        .arg(format!("HOME={}", second.host().dir().display()))
        .args([dfnode_path(), "get", &origin.url("file"), "--json"])
        .args(["--cluster-key", &key, "--linger", "0s", "--data"])
        .arg(second.data())
        .arg("-o")
        .arg(output(&second));
    let done = Job::new(get).run();
    expect_right(&second, &done, &sha256(&content));
    assert_eq!(summary(&done)["from_peers"], content.len(), "{done:#?}");
}
