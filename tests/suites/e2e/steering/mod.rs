//! The tests of steering that need real links, registries, users or releases. The suite `daemons` has the others.

mod api;
mod blocks;
mod checkpoints;
mod full_tables;
mod many_files;
mod preheat;
mod private_names;
mod settings;
mod shares;

use std::fs;
use std::path::PathBuf;

use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::lab::{Finished, Job, Lab};
use dfnode_tests::wait::wait_until;
use serde_json::Value;

/// The exit code of a refused command or a blocked download.
const REFUSED: Option<i32> = Some(9);

fn run(node: &Node<'_>, args: &[&str]) -> Finished {
    Job::new(node.command(args)).run()
}

/// The output of a command that must succeed.
fn ok(node: &Node<'_>, args: &[&str]) -> String {
    run(node, args)
        .expect_success(&args.join(" "))
        .stdout
        .clone()
}

fn json(node: &Node<'_>, args: &[&str]) -> Value {
    serde_json::from_str(&ok(node, &[args, &["--json"]].concat())).unwrap()
}

fn has(node: &Node<'_>, name: &str) -> bool {
    let done = run(node, &["has", name]);
    assert!(matches!(done.code, Some(0 | 4)), "{done:#?}");
    done.code == Some(0)
}

/// Whether a server's log means the node's host by this address.
fn is_at(node: &Node<'_>, address: &str) -> bool {
    let host = node.host();
    address == host.v4().to_string() || address == host.v6().to_string()
}

fn config_file(node: &Node<'_>) -> PathBuf {
    node.host().dir().join("dfnode.toml")
}

/// Gives a node its host's name and these settings, for its next start or reload.
fn configure(node: &Node<'_>, settings: &str) {
    let text = format!("host-name = '{}'\n{settings}", node.host().name());
    fs::write(config_file(node), text).unwrap();
}

/// Nodes with the settings for their numbers. None runs yet.
fn prepare(lab: &Lab, settings: impl Fn(usize) -> String) -> Cluster<'_> {
    let mut cluster = Cluster::prepare(lab, &Options::default());
    for index in 0..lab.hosts().len() {
        let node = cluster.node_mut(index);
        configure(node, &settings(index));
        node.set_env("DFNODE_CONFIG", config_file(node).to_str().unwrap());
    }
    cluster
}

/// Starts the first `count` nodes, and waits until all know each other's names.
fn start(cluster: &mut Cluster<'_>, count: usize) {
    (0..count).for_each(|index| cluster.node_mut(index).start());
    for node in &cluster.nodes()[..count] {
        wait_for_hosts(node, count);
    }
}

fn wait_for_hosts(node: &Node<'_>, count: usize) {
    wait_until("the hosts' names", || {
        let hosts = node.json("hosts").unwrap_or_default();
        let hosts = hosts.as_array().into_iter().flatten();
        hosts.filter(|host| host["state"] == "alive").count() == count
    });
}

fn stop(node: &mut Node<'_>) {
    node.process().signal(rustix::process::Signal::TERM);
    node.process().wait();
    node.kill();
}

/// The numbers of the nodes that a job names, if they are ready or if not.
fn hosts_of(job: &Value, cluster: &Cluster<'_>, is_ready: bool) -> Vec<usize> {
    let hosts = job["hosts"].as_array().unwrap().iter();
    let number = |host: &Value| {
        cluster
            .nodes()
            .iter()
            .position(|node| host["name"] == node.host().name())
            .unwrap()
    };
    hosts
        .filter(|host| host["ready"] == is_ready)
        .map(number)
        .collect()
}
