//! A runtime whose clock jumps to the next timer whenever nothing else can happen.
//!
//! tokio's paused clock does that, but it also jumps while a socket is readable or a thread of the store is at work.
//! This module holds it back until both are quiet, so that a busy machine does not change the simulated times.

use std::fs::{self, File};
use std::os::fd::RawFd;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use dfnode_base::simulated;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;
use tokio::time::Instant;

const THREADS: &str = "/proc/self/task";
/// The name of tokio's blocking threads, for which tokio itself holds the clock back.
const BLOCKING: &str = "blocking";

/// How far the simulated clock is ahead of the machine's, in milliseconds.
static AHEAD_MILLIS: AtomicI64 = AtomicI64::new(0);
static SPAWNED_TASKS: AtomicUsize = AtomicUsize::new(0);

/// How many tasks have held the clock back. Their number depends on the machine's load.
pub(crate) fn spawned_tasks() -> usize {
    SPAWNED_TASKS.load(Ordering::Relaxed)
}

pub(crate) fn ahead_millis() -> i64 {
    AHEAD_MILLIS.load(Ordering::Relaxed)
}

/// Makes a runtime on this thread, whose threads belong to `host`. A process can have only one at a time.
pub(crate) fn runtime(host: Arc<dyn simulated::Host>) -> Runtime {
    simulated::set_host(Some(Arc::clone(&host)));
    AHEAD_MILLIS.store(0, Ordering::Relaxed);
    let sockets = Poll::new().unwrap();
    let registry = sockets.registry().try_clone().unwrap();
    let watch = Mutex::new(Watch {
        sockets,
        events: Events::with_capacity(1),
        folder: File::open(THREADS).unwrap(),
        links: 0,
        threads: Vec::new(),
    });
    let earlier = epoll_descriptors();
    let runtime = Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .thread_name(BLOCKING)
        .thread_keep_alive(Duration::from_hours(1))
        .on_thread_start(move || simulated::set_host(Some(Arc::clone(&host))))
        .on_thread_park(move || {
            if watch.lock().is_busy() {
                // A runtime with a runnable task polls its sockets, and leaves the clock alone.
                tokio::spawn(yield_now());
                SPAWNED_TASKS.fetch_add(1, Ordering::Relaxed);
            }
        })
        .on_thread_unpark(note_time)
        .build()
        .unwrap();
    let mut new = epoll_descriptors();
    new.retain(|it| !earlier.contains(it));
    registry
        .register(&mut SourceFd(&new[0]), Token(0), Interest::READABLE)
        .unwrap();
    runtime
}

fn note_time() {
    let (simulated, real) = (Instant::now().into_std(), std::time::Instant::now());
    let millis = |span: Duration| i64::try_from(span.as_millis()).unwrap();
    let ahead = millis(simulated.duration_since(real)) - millis(real.duration_since(simulated));
    AHEAD_MILLIS.store(ahead, Ordering::Relaxed);
}

fn epoll_descriptors() -> Vec<RawFd> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc/self/fd").unwrap().flatten() {
        if fs::read_link(entry.path()).is_ok_and(|it| it.as_os_str() == "anon_inode:[eventpoll]") {
            found.push(entry.file_name().to_str().unwrap().parse().unwrap());
        }
    }
    found
}

struct Watch {
    /// It has an event when the runtime's own epoll has one.
    sockets: Poll,
    events: Events,
    /// The folder of the threads, and its number of links, which changes with their number.
    folder: File,
    links: u64,
    /// The `stat` files of the other threads.
    threads: Vec<File>,
}

impl Watch {
    fn is_busy(&mut self) -> bool {
        if self.has_events() {
            return true;
        }
        // A thread that wakes a task before it sleeps keeps tokio from jumping.
        let is_at_work = self.is_a_thread_at_work();
        if is_at_work {
            thread::sleep(Duration::from_micros(100));
        }
        is_at_work
    }

    fn has_events(&mut self) -> bool {
        let polled = self.sockets.poll(&mut self.events, Some(Duration::ZERO));
        polled.is_err() || !self.events.is_empty()
    }

    fn is_a_thread_at_work(&mut self) -> bool {
        let links = self.folder.metadata().unwrap().nlink();
        if links != self.links {
            self.links = links;
            self.threads = other_threads();
        }
        self.threads.iter().any(|stat| {
            // The line begins with `ID (NAME) STATE`.
            let mut line = [0; 32];
            let _ = stat.read_at(&mut line, 0);
            let name_end = line.iter().rposition(|byte| *byte == b')');
            name_end.is_some_and(|end| matches!(line[end + 2], b'R' | b'D'))
        })
    }
}

fn other_threads() -> Vec<File> {
    let own = fs::read_link("/proc/thread-self").unwrap();
    let mut found = Vec::new();
    for entry in fs::read_dir(THREADS).unwrap().flatten() {
        let name = fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
        let is_harness = entry.file_name() == std::process::id().to_string().as_str();
        if !own.ends_with(entry.file_name()) && !is_harness && name.trim() != BLOCKING {
            found.extend(File::open(entry.path().join("stat")));
        }
    }
    found
}
