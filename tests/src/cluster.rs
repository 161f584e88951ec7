//! Nodes of one cluster on the hosts of a lab.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use serde_json::Value;

use crate::binary::{debug_path, dfnode_path};
use crate::lab::{Finished, Host, Job, Lab, Process, Usage};
use crate::wait::poll;

/// The default peer port, for UDP and TCP.
pub const PEERS_PORT: &str = "65000";
/// The environment variable that sets the daemons' log level.
const LOG_LEVEL: &str = "DFNODE_E2E_LOG";
/// How long a node may take until it answers.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// How the nodes of a [`Cluster`] are started.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Arguments of `dfnode run` beyond those that the cluster itself needs.
    pub run: Vec<String>,
    /// Environment of `dfnode run`.
    pub env: Vec<(String, String)>,
}

impl Options {
    /// Nodes that write even large files into their caches, where the blocks outlive a killed node.
    pub fn own_copies() -> Self {
        Self {
            run: vec!["--no-hard-links".to_owned()],
            ..Self::default()
        }
    }
}

/// A daemon on each host of a lab. All share one key and join the first. In a lab with zones, each gets its `--zone`.
pub struct Cluster<'lab> {
    nodes: Vec<Node<'lab>>,
}

impl<'lab> Cluster<'lab> {
    /// Starts a node on every host and waits until each sees all of them.
    pub fn start(lab: &'lab Lab) -> Self {
        Self::start_with(lab, &Options::default())
    }

    /// Like [`Cluster::start`], with options.
    pub fn start_with(lab: &'lab Lab, options: &Options) -> Self {
        let mut cluster = Self::prepare(lab, options);
        cluster.start_all();
        cluster
    }

    /// Starts the nodes and waits until each sees all of them.
    pub fn start_all(&mut self) {
        for node in &mut self.nodes {
            node.start();
        }
        self.wait_for_members(self.nodes.len(), START_TIMEOUT);
    }

    /// Makes the key and the nodes; none runs yet.
    pub fn prepare(lab: &'lab Lab, options: &Options) -> Self {
        let key = lab.dir().join("cluster.key");
        write_key(&key);
        let first = lab.hosts()[0].name();
        let nodes = lab.hosts().iter().map(|host| {
            let mut options = options.clone();
            options
                .run
                .extend(["--cluster-key".to_owned(), key.display().to_string()]);
            if host.name() != first {
                options.run.extend(["--join".to_owned(), first.to_owned()]);
            }
            if lab.zones() > 1 {
                let zone = format!("zone-{}", host.zone() + 1);
                options.run.extend(["--zone".to_owned(), zone]);
            }
            Node::new(host, options)
        });
        Self {
            nodes: nodes.collect(),
        }
    }

    /// The nodes, in the order of the hosts.
    pub fn nodes(&self) -> &[Node<'lab>] {
        &self.nodes
    }

    /// Returns the nodes by value.
    pub fn into_nodes(self) -> Vec<Node<'lab>> {
        self.nodes
    }

    /// The node on the host of that number.
    pub fn node_mut(&mut self, index: usize) -> &mut Node<'lab> {
        &mut self.nodes[index]
    }

    /// Waits until every running node counts `members` members, and returns how long that took.
    pub fn wait_for_members(&self, members: usize, timeout: Duration) -> Duration {
        let started = Instant::now();
        for node in self.nodes.iter().filter(|node| node.process.is_some()) {
            while !poll(|| node.members() == Some(members)) {
                assert!(
                    started.elapsed() < timeout,
                    "{} counts {:?} members, not {members}:\n{}",
                    node.host.name(),
                    node.members(),
                    node.log()
                );
            }
        }
        started.elapsed()
    }
}

/// Writes a new cluster key that only its owner can read.
pub fn write_key(path: &Path) {
    fs::write(path, new_key()).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

/// Generates a cluster key.
fn new_key() -> Vec<u8> {
    let made = Command::new(dfnode_path())
        .args(["key", "new"])
        .output()
        .unwrap();
    assert!(made.status.success(), "dfnode key new: {made:?}");
    made.stdout
}

/// `dfnode` on `host`, with a clean environment.
pub fn dfnode(host: &Host) -> Command {
    program_on(host, Path::new(dfnode_path()))
}

fn program_on(host: &Host, program: &Path) -> Command {
    let mut command = host.command("env");
    let home = format!("HOME={}", host.dir().display());
    command.args(["-i", &home, "PATH=/usr/sbin:/usr/bin:/sbin:/bin"]);
    command.arg(program);
    command
}

/// One daemon, running or not, and its data folder.
pub struct Node<'lab> {
    host: &'lab Host,
    options: Options,
    data: PathBuf,
    program: PathBuf,
    process: Option<Process>,
}

impl<'lab> Node<'lab> {
    /// A node on `host`; it does not run yet.
    pub fn new(host: &'lab Host, options: Options) -> Self {
        Self {
            host,
            options,
            data: host.dir().join("data"),
            program: dfnode_path().into(),
            process: None,
        }
    }

    /// Sets a variable of the daemon's environment, for its next start.
    pub fn set_env(&mut self, name: &str, value: &str) {
        self.options.env.push((name.to_owned(), value.to_owned()));
    }

    /// Makes the node lie in this way from its next start. Only a debug build can do that.
    pub fn set_fault(&mut self, fault: &str) {
        self.set_env("DFNODE_TEST_FAULT", fault);
        self.set_program(&debug_path());
    }

    /// Selects another dfnode binary: for commands at once, for the daemon from its next start.
    pub fn set_program(&mut self, program: &Path) {
        program.clone_into(&mut self.program);
    }

    /// The build that runs it.
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// Starts it, or starts it again.
    pub fn start(&mut self) {
        let mut command = self.host.command("env");
        command.args(["-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"]);
        command.arg(format!("HOME={}", self.host.dir().display()));
        // Without a private root, the node would see the images of the machine that runs the tests.
        command.arg("DFNODE_CONTAINERD_ROOT=off");
        if let Ok(level) = env::var(LOG_LEVEL) {
            command.arg(format!("DFNODE_LOG_LEVEL={level}"));
        }
        command.args(
            self.options
                .env
                .iter()
                .map(|(name, value)| format!("{name}={value}")),
        );
        command
            .arg(&self.program)
            .args(["run", "--no-mdns", "--data"])
            .arg(&self.data)
            .args(&self.options.run);
        self.process = Some(Process::start(&mut command, &self.log_file()));
    }

    /// Starts it and waits until it answers; returns how long that took.
    pub fn start_and_wait(&mut self) -> Duration {
        let started = Instant::now();
        self.start();
        while !poll(|| self.status().is_some()) {
            assert!(started.elapsed() < START_TIMEOUT, "{}", self.log());
        }
        started.elapsed()
    }

    /// Stops it if it runs, and starts it with these arguments of `dfnode run` only.
    pub fn restart_with(&mut self, args: &[&str]) {
        if let Some(mut process) = self.process.take() {
            process.signal(rustix::process::Signal::TERM);
            process.wait();
        }
        self.options.run = args.iter().map(|&arg| arg.to_owned()).collect();
        self.start_and_wait();
    }

    /// Waits until the output of `dfnode COMMAND --json` contains `text`.
    pub fn wait_until_shown(&self, command: &str, text: &str) {
        self.wait_until_printed(&[command, "--json"], text);
    }

    /// Waits until the output of `dfnode ARGS…` contains `text`.
    pub fn wait_until_printed(&self, args: &[&str], text: &str) {
        let started = Instant::now();
        loop {
            let printed = self.command(args).output().unwrap().stdout;
            let printed = String::from_utf8_lossy(&printed);
            if printed.contains(text) {
                return;
            }
            let is_in_time = started.elapsed() < Duration::from_secs(90);
            assert!(is_in_time, "no {text} in {printed}\n{}", self.log());
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Kills the process with SIGKILL, so that no handler runs.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// The host it runs on.
    pub fn host(&self) -> &'lab Host {
        self.host
    }

    /// Its data folder.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// The process, for signals and resource usage. Panics while the node does not run.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().unwrap()
    }

    /// The daemon's resource usage since its start.
    pub fn usage(&self) -> Usage {
        self.process.as_ref().unwrap().usage()
    }

    /// Everything it has logged, over all its starts.
    pub fn log(&self) -> String {
        fs::read_to_string(self.log_file()).unwrap_or_default()
    }

    /// `dfnode ARGS… --data DATA`, to be run on this node's host.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = program_on(self.host, &self.program);
        command.args(args).arg("--data").arg(&self.data);
        command
    }

    /// `dfnode get URL -o OUTPUT` with this node's data folder.
    pub fn get(&self, url: &str, output: &Path) -> Job {
        self.get_with(url, output, &[])
    }

    /// Like [`Node::get`], with additional arguments.
    pub fn get_with(&self, url: &str, output: &Path, args: &[&str]) -> Job {
        let mut command = self.get_command(url, output);
        command.args(args);
        Job::new(command)
    }

    /// The command behind [`Node::get`], for tests that start and kill it themselves.
    pub fn get_command(&self, url: &str, output: &Path) -> Command {
        let mut command = self.command(&["get", url, "--json"]);
        command.arg("-o").arg(output);
        command
    }

    /// Like [`Node::get_command`], with the daemon's key, join target and cache size. They apply if the daemon is down.
    pub fn get_as_member(&self, url: &str, output: &Path) -> Command {
        let mut command = self.get_command(url, output);
        for pair in self.options.run.windows(2) {
            match pair[0].as_str() {
                "--cluster-key" | "--join" => drop(command.args(pair)),
                "--cache-size" => drop(command.env("DFNODE_CACHE_SIZE", &pair[1])),
                _ => {}
            }
        }
        command
    }

    /// Removes a file from the node's cache.
    pub fn forget(&self, url: &str) {
        assert!(self.command(&["rm", url]).status().unwrap().success());
    }

    /// Returns the output of `dfnode WORD --json`, or `None` if the command fails.
    pub fn json(&self, word: &str) -> Option<Value> {
        let output = self.command(&[word, "--json"]).output().unwrap();
        output
            .status
            .success()
            .then(|| serde_json::from_slice(&output.stdout).unwrap())
    }

    /// `dfnode status --json`.
    pub fn status(&self) -> Option<Value> {
        self.json("status")
    }

    /// The node's peer id.
    pub fn peer_id(&self) -> String {
        let status = self.status().unwrap();
        status["peer"]
            .as_str()
            .unwrap_or_else(|| panic!("no peer in {status:#}"))
            .to_owned()
    }

    /// How many members it counts, itself included.
    pub fn members(&self) -> Option<usize> {
        let status = self.status()?;
        let peers = status["peers"].as_u64()?;
        usize::try_from(peers + 1).ok()
    }

    fn log_file(&self) -> PathBuf {
        self.host.dir().join("dfnode.log")
    }
}

/// The summary that `dfnode get --json` printed.
pub fn summary(finished: &Finished) -> Value {
    serde_json::from_str(&finished.stdout).unwrap_or_else(|error| panic!("{error}: {finished:#?}"))
}

/// Part of the status of a node without problems.
pub const NO_WARNINGS: &str = r#""warnings": []"#;

/// Starts `dfnode run ARGS…` on `host`.
pub fn started<'lab>(host: &'lab Host, args: &[&str]) -> Node<'lab> {
    let mut node = Node::new(host, Options::default());
    node.restart_with(args);
    node
}
