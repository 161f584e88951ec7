//! A cache that gives space back: to other programs, and on command.

use std::fs;

use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::cluster::{Node, Options, started, summary};
use dfnode_tests::disks::Disk;
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;

const MIB: usize = 1 << 20;

fn download(node: &Node<'_>, origin: &Origin, name: &str, length: usize) {
    let content = noise(1, length);
    origin.publish(name, &content);
    let done = node.get(&origin.url(name), &output(node)).run();
    expect_right(node, &done, &sha256(&content));
}

/// The names of the cached files.
fn cached(node: &Node<'_>) -> Vec<String> {
    let tasks = node.json("tasks").unwrap();
    let urls = tasks.as_array().unwrap().iter();
    let names = urls.filter_map(|task| task["url"].as_str()?.rsplit('/').next());
    names.map(str::to_owned).collect()
}

#[test]
fn an_idle_cache_yields_to_other_programs() {
    let Some(_turn) = share_turn(&["nginx", "mount", "umount"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let (host, origin) = (&lab.hosts()[0], Origin::start(lab.source()));
    let mut node = Node::new(host, Options::default());
    let (data, config) = (node.data().to_owned(), host.dir().join("dfnode.toml"));
    let _disk = Disk::small(&data, 64);
    fs::write(&config, "").unwrap();
    // The node must not use the output in place of its cache.
    node.restart_with(&[
        "--no-hard-links",
        "--cache-size=60M",
        "--config",
        config.to_str().unwrap(),
    ]);
    download(&node, &origin, "older", 10 * MIB);
    download(&node, &origin, "newer", 10 * MIB);
    let root = data.join("root");
    fs::create_dir_all(root.join("var/lib/kubelet")).unwrap();
    let doctor = || Job::new(node.command(&["doctor", "--root", root.to_str().unwrap()])).run();
    let page = doctor();
    assert!(
        page.code == Some(1) && page.stdout.contains("kubelet evicts pods"),
        "{page:#?}"
    );

    fs::write(&config, "keep-free = '50%'").unwrap();
    Job::new(node.command(&["reload"]))
        .run()
        .expect_success("reload");
    let page = doctor().stdout;
    assert!(
        page.contains("leaves 32.00 MiB") && !page.contains("kubelet"),
        "{page}"
    );

    let is_half_free = || {
        let disk = rustix::fs::statvfs(&data).unwrap();
        disk.f_bavail * 2 >= disk.f_blocks
    };
    fs::write(data.join("theirs"), vec![1; 14 * MIB]).unwrap();
    wait_until("the eviction", || is_half_free() && cached(&node).len() < 2);
    assert_eq!(cached(&node), ["newer"]);

    fs::write(data.join("theirs"), vec![1; 34 * MIB]).unwrap();
    wait_until("the last eviction", || cached(&node).is_empty());
    download(&node, &origin, "uncached", MIB);
    assert!(node.log().contains("streaming it"), "{}", node.log());
    assert!(doctor().stdout.contains("needs more than 32.00 MiB"));
}

#[test]
fn one_command_empties_the_cache() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let (node, origin) = (started(&lab.hosts()[0], &[]), Origin::start(lab.source()));
    download(&node, &origin, "one", 100_000);
    download(&node, &origin, "two", 200_000);
    let rm = |args| Job::new(node.command(args)).run();
    assert_eq!(rm(&["rm", "--all", "--cluster"]).code, Some(2));
    wait_until("the callers' end", || {
        node.status().unwrap()["downloads"] == 0
    });
    assert_eq!(summary(&rm(&["rm", "--all", "--json"]))["removed"], 2);
    assert!(cached(&node).is_empty());
    assert!(rm(&["rm", "--all"]).stdout.contains("the cache is empty"));
}

#[test]
fn a_download_in_use_has_the_lower_floor() {
    let Some(_turn) = share_turn(&["nginx", "mount", "umount"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    let data = node.data().to_owned();
    let _disk = Disk::small(&data, 100);
    // These are the chart's defaults.
    node.restart_with(&[
        "--keep-free=20%",
        "--keep-free-in-use=16%",
        "--overridable=keep-free",
    ]);
    let leave_free = |permille: usize| {
        fs::write(data.join("theirs"), "").unwrap();
        let disk = rustix::fs::statvfs(&data).unwrap();
        let free = usize::try_from(disk.f_bavail * disk.f_frsize).unwrap();
        fs::write(data.join("theirs"), vec![1; free - permille * MIB / 10]).unwrap();
    };
    let run = |args: &[&str]| Job::new(node.command(args)).run();
    let is_full = || run(&["status", "--json"]).stdout.contains("disk-full");
    leave_free(180);
    download(&node, &origin, "layer", MIB);
    assert_eq!(cached(&node), ["layer"]);
    wait_until("the idle file's eviction", || cached(&node).is_empty());

    leave_free(140);
    wait_until("the error", is_full);
    leave_free(155);
    wait_until("the error's end", || !is_full());
    let page = run(&["doctor"]).stdout;
    assert!(
        page.lines()
            .any(|it| it.split_whitespace().take(2).eq(["note", "disk"])),
        "{page}"
    );

    leave_free(180);
    run(&["config", "set", "--cluster", "keep-free=20%"]).expect_success("config set");
    wait_until("the operator's floor", is_full);
}
