//! Waits for a `dfnode run` that is still starting, as after `dfnode run &` in a script.
//!
//! That process may not have run a single instruction yet, so only the list of processes shows it.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dfnode_node::control::SOCKET_NAME;
use tokio::time::{Instant, sleep};

/// How long a daemon may take to open its socket.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a shell's child may take to become its program.
const LAUNCH_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The unit of the times in `/proc`.
const TICK_MILLIS: u64 = 10;
/// The kernel's flag for a process that is still a copy of its parent.
const PF_FORKNOEXEC: u64 = 0x40;
/// Programs that replace themselves with another. The name is empty during that step.
const LAUNCHERS: [&str; 5] = ["", "env", "nice", "nohup", "setsid"];

/// Returns when no daemon of this user is starting. Only the first call of a process waits.
pub(crate) async fn wait() {
    static HAS_WAITED: AtomicBool = AtomicBool::new(false);
    if HAS_WAITED.swap(true, Ordering::Relaxed) {
        return;
    }
    let Some(me) = Process::read(std::process::id()) else {
        return;
    };
    let began = Instant::now();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut pids: Vec<u32> = entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect();
    loop {
        pids.retain(|pid| {
            Process::read(*pid).is_some_and(|it| it.is_starting(&me, began.elapsed()))
        });
        if pids.is_empty() {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

struct Process {
    pid: u32,
    parent: u64,
    is_running: bool,
    is_copy: bool,
    /// The time from the host's start to its own.
    start: Duration,
}

impl Process {
    fn read(pid: u32) -> Option<Self> {
        let line = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let fields: Vec<_> = line.rsplit_once(") ")?.1.split(' ').collect();
        let number = |index: usize| fields.get(index)?.parse::<u64>().ok();
        Some(Self {
            pid,
            parent: number(1)?,
            is_running: matches!(fields[0], "R" | "D"),
            is_copy: number(6)? & PF_FORKNOEXEC != 0,
            start: Duration::from_millis(number(19)? * TICK_MILLIS),
        })
    }

    /// Whether this is, or may be about to become, a daemon that has no socket yet.
    fn is_starting(&self, me: &Self, waited: Duration) -> bool {
        let age = me.start.saturating_sub(self.start) + waited;
        // Only root can read this link for other users' processes.
        let network = |pid: u32| fs::read_link(format!("/proc/{pid}/ns/net")).ok();
        if age >= START_TIMEOUT || network(self.pid) != network(me.pid) {
            return false;
        }
        let line = self.file("cmdline");
        let mut words = line.split('\0');
        let program = words.next().and_then(|path| path.rsplit('/').next());
        let program = program.unwrap_or_default();
        if program.starts_with("dfnode") && words.next() == Some("run") {
            // The kernel lists a socket under the name that it had before it was renamed.
            let socket = format!("/{SOCKET_NAME}.{}\n", self.pid);
            return !self.file("net/unix").contains(&socket);
        }
        let is_launching = self.is_running && (self.is_copy || LAUNCHERS.contains(&program));
        // A shell may become its last command, and is then the parent.
        is_launching
            && [me.parent, u64::from(me.pid)].contains(&self.parent)
            && age < LAUNCH_TIMEOUT
    }

    fn file(&self, name: &str) -> String {
        let bytes = fs::read(format!("/proc/{}/{name}", self.pid)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }
}
