//! A host that may have a daemon, beside a peer that has one.

use std::fs;
use std::process::Command;

use dfnode_tests::lab::{Finished, Job};

use crate::fixture::{Cluster, Node};

const CONFIG_FILE: &str = "dfnode.toml";

pub(super) struct Scene {
    pub(super) cluster: Cluster,
    has_daemon: bool,
}

/// The text that a host's file has for `key`.
pub(super) fn value(node: &Node, key: &str) -> String {
    table_of(node)[key].as_str().unwrap().to_owned()
}

fn table_of(node: &Node) -> toml::Table {
    fs::read_to_string(node.path(CONFIG_FILE))
        .unwrap()
        .parse()
        .unwrap()
}

/// Changes a host's file. A key without a value is removed.
fn edit(node: &Node, lines: &[&str]) {
    let mut table = table_of(node);
    for line in lines {
        if table.remove(*line).is_none() {
            table.extend(line.parse::<toml::Table>().unwrap());
        }
    }
    fs::write(node.path(CONFIG_FILE), table.to_string()).unwrap();
}

impl Scene {
    pub(super) fn new(has_daemon: bool) -> Self {
        let cluster = Cluster::prepare(&["api-upstream = ['source.test']", ""]);
        cluster.start_first(1);
        Self {
            cluster,
            has_daemon,
        }
    }

    pub(super) fn peer(&self) -> &Node {
        &self.cluster.nodes[0]
    }

    pub(super) fn host(&self) -> &Node {
        &self.cluster.nodes[1]
    }

    pub(super) fn of_peer(&self, key: &str) -> String {
        value(self.peer(), key)
    }

    /// Restarts the peer with other settings.
    pub(super) fn set_peer(&self, lines: &[&str]) {
        self.peer().stop();
        edit(self.peer(), lines);
        self.peer().start();
    }

    /// Changes the host's settings, and starts its daemon if it has one.
    pub(super) fn set(&self, lines: &[&str]) {
        edit(self.host(), lines);
        if self.has_daemon {
            self.host().start();
        }
    }

    /// A command on the host, whose variables name no hub.
    pub(super) fn command(&self, args: &[&str]) -> Command {
        let mut command = self.host().command(&args[..1]);
        // Without this flag, it would also look for a node in the machine's temporary folders.
        command
            .arg("--data")
            .arg(self.host().data())
            .args(&args[1..]);
        command.env_remove("HF_ENDPOINT").env("DFNODE_LINGER", "0s");
        command
    }

    pub(super) fn run(&self, args: &[&str]) -> Finished {
        Job::new(self.command(args)).run()
    }

    /// Runs a command that must succeed and say `words`.
    pub(super) fn expect(&self, args: &[&str], words: &str) -> String {
        let (done, has_daemon) = (self.run(args), self.has_daemon);
        assert!(
            done.code == Some(0) && done.stderr.contains(words),
            "{args:?} should say {words:?}; daemon: {has_daemon}; {done:#?}"
        );
        done.stdout
    }

    pub(super) fn read(&self, url: &str) -> String {
        self.expect(&["get", url, "-o", "-"], "")
    }
}
