//! What 2059bc71 keeps beside its cache: the record with shares, names, pins, blocks and settings; references; notes.
//! b56eb0df adds holds and the catalogue. The suite `daemons` covers what the later releases add.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dfnode_store::containerd::BLOBS_FOLDER;
use dfnode_tests::binary::dfnode_path;
use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::cluster::{Cluster, Node, Options, summary};
use dfnode_tests::files::{noise, sha256, tree};
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::releases::{FIFTH, FOURTH, Released, SIXTH, THIRD};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;
use rustix::process::Signal;
use serde_json::Value;

use super::hub::{self, Hub};
use super::{metrics_page, replace};

/// The hub's file that is cached and noted, and the one that containerd holds.
const NOTED: u64 = 1;
const LAYER: u64 = 2;
/// The commands that print the record, and some others.
const LISTS: [&[&str]; 9] = [
    &["shares"],
    &["jobs"],
    &["block"],
    &["config", "list"],
    &["audit"],
    &["hosts"],
    &["ls"],
    &["tasks"],
    &["status"],
];

/// The output of a command that must succeed.
fn ok(node: &Node<'_>, args: &[&str]) -> String {
    let done = Job::new(node.command(args)).run();
    done.expect_success(&args.join(" "))
        .stdout
        .trim()
        .to_owned()
}

/// One of each kind of entry in the record.
struct Entries {
    /// Addresses and names, with what was shared under each.
    shares: Vec<(String, PathBuf)>,
    pinned: String,
    blocked: String,
    seed: u64,
}

impl Entries {
    fn write(node: &Node<'_>, origin: &Origin, seed: u64) -> Self {
        let dir = node.host().dir().join(format!("shared-{seed}"));
        fs::create_dir_all(dir.join("folder")).unwrap();
        for (number, name) in (10 * seed..).zip(["folder/weights", "file", "secret", "copied"]) {
            fs::write(dir.join(name), noise(number, 600_000)).unwrap();
        }
        let name = format!("team/model-{seed}");
        let kinds = [
            ("folder", &["--name", &name][..]),
            ("file", &[]),
            ("secret", &["--secret"]),
            ("copied", &["--copy"]),
        ];
        let mut shares = vec![(format!("dfnode://{name}"), dir.join("folder"))];
        for (file, flags) in kinds {
            let path = dir.join(file);
            let address = ok(node, &[&["share", path.to_str().unwrap()], flags].concat());
            shares.push((address, path));
        }
        let [pinned, blocked] = ["pinned", "blocked"].map(|name| {
            let name = format!("{name}-{seed}");
            origin.publish(&name, &noise(seed, 400_000));
            origin.url(&name)
        });
        ok(node, &["pin", &pinned, "--hosts", "all", "--wait"]);
        ok(node, &["block", &blocked, "--reason", "it was recalled"]);
        ok(
            node,
            &["config", "set", "--cluster", &format!("cache-size={seed}G")],
        );
        Self {
            shares,
            pinned,
            blocked,
            seed,
        }
    }

    fn expect_in_force(&self, node: &Node<'_>) {
        wait_until("the setting", || {
            node.status().unwrap()["cache_limit"] == self.seed * 1_000_000_000
        });
        node.wait_until_printed(&["block"], &self.blocked);
        let refused = node.get(&self.blocked, &output(node)).run();
        let is_blocked = refused.code == Some(9) && refused.stderr.contains("it was recalled");
        assert!(is_blocked, "{refused:#?}");
        node.wait_until_printed(&["jobs"], &self.pinned);
        wait_until("the pin", || {
            let job: Value =
                serde_json::from_str(&ok(node, &["jobs", &self.pinned, "--json"])).unwrap();
            let hosts = job["hosts"].as_array().unwrap().iter();
            Some(hosts.filter(|host| host["ready"] == true).count()) == node.members()
        });
        ok(node, &["has", &self.pinned]);
        let done = node
            .get_with(&self.pinned, &output(node), &["--no-source"])
            .run();
        expect_right(node, &done, &sha256(&noise(self.seed, 400_000)));
        for (address, shared) in &self.shares {
            let dir = tempfile::tempdir_in(node.host().dir()).unwrap();
            let copy = dir.path().join("copy");
            ok(node, &["get", address, "-o", copy.to_str().unwrap()]);
            assert_eq!(tree(&copy), tree(shared), "{address}");
        }
    }
}

/// The paths of all fields in the JSON of [`LISTS`].
fn fields(node: &Node<'_>) -> BTreeSet<String> {
    let printed = LISTS.map(|args| {
        let text = ok(node, &[args, &["--json"]].concat());
        let values = serde_json::Deserializer::from_str(&text).into_iter::<Value>();
        (
            args.join(" "),
            values.map(Result::unwrap).collect::<Value>(),
        )
    });
    let (mut left, mut all) = (printed.to_vec(), BTreeSet::new());
    while let Some((path, value)) = left.pop() {
        if let Value::Array(items) = value {
            left.extend(items.into_iter().map(|item| (format!("{path}[]"), item)));
        } else if let Value::Object(fields) = value {
            left.extend(
                fields
                    .into_iter()
                    .map(|(name, field)| (format!("{path}.{name}"), field)),
            );
        }
        all.insert(path);
    }
    all
}

/// Writes a layer into containerd's store, old enough for the node to offer it.
fn write_layer(root: &Path) {
    let (blobs, layer) = (root.join(BLOBS_FOLDER), hub::content(LAYER));
    fs::create_dir_all(&blobs).unwrap();
    let path = blobs.join(sha256(&layer));
    fs::write(&path, layer).unwrap();
    File::open(path)
        .unwrap()
        .set_modified(SystemTime::UNIX_EPOCH)
        .unwrap();
}

fn wait_for_layer(node: &Node<'_>) {
    wait_until("the offered layer", || {
        metrics_page(node).contains("\ndfnode_containerd_layers 1\n")
    });
}

fn expect_layer(node: &Node<'_>, hub: &Hub) {
    let url = format!("hf://org/model/{LAYER}");
    let done = node
        .get_with(&url, &output(node), &["--endpoint", &hub.url])
        .run();
    expect_right(node, &done, &sha256(&hub::content(LAYER)));
    assert_eq!(summary(&done)["from_source"], 0, "{done:#?}");
}

#[test]
fn the_third_releases_folder_opens_whole() {
    expect_folder_to_open_whole(THIRD);
}

#[test]
fn the_fourth_releases_folder_opens_whole() {
    expect_folder_to_open_whole(FOURTH);
}

#[test]
fn the_fifth_releases_folder_opens_whole() {
    expect_folder_to_open_whole(FIFTH);
}

#[test]
fn the_sixth_releases_folder_opens_whole() {
    expect_folder_to_open_whole(SIXTH);
}

fn expect_folder_to_open_whole(commit: &str) {
    let Some((_turn, released)) = share_turn(&["nginx", "curl"]).zip(Released::find(commit)) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let (mut origin, hub) = (Origin::start(lab.source()), Hub::start(&lab));
    let mut node = Node::new(&lab.hosts()[0], hub.options());
    let root = node.host().dir().join("containerd");
    write_layer(&root);
    node.set_env("DFNODE_CONTAINERD_ROOT", root.to_str().unwrap());
    node.set_program(released.program());
    node.start_and_wait();
    hub::read(&node, NOTED, &[]);
    let entries = Entries::write(&node, &origin, 3);
    if commit == SIXTH {
        // It copies shared files into its cache when it stops, so only a restart shows what its folder has.
        replace(&mut node, released.program());
    }
    wait_for_layer(&node);
    origin.stop();
    let kept = |node: &Node<'_>| {
        let status = node.status().unwrap();
        // A reference takes no space in the cache.
        (
            ["peer", "tasks", "cache_bytes"].map(|name| status[name].clone()),
            ok(node, &["audit"]),
        )
    };
    let (before, old_fields) = (kept(&node), fields(&node));

    replace(&mut node, dfnode_path().as_ref());
    wait_for_layer(&node);
    assert_eq!(kept(&node), before);
    expect_layer(&node, &hub);
    entries.expect_in_force(&node);
    let lost = &old_fields - &fields(&node);
    assert!(lost.is_empty(), "{lost:#?}");
    drop(hub);
    // Only the notes can say which digest the file has.
    assert!(hub::read(&node, NOTED, &[]) == hub::content(NOTED));

    replace(&mut node, released.program());
    entries.expect_in_force(&node);
    assert!(hub::read(&node, NOTED, &[]) == hub::content(NOTED));
}

#[test]
fn the_fourth_releases_holds_and_catalogue_are_read() {
    expect_holds_and_catalogue(FOURTH);
}

#[test]
fn the_fifth_releases_holds_and_catalogue_are_read() {
    expect_holds_and_catalogue(FIFTH);
}

#[test]
fn the_sixth_releases_holds_and_catalogue_are_read() {
    expect_holds_and_catalogue(SIXTH);
}

fn expect_holds_and_catalogue(commit: &str) {
    let Some((_turn, released)) = share_turn(&["nginx"]).zip(Released::find(commit)) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let mut origin = Origin::start(lab.source());
    fs::create_dir_all(origin.file("tree/set")).unwrap();
    for name in ["tree/set/first", "tree/set/second", "pinned"] {
        origin.publish(name, name.as_bytes());
    }
    let [folder, pinned] = ["tree/set/", "pinned"].map(|name| origin.url(name));
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    node.set_program(released.program());
    node.start_and_wait();
    let [copy, shared] = ["copy", "shared"].map(|name| node.host().dir().join(name));
    ok(&node, &["get", "-r", &folder, "-o", copy.to_str().unwrap()]);
    ok(&node, &["pin", &pinned, "--hosts", "all", "--wait"]);
    fs::write(&shared, "shared").unwrap();
    let address = ok(&node, &["share", "--copy", shared.to_str().unwrap()]);
    fs::remove_file(shared).unwrap();
    origin.stop();
    node.process().signal(Signal::TERM);
    node.process().wait();
    // With its record, a node that cannot read the holds would take them again.
    remove_record(node.data());

    node.set_program(dfnode_path().as_ref());
    node.start_and_wait();
    // Only the catalogue can say which files the folder has.
    ok(&node, &["has", &folder]);
    Job::new(node.command(&["rm", "--all"])).run();
    let removed = Job::new(node.command(&["has", &folder])).run();
    assert_eq!(removed.code, Some(4), "{removed:#?}");
    for (url, content) in [(&pinned, "pinned"), (&address, "shared")] {
        let done = node.get_with(url, &output(&node), &["--no-source"]).run();
        expect_right(&node, &done, &sha256(content.as_bytes()));
    }
}

fn remove_record(data: &Path) {
    let mut entries = fs::read_dir(data).unwrap().map(Result::unwrap);
    let record = entries.find(|entry| entry.file_name().to_string_lossy().starts_with("record-"));
    fs::remove_file(record.unwrap().path()).unwrap();
}

#[test]
fn the_third_release_steers_and_is_steered() {
    steer_each_other(THIRD, |old, new, origin| {
        let said = ok(new, &["config", "set", "--cluster", "max-age=9s"]);
        assert!(said.contains("old-host: is too old to say"), "{said}");
        expect_no_right_for_a_preheater(old, new, origin);
    });
}

#[test]
fn the_fourth_release_steers_and_is_steered() {
    steer_each_other(FOURTH, expect_a_preheat);
}

#[test]
fn the_fifth_release_steers_and_is_steered() {
    steer_each_other(FIFTH, expect_a_preheat);
}

#[test]
fn the_sixth_release_steers_and_is_steered() {
    steer_each_other(SIXTH, expect_a_preheat);
}

fn expect_a_preheat(old: &Node<'_>, new: &Node<'_>, origin: &Origin) {
    origin.publish("preheated", b"content");
    let url = origin.url("preheated");
    ok(new, &["preheat", &url, "--hosts", "old-host", "--wait"]);
    ok(old, &["has", &url]);
}

/// Lets a released node and today's obey each other's entries, and then hands the two to `go_on`.
fn steer_each_other(commit: &str, go_on: fn(&Node<'_>, &Node<'_>, &Origin)) {
    let Some((_turn, released)) = share_turn(&["nginx", "curl"]).zip(Released::find(commit)) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    for (place, name) in ["old-host", "new-host"].into_iter().enumerate() {
        cluster.node_mut(place).set_env("DFNODE_HOST_NAME", name);
    }
    cluster.node_mut(0).set_program(released.program());
    cluster.start_all();
    // Each daemon takes its commands from the other release.
    cluster.node_mut(0).set_program(dfnode_path().as_ref());
    cluster.node_mut(1).set_program(released.program());
    let [old, new] = cluster.nodes() else {
        unreachable!("two were made")
    };
    for (seed, writer, reader, name) in [(3, old, new, "new-host"), (4, new, old, "old-host")] {
        writer.wait_until_printed(&["hosts"], name);
        let entries = Entries::write(writer, &origin, seed);
        entries.expect_in_force(reader);
        writer.wait_until_printed(&["status", "--all"], name);
        for list in LISTS {
            ok(writer, list);
        }
        ok(writer, &["unblock", &entries.blocked]);
        wait_until("the block's end", || {
            reader.get(&entries.blocked, &output(reader)).run().code == Some(0)
        });
    }
    cluster.node_mut(1).set_program(dfnode_path().as_ref());
    go_on(&cluster.nodes()[0], &cluster.nodes()[1], &origin);
}

/// The released node refuses the token and can revoke it, and a preheat does not wait for that node.
fn expect_no_right_for_a_preheater(old: &Node<'_>, new: &Node<'_>, origin: &Origin) {
    origin.publish("preheated", b"content");
    let (url, token) = (
        origin.url("preheated"),
        ok(new, &["access", "grant", "harbor", "--role", "preheater"]),
    );
    let run = |node: &Node<'_>, args: &[&str]| {
        Job::new(node.command(&[args, &["--access-key", &token]].concat())).run()
    };
    old.wait_until_printed(&["access", "list"], "harbor");
    for args in [&["pin", &url][..], &["block", &url], &["audit"]] {
        let refused = run(old, args);
        assert!(refused.stderr.contains("has expired"), "{refused:#?}");
    }
    let done = run(new, &["preheat", &url, "--wait"]);
    assert!(
        done.code == Some(0) && done.stderr.contains("run no daemon: old-host"),
        "{done:#?}"
    );
    let named = run(new, &["preheat", &url, "--hosts", "old-host"]);
    assert!(
        named
            .stderr
            .contains("old-host runs a dfnode that is too old"),
        "{named:#?}"
    );
    ok(old, &["access", "revoke", "harbor"]);
    new.wait_until_printed(&["access", "list"], "revoked");
}

#[test]
fn a_rolling_upgrade_protects_shares_and_pins() {
    let Some((_turn, released)) = share_turn(&["nginx"]).zip(Released::find(THIRD)) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let mut origin = Origin::start(lab.source());
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    for (place, name) in ["sharer", "replica"].into_iter().enumerate() {
        cluster.node_mut(place).set_env("DFNODE_HOST_NAME", name);
        cluster.node_mut(place).set_program(released.program());
    }
    cluster.start_all();
    let (sharer, model) = (&cluster.nodes()[0], noise(1, 2_000_000));
    sharer.wait_until_printed(&["hosts"], "replica");
    let (entries, path) = (
        Entries::write(sharer, &origin, 3),
        sharer.host().dir().join("model"),
    );
    fs::write(&path, &model).unwrap();
    let flags = ["--name", "kept", "--copy", "--replicas", "1", "--wait"];
    ok(
        sharer,
        &[&["share", path.to_str().unwrap()], &flags[..]].concat(),
    );
    origin.stop();
    for (place, other) in ["replica", "sharer"].into_iter().enumerate() {
        replace(cluster.node_mut(place), dfnode_path().as_ref());
        cluster.nodes()[place].wait_until_printed(&["hosts"], other);
        entries.expect_in_force(&cluster.nodes()[place]);
    }

    // 2059bc71 gives up all copies under this setting.
    ok(
        &cluster.nodes()[0],
        &["config", "set", "--cluster", "cache-size=500K"],
    );
    for place in 0..2 {
        let node = cluster.node_mut(place);
        node.wait_until_printed(&["status", "--json"], "more than the cache-size");
        Job::new(node.command(&["rm", "--all"])).run();
        ok(node, &["has", &entries.pinned]);
        ok(node, &["has", "dfnode://kept"]);
        expect_right(
            node,
            &node.get("dfnode://kept", &output(node)).run(),
            &sha256(&model),
        );
    }
}
