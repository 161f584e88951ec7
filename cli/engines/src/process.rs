//! Running daemons, as the host's `/proc` shows them.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::time::{ClockId, clock_gettime};

use crate::host_files::{HostFiles, file_name};
use crate::variables::Variables;

/// The unit of times in `/proc`.
const TICK_MILLIS: i64 = 10;

/// A running program.
#[derive(Debug)]
pub(crate) struct Process {
    folder: PathBuf,
    /// The command line, including the program.
    pub(crate) args: Vec<String>,
}

impl Process {
    /// Returns the processes of a program, except those in containers that have their own network.
    fn all(host: &HostFiles, program: &str) -> Vec<Self> {
        // Unlike `ns/net`, this file identifies the network namespace to every user.
        let network = |folder: &Path| {
            fs::metadata(host.locate(folder.join("net/dev")))
                .ok()
                .map(|file| file.ino())
        };
        let own_network = network(Path::new("/proc/self"));
        let read = |folder: PathBuf| {
            file_name(&folder).parse::<u32>().ok()?;
            let line = host.text(folder.join("cmdline"));
            let args: Vec<_> = line.split_terminator('\0').map(str::to_owned).collect();
            let is_wanted = file_name(Path::new(args.first()?.trim())) == program
                && !args.iter().any(|arg| arg == "--version")
                && network(&folder) == own_network;
            is_wanted.then_some(Self { folder, args })
        };
        host.list("/proc", "")
            .into_iter()
            .filter_map(read)
            .collect()
    }

    /// Returns only root's processes, because a daemon's arguments decide which files setup changes.
    pub(crate) fn daemons(host: &HostFiles, program: &str) -> impl Iterator<Item = Self> {
        Self::all(host, program).into_iter().filter(|process| {
            let status = host.text(process.folder.join("status"));
            status.lines().any(|line| line.starts_with("Uid:\t0\t"))
        })
    }

    /// Returns the running nodes.
    pub(crate) fn nodes(host: &HostFiles) -> impl Iterator<Item = Self> {
        let all = Self::all(host, "dfnode").into_iter();
        all.filter(|process| process.args.iter().any(|arg| arg == "run"))
    }

    /// Returns its environment, if this user may read it.
    pub(crate) fn variables(&self, host: &HostFiles) -> Option<Variables> {
        let path = self.folder.join("environ");
        let text = host.text(&path);
        (!text.is_empty()).then(|| Variables::of(text.split('\0'), &path))
    }

    /// Whether the file was changed after the process started.
    pub(crate) fn predates(&self, host: &HostFiles, path: &Path) -> bool {
        let Ok(file) = fs::metadata(host.locate(path)) else {
            return false;
        };
        self.started(host)
            .is_none_or(|started| started < millis(file.mtime(), file.mtime_nsec()))
    }

    /// Returns the start in milliseconds since 1970, rounded up.
    fn started(&self, host: &HostFiles) -> Option<i64> {
        let stat = host.text(self.folder.join("stat"));
        let ticks: i64 = stat
            .rsplit_once(')')?
            .1
            .split_whitespace()
            .nth(19)?
            .parse()
            .ok()?;
        // In this order, a delay between the two readings cannot make a restarted daemon look old.
        let [uptime, now] = [ClockId::Boottime, ClockId::Realtime]
            .map(clock_gettime)
            .map(|time| millis(time.tv_sec, time.tv_nsec));
        Some(now - uptime + (ticks + 1) * TICK_MILLIS)
    }
}

const fn millis(seconds: i64, nanos: i64) -> i64 {
    seconds * 1000 + nanos / 1_000_000
}

/// Returns the values of a flag that has these names, given as `--flag=value` or `--flag value`.
pub(crate) fn flag<'a>(args: &'a [String], names: &[&str]) -> Vec<&'a str> {
    let value = |(index, arg): (usize, &'a String)| match arg.split_once('=') {
        Some((name, value)) => names.contains(&name).then_some(value),
        None => args
            .get(index + 1)
            .filter(|_| names.contains(&arg.as_str()))
            .map(String::as_str),
    };
    args.iter().enumerate().filter_map(value).collect()
}
