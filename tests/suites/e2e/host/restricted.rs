//! Nodes under resource limits and other restrictions.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use dfnode_tests::binary::{dfnode_path, dfnode_wrapper};
use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::cluster::{Node, Options};
use dfnode_tests::disks::{Disk, run_mount};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;

#[test]
fn a_node_runs_with_an_unwritable_log() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let node = Node::new(&lab.hosts()[0], Options::default());
    let full = File::options().write(true).open("/dev/full").unwrap();
    let mut command = node.command(&["run", "--no-mdns"]);
    let mut running = command.stdin(Stdio::null()).stderr(full).spawn().unwrap();
    let give_up = Instant::now() + Duration::from_secs(20);
    while node.status().is_none() && Instant::now() < give_up {
        thread::sleep(Duration::from_millis(50));
    }
    let is_up = node.status().is_some();
    running.kill().unwrap();
    let ended = running.wait().unwrap();
    assert!(is_up, "{ended}");
}

#[test]
fn files_above_the_size_rlimit_pass_through() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let content = noise(45, 20_000_000);
    origin.publish("file", &content);
    let host = &lab.hosts()[0];
    let mut node = Node::new(host, Options::default());
    // In blocks of 512 bytes.
    node.set_program(&dfnode_wrapper("ulimit -f 20000; exec", host.dir()));
    node.start_and_wait();
    node.set_program(Path::new(dfnode_path()));
    let done = node.get(&origin.url("file"), &output(&node)).run();
    expect_right(&node, &done, &sha256(&content));
    assert!(node.status().is_some(), "{}", node.log());
}

#[test]
fn a_node_raises_its_open_file_limit() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let host = &lab.hosts()[0];
    let mut node = Node::new(host, Options::default());
    node.set_program(&dfnode_wrapper(
        "ulimit -Sn 200; ulimit -Hn 3000; exec",
        host.dir(),
    ));
    node.start_and_wait();
    let pid = node.process().pid().as_raw_nonzero();
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).unwrap();
    let files = limits
        .lines()
        .find(|line| line.starts_with("Max open files"));
    let limits: Vec<_> = files.unwrap().split_whitespace().skip(3).take(2).collect();
    assert_eq!(limits, ["3000", "3000"]);
}

#[test]
fn a_node_starts_without_the_kubernetes_api() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    node.set_env("DFNODE_ZONE_LABEL", "rack");
    node.set_env("KUBERNETES_SERVICE_HOST", "127.0.0.1");
    node.start_and_wait();
    assert_eq!(node.status().unwrap()["zone"], "");
    let log = node.log();
    assert!(log.contains("cannot read the host's labels"), "{log}");
    node.kill();
    fs::write(node.data().join("node-labels"), r#"{"rack": "r7"}"#).unwrap();
    node.start_and_wait();
    assert_eq!(node.status().unwrap()["zone"], "r7");
}

#[test]
fn a_read_only_data_folder_is_reported() {
    let Some(_turn) = share_turn(&["mount", "umount"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    let data = node.data().to_owned();
    let _disk = Disk::small(&data, 32);
    node.start_and_wait();
    node.kill();
    run_mount(&["-o", "remount,ro"], &data);
    let started = Job::new(node.command(&["run", "--no-mdns"])).run();
    assert!(started.code.is_some_and(|code| code != 0), "{started:#?}");
    let says = |word: &str| started.stderr.to_lowercase().contains(word);
    assert!(
        says(&data.display().to_string().to_lowercase()) && says("read-only"),
        "{started:#?}"
    );
}

#[test]
fn a_data_folder_admits_only_one_process() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    node.start_and_wait();
    let first = node.process().pid().as_raw_nonzero().to_string();
    let second = Job::new(node.command(&["run", "--no-mdns", "--listen", "[::]:0"])).run();
    assert!(second.code.is_some_and(|code| code != 0), "{second:#?}");
    let says = |word: &str| second.stderr.contains(word);
    assert!(says("already") && says(&first), "{second:#?}");
    assert!(node.status().is_some(), "the first is undisturbed");
}
