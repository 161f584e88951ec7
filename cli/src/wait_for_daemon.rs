//! Waits for a `dfnode run` that is still starting, as after `dfnode run &` in a script.
//!
//! That process may not have run a single instruction yet, so only the list of processes shows it.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dfnode_node::control::SOCKET_NAME;
use tokio::time::{Instant, sleep};

use crate::config::data_in_file;
use crate::find_node::SearchScope;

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

/// Returns when no daemon of this user is starting where `search` looks. Only the first call of a process waits.
pub(crate) async fn wait(search: &SearchScope) {
    static HAS_WAITED: AtomicBool = AtomicBool::new(false);
    if HAS_WAITED.swap(true, Ordering::Relaxed) {
        return;
    }
    let Some(me) = ProcessTableEntry::read(std::process::id()) else {
        return;
    };
    let began = Instant::now();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut pids: Vec<u32> = entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect();
    loop {
        pids.retain(|pid| {
            ProcessTableEntry::read(*pid)
                .is_some_and(|it| it.is_starting(&me, search, began.elapsed()))
        });
        if pids.is_empty() {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

struct ProcessTableEntry {
    pid: u32,
    parent: u64,
    is_running: bool,
    is_copy: bool,
    /// The time from the host's start to its own.
    start: Duration,
}

impl ProcessTableEntry {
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
    fn is_starting(&self, me: &Self, search: &SearchScope, waited: Duration) -> bool {
        let age = me.start.saturating_sub(self.start) + waited;
        if age >= START_TIMEOUT || self.surroundings() != me.surroundings() {
            return false;
        }
        let line = self.file("cmdline");
        let mut words = line.split('\0');
        let program = words.next().and_then(|path| path.rsplit('/').next());
        let program = program.unwrap_or_default();
        if program.starts_with("dfnode") && words.next() == Some("run") {
            let is_sought = match self.named_folder() {
                Some(folder) => search.includes(&folder),
                None => search.includes_a_default() && self.variable("HOME") == me.variable("HOME"),
            };
            return is_sought && !self.has_socket();
        }
        let is_launching = self.is_running && (self.is_copy || LAUNCHERS.contains(&program));
        // A shell may become its last command, and is then the parent.
        is_launching
            && [me.parent, u64::from(me.pid)].contains(&self.parent)
            && age < LAUNCH_TIMEOUT
    }

    /// Whether its socket is in place. The kernel lists that under its first name, before and after the rename.
    fn has_socket(&self) -> bool {
        let (sockets, name) = (
            self.file("net/unix"),
            format!("/{SOCKET_NAME}.{}", self.pid),
        );
        let line = sockets.lines().find(|line| line.ends_with(&name));
        let draft = line.and_then(|line| line.get(line.find('/')?..));
        draft.is_some_and(|draft| fs::symlink_metadata(draft).is_err())
    }

    /// Its user and its namespaces.
    fn surroundings(&self) -> (Option<u32>, [Option<PathBuf>; 2]) {
        let folder = PathBuf::from(format!("/proc/{}", self.pid));
        let namespaces = ["ns/net", "ns/pid"].map(|it| fs::read_link(folder.join(it)).ok());
        (folder.metadata().ok().map(|it| it.uid()), namespaces)
    }

    /// The data folder that its flags, its variables or its own configuration file name.
    fn named_folder(&self) -> Option<PathBuf> {
        let here = fs::read_link(format!("/proc/{}/cwd", self.pid)).ok()?;
        let line = self.file("cmdline");
        let given = |flag: &str, variable: &str| {
            let value = value_of(&line, flag).or_else(|| self.variable(variable));
            value.map(|it| here.join(it))
        };
        given("--data", "DFNODE_DATA").or_else(|| {
            // Only the daemon may read a pipe.
            let config = given("--config", "DFNODE_CONFIG").filter(|it| it.is_file())?;
            Some(here.join(data_in_file(Some(&config)).ok()??))
        })
    }

    fn variable(&self, name: &str) -> Option<String> {
        value_of(&self.file("environ"), name)
    }

    fn file(&self, name: &str) -> String {
        let bytes = fs::read(format!("/proc/{}/{name}", self.pid)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

/// Finds `NAME=VALUE` or `NAME VALUE` among words that end with a null character.
fn value_of(words: &str, name: &str) -> Option<String> {
    let mut words = words.split('\0');
    let named = words.find(|word| word.split('=').next() == Some(name))?;
    let value = named
        .split_once('=')
        .map(|it| it.1)
        .or_else(|| words.next())?;
    (!value.is_empty()).then(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::unix::net::UnixListener;
    use std::os::unix::process::CommandExt as _;
    use std::process::{Command, Stdio};

    use super::*;
    use crate::find_node::DataDir;

    #[test]
    fn only_the_sought_folders_daemon_is_awaited() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("run"), "echo; read line").unwrap();
        let mut command = Command::new("bash");
        command.arg0("dfnode").args(["run", "--data", "its"]);
        command.current_dir(&folder).stdin(Stdio::piped());
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let [me, daemon] =
            [std::process::id(), child.id()].map(|it| ProcessTableEntry::read(it).unwrap());
        let named = |name: &str| SearchScope::Named(DataDir::new(folder.path().join(name)));
        let awaited = [named("its"), named("other"), SearchScope::Usual(None)]
            .map(|search| daemon.is_starting(&me, &search, Duration::ZERO));
        let draft = folder.path().join(format!("{SOCKET_NAME}.{}", child.id()));
        let _socket = UnixListener::bind(&draft).unwrap();
        let is_draft_awaited = daemon.is_starting(&me, &named("its"), Duration::ZERO);
        fs::rename(draft, folder.path().join(SOCKET_NAME)).unwrap();
        let has_socket = daemon.has_socket();
        child.wait().unwrap();
        assert_eq!(awaited, [true, false, false]);
        assert!(is_draft_awaited && has_socket);
    }
}
