//! A cluster of three node processes on loopback, each with its proxy.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dfnode_tests::binary::dfnode_path;
use rustls::ServerConfig;
use tempfile::TempDir;

use crate::tls::Authority;

/// Hosts that ask at once.
pub(crate) const HOSTS: usize = 3;
/// The certificates that curl trusts: those of the tests' authority and of the proxies.
pub(crate) const TRUSTED: &str = "trusted.pem";
/// The time that nodes have to start and find each other.
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// The nodes, and the resources that all rows share.
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    authority: Authority,
    /// The certificate with which servers answer for `localhost`.
    pub(crate) tls: Arc<ServerConfig>,
    folder: TempDir,
}

/// One node with its proxy.
pub(crate) struct Node {
    process: Child,
    /// Its folder.
    pub(crate) data: PathBuf,
    /// The URL of its proxy.
    pub(crate) proxy: String,
    listen: String,
}

impl Cluster {
    /// Starts the nodes and waits until they know each other.
    pub(crate) fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        // Keep the configuration of the user who runs the tests out of them.
        fs::write(folder.path().join("none.toml"), "").unwrap();
        let authority = Authority::create("dfnode tests authority");
        fs::write(folder.path().join("authority.pem"), authority.pem()).unwrap();
        let tls = authority.serving(&["localhost"]);
        let mut cluster = Self {
            nodes: Vec::new(),
            authority,
            tls,
            folder,
        };
        for host in 0..HOSTS {
            let join = cluster.nodes.first().map(|first| first.listen.clone());
            let node = Node::start(&cluster, &format!("host-{host}"), join.as_deref(), &[]);
            cluster.nodes.push(node);
        }
        let mut trusted = cluster.authority.pem();
        for node in &cluster.nodes {
            node.wait_for_peers(&cluster, HOSTS - 1);
            trusted += &node.proxy_authority(&cluster);
        }
        fs::write(cluster.folder().join(TRUSTED), trusted).unwrap();
        cluster
    }

    /// A node by its number.
    pub(crate) fn node(&self, host: usize) -> &Node {
        &self.nodes[host]
    }

    /// A folder that is removed with the cluster.
    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The authority that the nodes trust in addition to the system's.
    pub(crate) fn authority(&self) -> &Authority {
        &self.authority
    }

    /// A command without the settings and proxies of whoever runs the tests.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        for (name, _) in std::env::vars() {
            if name.starts_with("DFNODE_") || name.to_ascii_lowercase().ends_with("_proxy") {
                command.env_remove(name);
            }
        }
        command
            .env("DFNODE_CONFIG", self.folder.path().join("none.toml"))
            .env("DFNODE_NO_MDNS", "true")
            .current_dir(self.folder.path())
            .stdin(Stdio::null());
        command
    }

    /// `dfnode` with these arguments.
    pub(crate) fn dfnode(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(dfnode_path());
        command.args(arguments);
        command
    }

    /// Returns the lines about panics in the nodes' logs.
    pub(crate) fn panics(&self) -> Vec<String> {
        let logs = self.nodes.iter().map(|node| node.data.join("log"));
        let lines = logs.flat_map(|log| {
            let text = fs::read_to_string(log).unwrap_or_default();
            text.lines().map(str::to_owned).collect::<Vec<_>>()
        });
        lines.filter(|line| line.contains("panicked at")).collect()
    }
}

impl Node {
    /// Starts a node that belongs to the cluster if it joins one of its nodes.
    pub(crate) fn start(
        cluster: &Cluster,
        name: &str,
        join: Option<&str>,
        arguments: &[&str],
    ) -> Self {
        Self::start_with(cluster, name, join, arguments, &[])
    }

    /// Like [`start`](Self::start), with additional environment variables.
    pub(crate) fn start_with(
        cluster: &Cluster,
        name: &str,
        join: Option<&str>,
        arguments: &[&str],
        variables: &[(&str, &OsStr)],
    ) -> Self {
        let data = cluster.folder().join(name);
        fs::create_dir_all(&data).unwrap();
        let [listen, status, proxy] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
        let log = File::create(data.join("log")).unwrap();
        let authority = cluster.folder().join("authority.pem");
        let mut command = cluster.dfnode(&["run", "--open"]);
        command
            .arg("--data")
            .arg(&data)
            .args(["--listen", &listen, "--status", &status, "--proxy", &proxy])
            .args(["--proxy-rule", "/files/", "--registry", "localhost"])
            .arg("--cacert")
            .arg(authority)
            .args(join.iter().flat_map(|join| ["--join", join]))
            .args(arguments)
            .envs(variables.iter().copied())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        let node = Self {
            process: command.spawn().unwrap(),
            data,
            proxy: format!("http://{proxy}"),
            listen,
        };
        node.wait_for_peers(cluster, usize::from(join.is_some()));
        node
    }

    fn wait_for_peers(&self, cluster: &Cluster, count: usize) {
        let give_up = Instant::now() + START_TIMEOUT;
        loop {
            let data = self.data.to_str().unwrap();
            let seen = cluster
                .dfnode(&["peers", "--json", "--data", data])
                .output()
                .unwrap();
            let text = String::from_utf8_lossy(&seen.stdout);
            if seen.status.success() && text.matches("127.0.0.1:").count() >= count {
                return;
            }
            assert!(
                Instant::now() < give_up,
                "{} does not find its peers: {seen:?}",
                self.data.display()
            );
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// The certificate authority of its proxy.
    pub(crate) fn proxy_authority(&self, cluster: &Cluster) -> String {
        let data = self.data.to_str().unwrap();
        let printed = cluster.dfnode(&["ca", "print", "--data", data]).output();
        String::from_utf8(printed.unwrap().stdout).unwrap()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The process needs no clean shutdown.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A port that is free for TCP and UDP.
pub(crate) fn free_port() -> u16 {
    loop {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = tcp.local_addr().unwrap();
        if UdpSocket::bind(addr).is_ok() {
            return addr.port();
        }
    }
}
