//! Child processes that are killed on drop, and their resource usage.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// The interval between memory samples. The kernel records peaks in between.
const SAMPLE_EVERY: Duration = Duration::from_millis(200);
/// The unit of processor time in /proc on every Linux we know (`getconf CLK_TCK`).
const TICK: Duration = Duration::from_millis(10);

/// The resource usage of a process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Processor time, user and system, of all its threads.
    pub cpu: Duration,
    /// The most memory it ever had resident.
    pub peak_rss_bytes: u64,
    /// The memory it has resident now.
    pub rss_bytes: u64,
    /// The part of that which no file backs. An unoptimized program's code is several times as large.
    pub anonymous_bytes: u64,
}

impl Usage {
    /// Reads the usage from /proc. A zombie process still reports its CPU time.
    fn of(pid: Pid) -> Self {
        let proc = PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero()));
        let stat = fs::read_to_string(proc.join("stat")).unwrap_or_default();
        let status = fs::read_to_string(proc.join("status")).unwrap_or_default();
        Self {
            cpu: cpu_time(&stat),
            peak_rss_bytes: memory(&status, "VmHWM:"),
            rss_bytes: memory(&status, "VmRSS:"),
            anonymous_bytes: memory(&status, "RssAnon:"),
        }
    }
}

/// The sum of utime and stime: the 12th and 13th field after the name, which ends with the last `)`.
pub fn cpu_time(stat: &str) -> Duration {
    let fields = stat.rsplit(") ").next().unwrap_or_default();
    let ticks: u32 = fields
        .split(' ')
        .skip(11)
        .take(2)
        .filter_map(|f| f.parse::<u32>().ok())
        .sum();
    TICK * ticks
}

fn memory(status: &str, field: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

/// A running process, killed on drop.
pub struct Process {
    child: Child,
    started: Instant,
    log: PathBuf,
}

impl Process {
    /// Starts `command` and appends its output to the file `log`.
    pub fn start(command: &mut Command, log: &Path) -> Self {
        let out = File::options().create(true).append(true).open(log).unwrap();
        let started = Instant::now();
        let child = command
            .stdin(Stdio::null())
            .stdout(out.try_clone().unwrap())
            .stderr(out)
            .spawn()
            .unwrap();
        Self {
            child,
            started,
            log: log.to_owned(),
        }
    }

    /// The pid of the program itself.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// When it was started.
    pub fn started(&self) -> Instant {
        self.started
    }

    /// Returns the resource usage so far.
    pub fn usage(&self) -> Usage {
        Usage::of(self.pid())
    }

    /// Everything it has printed.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Whether it still runs.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Sends `signal`.
    pub fn signal(&self, signal: Signal) {
        // The process may have exited already.
        let _ = kill_process(self.pid(), signal);
    }

    /// Kills the process with SIGKILL, so that no handler runs.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Waits until it ends by itself.
    pub fn wait(&mut self) -> ExitStatus {
        self.child.wait().unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A command that is expected to end.
pub struct Job {
    command: Command,
    /// How long after the first job this one starts.
    delay: Duration,
    deadline: Duration,
}

impl Job {
    /// `command`, started at once, killed after two minutes.
    pub fn new(command: Command) -> Self {
        Self {
            command,
            delay: Duration::ZERO,
            deadline: Duration::from_mins(2),
        }
    }

    /// Starts it `delay` later than the others.
    pub fn after(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// Kills it when it takes longer than `deadline`.
    pub fn within(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Runs the command to completion.
    pub fn run(mut self) -> Finished {
        thread::sleep(self.delay);
        let started = Instant::now();
        // Both streams go to files, so that neither can block the other.
        let (out, err) = (
            tempfile::NamedTempFile::new().unwrap(),
            tempfile::NamedTempFile::new().unwrap(),
        );
        let mut child = self
            .command
            .stdin(Stdio::null())
            .stdout(out.reopen().unwrap())
            .stderr(err.reopen().unwrap())
            .spawn()
            .unwrap();
        let (ended, usage) = watch(Pid::from_child(&child), started + self.deadline);
        let status = child.wait().unwrap();
        Finished {
            code: status.code(),
            signal: status.signal(),
            started,
            ended,
            usage,
            stdout: read_lossy(out.path()),
            stderr: read_lossy(err.path()),
        }
    }
}

/// The result of a [`Job`].
#[derive(Clone, Debug)]
pub struct Finished {
    /// The exit code, unless a signal ended it.
    pub code: Option<i32>,
    /// The signal that ended it.
    pub signal: Option<i32>,
    /// When it was started.
    pub started: Instant,
    /// When it ended.
    pub ended: Instant,
    /// The resource usage of a process.
    pub usage: Usage,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

impl Finished {
    /// How long it ran.
    pub fn took(&self) -> Duration {
        self.ended - self.started
    }

    /// Panics with the job's output unless it succeeded.
    pub fn expect_success(&self, what: &str) -> &Self {
        assert!(self.code == Some(0), "{what}: {self:#?}");
        self
    }
}

/// Runs all jobs at once; the results are in the jobs' order.
pub fn run_all(jobs: Vec<Job>) -> Vec<Finished> {
    thread::scope(|scope| {
        let running: Vec<_> = jobs
            .into_iter()
            .map(|job| scope.spawn(|| job.run()))
            .collect();
        running.into_iter().map(|job| job.join().unwrap()).collect()
    })
}

/// Waits until `pid` exits, without reaping it, and returns the time of the exit and the resource usage.
///
/// A blocking system call gives a more exact time than polling. Memory figures are gone after the exit, so a second
/// thread samples them. That thread also enforces the deadline.
fn watch(pid: Pid, deadline: Instant) -> (Instant, Usage) {
    let ended = AtomicBool::new(false);
    thread::scope(|scope| {
        let sampler = scope.spawn(|| {
            let mut peak_rss_bytes = 0;
            while !ended.load(Ordering::Relaxed) {
                peak_rss_bytes = peak_rss_bytes.max(Usage::of(pid).peak_rss_bytes);
                if Instant::now() > deadline {
                    let _ = kill_process(pid, Signal::KILL);
                }
                thread::park_timeout(SAMPLE_EVERY);
            }
            peak_rss_bytes
        });
        waitid(
            WaitId::Pid(pid),
            WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
        )
        .unwrap();
        let end = Instant::now();
        let usage = Usage::of(pid);
        ended.store(true, Ordering::Relaxed);
        sampler.thread().unpark();
        let peak_rss_bytes = sampler.join().unwrap();
        (
            end,
            Usage {
                peak_rss_bytes,
                ..usage
            },
        )
    })
}

fn read_lossy(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned()
}
