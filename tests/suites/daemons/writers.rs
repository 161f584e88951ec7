//! `get` keeps what is right, and waits for other writers. `e2e stores::outputs` compares folders with other tools.

use std::fs::{self, File};
use std::path::Path;

use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::Process;
use dfnode_tests::wait::wait_until;
use rustix::process::Signal;

use crate::fixture::{Cluster, Node};

fn start(node: &Node, args: &[&str], log: &str) -> Process {
    Process::start(&mut node.command(args), Path::new(&node.path(log)))
}

fn start_waiting(node: &Node, args: &[&str]) -> Process {
    let get = start(node, args, "waiting.log");
    wait_until("the note", || get.log().contains("waiting for another"));
    get
}

#[test]
fn a_waiting_command_finds_its_file_right() {
    let cluster = Cluster::start(&[""]);
    let ([node], content) = (cluster.each(), noise(1, 3_000_000));
    let url = cluster.source.publish("file", &content);
    let mut first = start(node, &["get", &url, "-o", "out", "--local-limit=1M"], "log");
    wait_until("the download", || node.tasks() == 1);
    first.signal(Signal::STOP);
    let mut second = start_waiting(node, &["get", &url, "-o", "out"]);
    wait_until("the reminder", || second.log().contains("still waiting"));
    assert!(second.log().contains("suspended"), "{}", second.log());
    first.signal(Signal::CONT);
    assert!(first.wait().success() && second.wait().success());
    assert!(second.log().contains("out: unchanged"), "{}", second.log());
    assert!(fs::read(node.path("out")).unwrap() == content);
}

#[test]
fn the_hub_librarys_lock_is_waited_for() {
    let cluster = Cluster::start(&[""]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    let id = hub.commit("team/model", &[("a", b"{}")]);
    let file = node.path(&format!("hub/models--team--model/snapshots/{id}/a"));
    let get = ["get", "hf://team/model", "--hub-cache", "-o", "hub"];
    node.ok(&get);
    let blob = fs::canonicalize(&file).unwrap();
    let digest = blob.file_name().unwrap().display();
    let lock = node.path(&format!("hub/.locks/models--team--model/{digest}.lock"));
    let lock = File::open(lock).unwrap();
    lock.lock().unwrap();
    // A complete cache needs no lock.
    node.ok(&get);

    fs::remove_file(&blob).unwrap();
    let mut waiting = start_waiting(node, &get);
    fs::write(&blob, "{}").unwrap();
    lock.unlock().unwrap();
    assert!(waiting.wait().success());
    assert!(waiting.log().contains("unchanged"), "{}", waiting.log());
}

#[test]
fn a_single_file_with_its_digest_stays() {
    let cluster = Cluster::start(&[""]);
    let ([node], content) = (cluster.each(), noise(2, 2_000_000));
    let (url, out) = (cluster.source.publish("file", &content), node.path("out"));
    cluster.source.hub.commit("team/model", &[("w", &content)]);
    let digest = format!("--digest=sha256:{}", sha256(&content));
    for source in [&[url.as_str(), &digest][..], &["hf://team/model/w"]] {
        for (there, is_right) in [(content.clone(), true), (noise(3, content.len()), false)] {
            fs::write(&out, there).unwrap();
            let done = node.run(&[&["get", "-o", "out"], source].concat());
            done.expect_success("get");
            assert_eq!(done.stderr.contains("unchanged"), is_right, "{done:#?}");
            assert!(fs::read(&out).unwrap() == content);
        }
    }
}

#[test]
fn a_small_files_stray_draft_is_removed() {
    let cluster = Cluster::start(&[""]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    hub.commit("team/model", &[("sub/a", b"{}")]);
    fs::create_dir_all(node.path("out/sub")).unwrap();
    let there = [
        (".a.0123456789abcdef.dfnode-part", 1, false),
        (".locked.0123456789abcdef.dfnode-part", 1, true),
        (".locked.dfnode-lock", 1, true),
        (".large.0123456789abcdef.dfnode-part", 100_000, true),
        (".users.dfnode-part", 1, true),
    ];
    let path = |name| node.path(&format!("out/sub/{name}"));
    for (name, length, _) in there {
        fs::write(path(name), vec![0; length]).unwrap();
    }
    node.ok(&["get", "hf://team/model", "-o", "out"]);
    for (name, _, stays) in there {
        assert_eq!(fs::exists(path(name)).unwrap(), stays, "{name}");
    }
}
