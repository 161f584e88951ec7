//! The node's side of `dfnode doctor`: it probes other hosts and its own disk when a local caller asks.

mod kernel;
mod probe_targets;
mod report;

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;
use std::{fmt, fs, io};

use dfnode_base::blocking::spawn_blocking;
use dfnode_base::{ambient, private_file};
use dfnode_transport::discovery::{JoinFile, JoinTarget};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep_until, timeout};

#[doc(hidden)]
pub use self::kernel::{KernelLimits, NeighbourTable};
pub(crate) use self::probe_targets::ClusterView;
pub use self::report::{Checkup, Disk, DownMember, Host, ProxyState, Relation};
use crate::{Config, Settings};

/// Key derivation context of the key's fingerprint.
const FINGERPRINT_PURPOSE: &str = "dfnode 1 key fingerprint";
/// The file in the data folder that the disk test writes and removes.
const TEST_FILE: &str = "disk-test";
/// How long the disk may take to write that file.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum duration of a checkup with probes. It limits the probes that a local user can cause.
const MIN_DURATION: Duration = Duration::from_millis(250);

type ProxySource = Box<dyn Fn() -> Option<ProxyState> + Send + Sync>;

/// Runs checkups, one at a time.
pub(crate) struct Checker {
    data: PathBuf,
    join: Vec<JoinTarget>,
    join_file: Option<PathBuf>,
    settings: watch::Receiver<Settings>,
    key_fingerprint: String,
    pub(crate) proxy: OnceLock<ProxySource>,
    /// The latest checkup, and when it ended.
    latest: Mutex<Option<(Instant, Checkup)>>,
}

impl Checker {
    pub(crate) fn new(config: &Config, settings: watch::Receiver<Settings>) -> Self {
        Self {
            data: config.data.clone(),
            join: config.join.clone(),
            join_file: config.join_file.clone(),
            settings,
            key_fingerprint: hex::encode(&config.keys.current().derive(FINGERPRINT_PURPOSE)[..4]),
            proxy: OnceLock::new(),
            latest: Mutex::default(),
        }
    }

    /// Runs a checkup, or shares the result of the one under way. Returns `None` if there is no view or no socket.
    pub(crate) async fn run(
        &self,
        view: impl Future<Output = Option<ClusterView>>,
    ) -> Option<Checkup> {
        let asked = Instant::now();
        let mut latest = self.latest.lock().await;
        if let Some((_, checkup)) = latest.as_ref().filter(|(ended, _)| *ended > asked) {
            return Some(checkup.clone());
        }
        let view = view.await?;
        let probing = view.probe(self.join_targets());
        let (probed, disk) = tokio::join!(probing, self.disk());
        let (hosts, unresolved) = probed
            .inspect_err(|error| tracing::warn!(%error, "cannot probe other hosts"))
            .ok()?;
        if !hosts.is_empty() {
            sleep_until(asked + MIN_DURATION).await;
        }
        let checkup = Checkup {
            key_fingerprint: self.key_fingerprint.clone(),
            unix_ms: ambient::unix_millis(),
            disk,
            proxy: self.proxy.get().and_then(|state| state()),
            members: view.members.len(),
            hosts,
            unresolved,
            kernel: Some(KernelLimits::of(&view)),
            down: view.down,
        };
        *latest = Some((Instant::now(), checkup.clone()));
        Some(checkup)
    }

    fn join_targets(&self) -> Vec<JoinTarget> {
        let file = self.join_file.clone();
        let listed = file.and_then(|path| JoinFile::new(path).read_if_changed());
        let named = self.join.iter().cloned();
        named.chain(listed.into_iter().flatten()).collect()
    }

    async fn disk(&self) -> Disk {
        let data = self.data.clone();
        let floor_bytes = self.settings.borrow().store().free_floor_bytes;
        let test = spawn_blocking(move || match write_test_file(&data.join(TEST_FILE)) {
            Ok(()) => Disk::of(&data.join(crate::config::CACHE_FOLDER), floor_bytes),
            Err(error) => Disk::failed(&error),
        });
        match timeout(DISK_TIMEOUT, test).await {
            Ok(Ok(disk)) => disk,
            Ok(Err(_)) | Err(_) => Disk::failed(&io::ErrorKind::TimedOut.into()),
        }
    }
}

fn write_test_file(path: &Path) -> io::Result<()> {
    let written = io::Write::write_all(&mut private_file::open(path)?, &[1; 4096]);
    fs::remove_file(path)?;
    written
}

impl fmt::Debug for Checker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Checker(…)")
    }
}
