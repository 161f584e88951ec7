//! The demo's nodes. Each is a `dfnode run` that knows nothing of this host's configuration or of other clusters.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{env, process};

use anyhow::{Context as _, anyhow};
use dfnode_cluster::Role;
use dfnode_cluster::commands::roles::GrantRole;
use dfnode_node::cluster_key::{KEY_VARIABLE, Token};
use dfnode_node::control::Client;
use dfnode_node::get::{GetEvent, GetRequest, GetSummary, Status};
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::process::{Child, Command};
use tokio::time::sleep;
use url::Url;

use crate::args::{AccessKeyArg, DataDirArgs};
use crate::client::DaemonClient;
use crate::exit::{Exit, ExitError};
use crate::find_node::DataDir;

/// The hosts' names and labels. The first serves the console.
const HOSTS: [(&str, &str); 6] = [
    ("web-1", "role=web"),
    ("web-2", "role=web"),
    ("build-1", "role=build"),
    ("gpu-1", "role=gpu"),
    ("gpu-2", "role=gpu"),
    ("gpu-3", "role=gpu"),
];
/// The configuration file of all demo nodes. It keeps them from reading the host's configuration file.
const CONFIGURATION: &str = "\
listen = '127.0.0.1:0'
no-mdns = true
proxy = 'off'
containerd-root = 'off'
cache-size = '128M'
";
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How often a starting node is asked, for half a minute in total.
const MAX_POLLS: u32 = 1200;

/// The cluster.
#[derive(Debug)]
pub(super) struct Nodes {
    folder: PathBuf,
    configuration: PathBuf,
    key: String,
    all: Vec<Node>,
}

/// One process.
#[derive(Debug)]
pub(super) struct Node {
    name: &'static str,
    data_dir: DataDir,
    log: PathBuf,
    process: Child,
}

impl Nodes {
    /// Prepares a cluster in `folder`, with a new key.
    pub(super) fn new(folder: &Path) -> Result<Self, ExitError> {
        let configuration = folder.join("dfnode.toml");
        fs::write(&configuration, CONFIGURATION)?;
        Ok(Self {
            folder: folder.to_owned(),
            configuration,
            key: Token::generate().to_string(),
            all: Vec::new(),
        })
    }

    pub(super) fn all(&self) -> &[Node] {
        &self.all
    }

    /// Starts the nodes and waits until they know each other. Returns the console's address.
    pub(super) async fn start(&mut self) -> Result<SocketAddr, ExitError> {
        self.spawn(HOSTS[0], &["--status", "127.0.0.1:0"])?;
        let first = self.all[0].wait_for_peers(0).await?;
        let addresses = first.listen.zip(first.status);
        let (listen, console) = addresses.context("the first node has no address")?;
        for &host in &HOSTS[1..] {
            self.spawn(host, &["--status", "off", "--join", &listen.to_string()])?;
        }
        for node in &mut self.all {
            node.wait_for_peers(HOSTS.len() - 1).await?;
        }
        Ok(console)
    }

    fn spawn(
        &mut self,
        (name, label): (&'static str, &str),
        args: &[&str],
    ) -> Result<(), ExitError> {
        let data = self.folder.join(name);
        let log = data.with_extension("log");
        let mut command = Command::new(env::current_exe()?);
        command.env_clear().env(KEY_VARIABLE, &self.key);
        command.args(["demo", "--node", "--host-name", name, "--label", label]);
        command.arg("--config").arg(&self.configuration);
        command.arg("--data").arg(&data).args(args);
        // The node gets its own process group, so that it does not receive the terminal's Ctrl-C.
        command.process_group(0).stdin(Stdio::null());
        command.stdout(Stdio::null()).stderr(File::create(&log)?);
        self.all.push(Node {
            name,
            data_dir: DataDir::new(data),
            log,
            process: command.spawn().context("cannot start a node")?,
        });
        Ok(())
    }

    /// Makes an operator's token.
    pub(super) async fn grant_token(&self) -> Result<String, ExitError> {
        let data = Some(self.all[0].data_dir.folder().to_owned());
        let steer = DaemonClient::new(
            &DataDirArgs { data },
            &AccessKeyArg { access_key: None },
            false,
        )
        .await?;
        let request = GrantRole {
            name: "demo".to_owned(),
            role: Role::Operator,
            public_key: None,
            seconds: None,
        };
        let token = steer.call(request).await?.token;
        Ok(token.context("the node made no token")?.reveal())
    }

    /// Kills the nodes, because nothing of theirs is kept.
    pub(super) async fn stop(&mut self) {
        for node in &mut self.all {
            // It fails only if the node has ended.
            let _ = node.process.kill().await;
        }
    }
}

impl Node {
    async fn wait_for_peers(&mut self, peers: usize) -> Result<Status, ExitError> {
        for _ in 0..MAX_POLLS {
            if let Ok(mut client) = Client::connect(&self.data_dir.socket()).await
                && let Ok(status) = client.status().await
                && status.peers as usize == peers
            {
                return Ok(status);
            }
            if self.process.try_wait()?.is_some() {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        let log = fs::read_to_string(&self.log)?;
        Err(anyhow!("{} has not joined the demo:\n{}", self.name, log.trim_end()).into())
    }

    /// Downloads `url` into the node's cache, with at most `rate` bytes per second.
    pub(super) async fn download(
        &self,
        url: &Url,
        rate: Option<u64>,
    ) -> anyhow::Result<GetSummary> {
        let downloading = async {
            let client = Client::connect(&self.data_dir.socket()).await?;
            let mut request = GetRequest::new(url.clone());
            request.local_limit = rate;
            let mut download = client.get(request).await?;
            loop {
                if let GetEvent::Done(summary) = download.next().await.context("it broke off")?? {
                    return anyhow::Ok(summary);
                }
            }
        };
        let failed = || format!("{} cannot download {url}", self.name);
        downloading.await.with_context(failed)
    }
}

/// Replaces this process with `dfnode run ARGS`, which the kernel ends with the demo, even after a `kill -9`.
pub(crate) fn become_node(args: &[OsString]) -> Result<Exit, ExitError> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let mut command = process::Command::new(env::current_exe()?);
    Err(command.arg("run").args(args).exec().into())
}
