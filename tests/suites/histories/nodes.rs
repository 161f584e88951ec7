//! The node processes, the faults that befall them, and the heartbeat that notices when one is slow.

use std::env;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Mutex;
use std::time::Duration;

use dfnode_node::control::{Client, SOCKET_NAME};
use dfnode_node::get::PeerView;
use dfnode_tests::binary::dfnode_path;
use dfnode_tracker::Rng;
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::timeline::{Absence, Cause, Clock};

pub(crate) const NODES: usize = 4;
/// The nodes' `--max-age`.
pub(crate) const MAX_AGE: Duration = Duration::from_secs(2);
/// The ports lie below those that the kernel assigns, so they stay free while a node restarts.
const FIRST_PEER_PORT: u16 = 21_000;
const FIRST_PROXY_PORT: u16 = 21_100;
const HUB_PORT: u16 = 21_200;
/// Far more than the files in use need, so a node keeps what it has delivered.
const CACHE_SIZE: &str = "1G";
const START_TIMEOUT: Duration = Duration::from_mins(2);
const HEARTBEAT_PERIOD: Duration = Duration::from_millis(40);
/// A longer time between two answers to the heartbeat is an absence.
const SLOW_AFTER: Duration = Duration::from_millis(140);

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    absences: Mutex<Vec<Absence>>,
    pub(crate) clock: Clock,
    /// The hub behind every node's `/hf`.
    pub(crate) hub: SocketAddr,
}

pub(crate) struct Node {
    pub(crate) proxy: SocketAddr,
    /// Whether `dfnode get` may run. Each such process subscribes, and ends before the node does.
    pub(crate) is_up: watch::Sender<bool>,
    pub(crate) log: PathBuf,
    listen: SocketAddr,
    folder: PathBuf,
    program: PathBuf,
    process: tokio::sync::Mutex<Option<Child>>,
}

impl Cluster {
    /// Starts the nodes and waits until they know each other.
    pub(crate) async fn start(ip: Ipv4Addr, folder: &Path, logs: &Path, clock: Clock) -> Self {
        // Other users run the program too, and may not enter the folder in which it was built.
        let built = env::var_os("DFNODE_HISTORIES_PROGRAM");
        let program = folder.join("dfnode");
        fs::copy(built.unwrap_or_else(|| dfnode_path().into()), &program).unwrap();
        open_to_all(&[folder, &program]);
        let nodes = (0..u16::try_from(NODES).unwrap()).map(|number| Node {
            proxy: (ip, FIRST_PROXY_PORT + number).into(),
            is_up: watch::Sender::new(false),
            log: logs.join(format!("node-{number}.log")),
            listen: (ip, FIRST_PEER_PORT + number).into(),
            folder: folder.join(format!("node-{number}")),
            program: program.clone(),
            process: tokio::sync::Mutex::default(),
        });
        let cluster = Self {
            nodes: nodes.collect(),
            absences: Mutex::default(),
            clock,
            hub: (ip, HUB_PORT).into(),
        };
        for node in &cluster.nodes {
            fs::create_dir_all(node.outputs()).unwrap();
            let config = node.folder.join("empty.toml");
            fs::write(&config, "").unwrap();
            open_to_all(&[&node.folder, &node.outputs(), &config]);
            node.start(&cluster.nodes).await;
        }
        for node in &cluster.nodes {
            let meet = async {
                while cluster.missed_by(node, &node.peers().await).count() > 0 {
                    sleep(HEARTBEAT_PERIOD).await;
                }
            };
            let waited = timeout(START_TIMEOUT, meet).await;
            waited.unwrap_or_else(|_| panic!("a node finds no peers:\n{}", node.log_text()));
        }
        cluster
    }

    /// Returns the first node from `number` on that is not restarting.
    pub(crate) fn running_from(&self, number: usize) -> usize {
        let is_up = *self.nodes[number].is_up.borrow();
        if is_up { number } else { (number + 1) % NODES }
    }

    /// Lets one node after the other suffer each of `causes` in turn, until `stop`.
    pub(crate) async fn disturb(&self, seed: u64, causes: &[Cause], stop: &CancellationToken) {
        let mut rng = Rng::new(seed);
        let turns = causes.iter().cycle().skip(rng.index(causes.len()));
        for (turn, &cause) in turns.enumerate() {
            // The first round is quick, so that a short run has every cause.
            let haste = if turn < causes.len() { 3 } else { 1 };
            let rest = sleep(Duration::from_millis(2000 + rng.below(4000)) / haste);
            if stop.run_until_cancelled(rest).await.is_none() {
                return;
            }
            // The longest absences make the others declare the node dead.
            let length = Duration::from_millis(rng.between(300, 9000)) / haste;
            let wait = stop.run_until_cancelled(sleep(length));
            let number = rng.index(NODES);
            let (node, began) = (&self.nodes[number], self.clock.now());
            match cause {
                Cause::Paused => {
                    node.signal(Signal::STOP).await;
                    wait.await;
                    node.signal(Signal::CONT).await;
                }
                Cause::CutOff => {
                    node.firewall("--append").await;
                    wait.await;
                    node.firewall("--delete").await;
                }
                Cause::Restarted | Cause::Killed => {
                    let is_crash = cause == Cause::Killed;
                    node.stop(if is_crash { Signal::KILL } else { Signal::TERM })
                        .await;
                    stop.run_until_cancelled(sleep(length / 3)).await;
                    node.start(&self.nodes).await;
                }
                Cause::Slow | Cause::Suspected => unreachable!("only the heartbeat records these"),
            }
            self.record(number, began..self.clock.now(), cause);
        }
    }

    /// Asks a node for its peers again and again until `stop`, and records late answers and missing peers.
    pub(crate) async fn listen_to_heart(&self, number: usize, stop: &CancellationToken) {
        let node = &self.nodes[number];
        let (mut client, mut last) = (None, self.clock.now());
        while !stop.is_cancelled() {
            sleep(HEARTBEAT_PERIOD).await;
            if client.is_none() {
                client = Client::connect(&node.socket()).await.ok();
            }
            let peers = match &mut client {
                Some(client) => client.peers().await.ok(),
                None => None,
            };
            let now = self.clock.now();
            if now.saturating_sub(last) > SLOW_AFTER {
                self.record(number, last..now, Cause::Slow);
            }
            match peers {
                Some(peers) => {
                    for missed in self.missed_by(node, &peers) {
                        self.record(missed, last..now, Cause::Suspected);
                    }
                }
                None => client = None,
            }
            last = now;
        }
    }

    /// The other nodes that `peers`, the list of `node`, does not show as alive.
    fn missed_by(&self, node: &Node, peers: &[PeerView]) -> impl Iterator<Item = usize> {
        (0..NODES).filter(move |&other| {
            let addr = self.nodes[other].listen;
            let mut alive = peers.iter().filter(|peer| peer.state == "alive");
            addr != node.listen && !alive.any(|peer| peer.addrs.contains(&addr))
        })
    }

    /// Records an absence. A suspicion that continues an earlier one extends it.
    fn record(&self, node: usize, during: Range<Duration>, cause: Cause) {
        let mut absences = self.absences.lock().unwrap();
        let mut earlier = absences.iter_mut();
        match earlier.rfind(|earlier| (earlier.node, earlier.cause) == (node, cause)) {
            Some(earlier) if cause == Cause::Suspected && during.start <= earlier.during.end => {
                earlier.during.start = earlier.during.start.min(during.start);
                earlier.during.end = earlier.during.end.max(during.end);
            }
            Some(_) | None => absences.push(Absence {
                node,
                during,
                cause,
            }),
        }
    }

    /// Stops the nodes, and returns their absences.
    pub(crate) async fn stop(&self) -> Vec<Absence> {
        for node in &self.nodes {
            node.stop(Signal::KILL).await;
        }
        self.absences.lock().unwrap().clone()
    }
}

impl Node {
    pub(crate) fn socket(&self) -> PathBuf {
        self.folder.join("data").join(SOCKET_NAME)
    }

    /// The folder for the outputs of `dfnode get`.
    pub(crate) fn outputs(&self) -> PathBuf {
        self.folder.join("outputs")
    }

    /// `dfnode VERB` for this node, without the settings and proxies of whoever runs the tests.
    pub(crate) fn command(&self, verb: &str) -> Command {
        let mut command = Command::new(&self.program);
        command
            .env_clear()
            .env("HOME", &self.folder)
            .env("DFNODE_CONFIG", self.folder.join("empty.toml"))
            .env("DFNODE_NO_MDNS", "true")
            .env("DFNODE_LISTEN", self.listen.to_string())
            .args([verb, "--data"])
            .arg(self.folder.join("data"))
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    pub(crate) fn log_text(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap()).into_owned()
    }

    /// Starts the process, and waits until its control socket and its proxy accept callers.
    async fn start(&self, all: &[Self]) {
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.unwrap();
        let mut command = self.command("run");
        command
            .args(["--open", "--status=off", "--drain-timeout=1s"])
            .args(["--proxy-rule=/files/", "--cache-size", CACHE_SIZE])
            .arg(format!("--proxy={}", self.proxy))
            // The first releases ignore these variables, but would refuse the flags.
            .env("DFNODE_CONTAINERD_ROOT", "off")
            .env(
                "DFNODE_HUB_UPSTREAM",
                format!("http://{}:{HUB_PORT}", self.listen.ip()),
            )
            .arg(format!("--max-age={}s", MAX_AGE.as_secs()))
            .envs(env::var("DFNODE_E2E_LOG").map(|level| ("DFNODE_LOG_LEVEL", level)))
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        for other in all.iter().filter(|other| other.listen != self.listen) {
            command.arg(format!("--join={}", other.listen));
        }
        *self.process.lock().await = Some(command.spawn().unwrap());
        let come_up = async {
            self.peers().await;
            while TcpStream::connect(self.proxy).await.is_err() {
                sleep(HEARTBEAT_PERIOD).await;
            }
        };
        let started = timeout(START_TIMEOUT, come_up).await;
        started.unwrap_or_else(|_| panic!("a node does not start:\n{}", self.log_text()));
        self.is_up.send_replace(true);
    }

    /// Waits until the node answers, and returns its peers.
    async fn peers(&self) -> Vec<PeerView> {
        loop {
            if let Ok(mut client) = Client::connect(&self.socket()).await
                && let Ok(peers) = client.peers().await
            {
                return peers;
            }
            sleep(HEARTBEAT_PERIOD).await;
        }
    }

    async fn stop(&self, signal: Signal) {
        self.is_up.send_replace(false);
        self.is_up.closed().await;
        self.signal(signal).await;
        let mut process = self.process.lock().await.take().unwrap();
        let ended = timeout(START_TIMEOUT, process.wait()).await;
        assert!(
            ended.is_ok(),
            "a node does not stop: see {}",
            self.log.display()
        );
    }

    async fn signal(&self, signal: Signal) {
        let mut process = self.process.lock().await;
        let process = process.as_mut().unwrap();
        if let Some(status) = process.try_wait().unwrap() {
            panic!("a node ended with {status}: see {}", self.log.display());
        }
        let pid = Pid::from_raw(process.id().unwrap().cast_signed());
        kill_process(pid.unwrap(), signal).unwrap();
    }

    /// Adds or deletes the rules that drop all packets to and from the node's peer port.
    async fn firewall(&self, action: &str) {
        for protocol in ["udp", "tcp"] {
            let mut command = Command::new("iptables");
            command.args(["--wait", action, "INPUT", "--protocol", protocol]);
            command.args(["--jump", "DROP", "--match", "multiport", "--ports"]);
            let output = command.arg(self.listen.port().to_string()).output().await;
            assert!(output.as_ref().unwrap().status.success(), "{output:?}");
        }
    }
}

fn open_to_all(paths: &[&Path]) {
    for path in paths {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
}
