//! Large outputs that the node writes by itself, and that then stand in for the cache file.

mod hung;

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;

use dfnode_tests::checks::{ONE_COPY, expect_copies, expect_right, output};
use dfnode_tests::cluster::{Cluster, Node, Options, dfnode, summary};
use dfnode_tests::disks::one_disk::{NAME, OneDisk, PROGRAMS};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Job, Lab, Process, Shape, share_turn, take_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;
use rustix::process::Signal;

/// Runs `test` with a node on an ext4 of its own.
fn on_one_disk(test: impl FnOnce(&mut OneDisk<'_>)) {
    if let Some(_turn) = share_turn(PROGRAMS) {
        let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
        test(&mut OneDisk::start(&lab));
    }
}

fn metrics(node: &Node<'_>) -> String {
    let mut curl = node.host().command("curl");
    curl.args(["-sSf", "http://127.0.0.1:65002/metrics"]);
    Job::new(curl).run().stdout
}

fn expect_outcome(node: &Node<'_>, outcome: &str) {
    let series = format!("dfnode_large_outputs_total{{outcome=\"{outcome}\"}}");
    wait_until(&series, || metrics(node).contains(&series));
}

/// The space that the files in the cache take.
fn cache_bytes(node: &Node<'_>) -> usize {
    let files = fs::read_dir(node.data().join("cache")).unwrap();
    let files = files.filter_map(|file| file.ok()?.metadata().ok());
    usize::try_from(files.map(|file| file.blocks() * 512).sum::<u64>()).unwrap()
}

/// Whether the node has a file open in `folder`.
fn holds_a_file_in(node: &mut Node<'_>, folder: &Path) -> bool {
    let open = fs::read_dir(format!(
        "/proc/{}/fd",
        node.process().pid().as_raw_nonzero()
    ))
    .unwrap();
    let mut paths = open.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    paths.any(|path| path.starts_with(folder))
}

/// Starts a slow download, and waits until a third of it has arrived.
fn begin(scene: &OneDisk<'_>, name: &str) -> Process {
    let mut get = scene.node.get_command(&scene.url, &scene.path(name));
    let log = scene.node.host().dir().join("get.log");
    let get = Process::start(get.args(["--local-limit", "12M"]), &log);
    let done = || scene.node.json("tasks").unwrap()[0]["done"].as_u64();
    wait_until("a third", || done() > Some(scene.content.len() as u64 / 3));
    get
}

#[test]
fn the_disk_grows_by_one_length() {
    let Some(_turn) = take_turn(PROGRAMS) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let mut scene = OneDisk::start(&lab);
    let used = || {
        let disk = rustix::fs::statvfs(scene.disk.path()).unwrap();
        usize::try_from((disk.f_blocks - disk.f_bfree) * disk.f_frsize).unwrap()
    };
    // A script, because a file that is open for writing cannot be executed.
    let mut content = b"#!/bin/sh\nexit 0\n".to_vec();
    content.extend(&scene.content);
    scene.origin.publish("script", &content);
    let (before, out, url) = (used(), scene.path("out"), scene.origin.url("script"));
    let args = [
        "--local-limit=60M",
        &format!("--digest=sha256:{}", sha256(&content)),
    ];
    scene
        .node
        .get_with(&url, &out, &args)
        .run()
        .expect_success("get");
    fs::set_permissions(&out, fs::Permissions::from_mode(0o700)).unwrap();
    assert!(Command::new(&out).status().unwrap().success());
    // The node frees the blocks that arrived before the draft was offered.
    wait_until("a growth of less than 1.1 lengths", || {
        scene.disk.write_back();
        used() - before < content.len() * 11 / 10
    });
    assert!(fs::read(&out).unwrap() == content);
    expect_outcome(&scene.node, "written-once");

    // `gzip` deletes its input, which the cache then takes over.
    let zipped = Command::new("gzip").arg("-1").arg(&out).status();
    assert!(zipped.unwrap().success());
    let outputs = scene.path("");
    wait_until("the release", || {
        !holds_a_file_in(&mut scene.node, &outputs)
    });
    let again = scene.node.get(&url, &out).run();
    assert_eq!(summary(&again)["from_cache"], content.len());
    assert!(fs::read(&out).unwrap() == content);
}

#[test]
fn an_output_serves_after_a_restart() {
    on_one_disk(|scene| {
        scene.get("first");
        scene.node.restart_with(&[]);
        assert!(cache_bytes(&scene.node) < scene.content.len() / 2);
        scene.origin.forget();
        scene.get("second");
        assert!(scene.origin.copies(NAME).body_bytes < 100);
        expect_outcome(&scene.node, "cached");
    });
}

#[test]
fn a_medium_file_is_written_once_if_the_node_can_open_it() {
    on_one_disk(|scene| {
        let content = noise(74, 20_000_000);
        scene.origin.publish("medium", &content);
        let url = scene.origin.url("medium");
        let get = |scene: &OneDisk<'_>, script: &str| {
            let mut get = scene.node.host().command("unshare");
            get.args(["--mount", "sh", "-ec", script, "sh"]);
            get.arg(scene.node.program())
                .arg(&url)
                .arg(scene.node.data());
            get.current_dir(scene.path(""));
            Job::new(get).run().expect_success(script);
        };
        let plain = r#"env -i "$1" get "$2" --data "$3" --local-limit=40M -o"#;
        get(scene, &format!("{plain} out"));
        expect_outcome(&scene.node, "written-once");
        wait_until("one copy", || cache_bytes(&scene.node) < content.len() / 2);

        // The caller's namespace has ended, and its mounts with it.
        fs::rename(scene.path("out"), scene.path("renamed")).unwrap();
        let records = scene.node.data().join("cache");
        wait_until("the record of the new name", || {
            let files = fs::read_dir(&records).unwrap().flatten();
            let mut texts = files.filter_map(|file| fs::read(file.path()).ok());
            texts.any(|text| text.ends_with(b"/renamed"))
        });
        scene.node.restart_with(&[]);
        let again = scene.node.get(&url, &scene.path("out")).run();
        assert_eq!(summary(&again)["from_cache"], content.len());

        // The path leads to the output only in the caller's own namespace, as in a container.
        scene.node.forget(&url);
        let hidden = format!("mkdir real seen; mount --bind real seen; {plain} seen/out");
        get(scene, &hidden);
        expect_outcome(&scene.node, "unreachable");
        scene.node.restart_with(&[]);
        let again = scene.node.get(&url, &scene.path("again")).run();
        assert_eq!(summary(&again)["from_cache"], content.len());
        for name in ["out", "real/out", "again"] {
            assert!(fs::read(scene.path(name)).unwrap() == content);
        }
    });
}

#[test]
fn an_overwritten_output_does_not_count_as_cached() {
    on_one_disk(|scene| {
        let out = scene.get("out");
        let has = || {
            let done = scene.node.command(&["has", &scene.url]).output();
            done.unwrap().status.code()
        };
        assert_eq!(has(), Some(0));
        let edited = File::options().write(true).open(out).unwrap();
        edited.write_all_at(b"edited", 60_000_000).unwrap();
        wait_until("a no", || has() == Some(4));
    });
}

#[test]
fn the_flag_keeps_a_copy_in_the_cache() {
    on_one_disk(|scene| {
        scene.node.restart_with(&["--no-hard-links"]);
        scene.get("out");
        assert!(cache_bytes(&scene.node) >= scene.content.len());
        expect_outcome(&scene.node, "disabled");
    });
}

#[test]
fn two_callers_at_once_share_one_copy() {
    on_one_disk(|scene| {
        let mut first = begin(scene, "first");
        scene.get("second");
        assert!(first.wait().success(), "{}", first.log());
        assert!(fs::read(scene.path("first")).unwrap() == scene.content);
        assert!(scene.origin.copies(NAME).body_bytes < scene.content.len() as u64 * 11 / 10);
        expect_outcome(&scene.node, "second-caller");
    });
}

#[test]
fn a_download_resumes_without_its_draft() {
    on_one_disk(|scene| {
        for is_node_restarted in [false, true] {
            scene.reset();
            drop(begin(scene, "out"));
            if is_node_restarted {
                scene.node.restart_with(&[]);
            }
            let done = scene.node.get(&scene.url, &scene.path("out")).run();
            let kept = summary(&done)["from_cache"].as_u64().unwrap();
            assert!(kept >= scene.content.len() as u64 / 3, "{done:#?}");
            assert!(fs::read(scene.path("out")).unwrap() == scene.content);
        }
    });
}

#[test]
fn a_download_goes_on_in_its_draft_after_a_crash() {
    on_one_disk(|scene| {
        for is_get_killed in [true, false] {
            scene.reset();
            scene.origin.forget();
            let mut get = begin(scene, "out");
            // The index takes the digests within a second.
            let done = || scene.node.json("tasks").unwrap()[0]["done"].as_u64();
            wait_until("two thirds", || {
                done() > Some(scene.content.len() as u64 * 2 / 3)
            });
            get.signal(Signal::STOP);
            scene.node.kill();
            scene.node.start_and_wait();
            if is_get_killed {
                get.kill();
                scene.get("out");
            } else {
                get.signal(Signal::CONT);
                assert!(get.wait().success(), "{}", get.log());
                assert!(fs::read(scene.path("out")).unwrap() == scene.content);
            }
            let read = scene.node.status().unwrap()["from_source"]
                .as_u64()
                .unwrap();
            assert!(
                read < scene.content.len() as u64 * 2 / 3,
                "{read}\n{}",
                metrics(&scene.node)
            );
            assert_eq!(fs::read_dir(scene.path("")).unwrap().count(), 1);
            assert!(cache_bytes(&scene.node) < scene.content.len() / 3);
        }
    });
}

#[test]
fn a_damaged_draft_is_replaced() {
    on_one_disk(|scene| {
        let mut first = begin(scene, "first");
        let open = fs::read_dir(format!("/proc/{}/fd", first.pid().as_raw_nonzero())).unwrap();
        let is_draft = |it: &std::path::PathBuf| {
            let is_inside = |to: &Path| {
                to.starts_with(scene.path("")) && to.extension() != Some("dfnode-lock".as_ref())
            };
            it.is_file() && fs::read_link(it).is_ok_and(|to| is_inside(&to))
        };
        let draft = open.map(|file| file.unwrap().path()).find(is_draft);
        let draft = File::options().write(true).open(draft.unwrap()).unwrap();
        draft.write_all_at(&vec![0; 1 << 20], 15 << 20).unwrap();
        scene.get("second");
        assert!(first.wait().success(), "{}", first.log());
        assert!(fs::read(scene.path("first")).unwrap() == scene.content);
    });
}

#[test]
fn a_get_without_a_daemon_shares_a_file_that_gets_no_room() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let (origin, content) = (Origin::start(lab.source()), noise(73, 24_000_000));
    origin.publish("file", &content);
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    cluster.node_mut(0).start_and_wait();
    let (peer, host, url) = (&cluster.nodes()[0], &lab.hosts()[1], origin.url("file"));
    let out = host.dir().join("out");
    let mut get = dfnode(host);
    get.env("DFNODE_CACHE_SIZE", "10M");
    get.args(["get", &url, "--linger", "60s", "--join", "peer-a"]);
    get.arg("--cluster-key").arg(lab.dir().join("cluster.key"));
    get.arg("--data").arg(host.dir().join("lone"));
    let _get = Process::start(get.arg("-o").arg(&out), &host.dir().join("get.log"));
    wait_until("the output", || out.exists());
    assert!(fs::read(&out).unwrap() == content);
    let done = peer.get(&url, &output(peer)).run();
    expect_right(peer, &done, &sha256(&content));
    assert!(
        summary(&done)["from_peers"].as_u64() > Some(19_000_000),
        "{done:#?}"
    );
}

#[test]
fn an_edited_output_misleads_nobody() {
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let (origin, content) = (Origin::start(lab.source()), noise(72, 68_000_000));
    origin.publish("file", &content);
    let (cluster, url) = (Cluster::start(&lab), origin.url("file"));
    let (nodes, digest) = (cluster.nodes(), sha256(&content));
    let mine = nodes[0].host().dir().join("mine");
    nodes[0].get(&url, &mine).run().expect_success("get");
    expect_copies(origin.copies("file"), content.len(), ONE_COPY);
    let edited = File::options().write(true).open(&mine).unwrap();
    edited.write_all_at(b"edited", 40_000_000).unwrap();
    edited.set_len(67_000_000).unwrap();
    let expected = fs::read(&mine).unwrap();
    origin.forget();
    for node in nodes.iter().rev() {
        expect_right(node, &node.get(&url, &output(node)).run(), &digest);
        assert!(metrics(node).contains("dfnode_violations_total 0"));
        assert!(!node.log().contains("isolat"), "{}", node.log());
    }
    expect_copies(origin.copies("file"), content.len(), 0.25);
    assert!(fs::read(&mine).unwrap() == expected);
}
