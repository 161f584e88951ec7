//! A library for `LD_PRELOAD` that slows a program's clocks, and lengthens its timeouts to match.
//!
//! It is no part of the suite: `clock.rs` compiles it. The variable `DFNODE_BENCH_CLOCK` names a file with two 64-bit
//! integers, which all programs map. The first is the factor. The second is the monotonic nanosecond from which it
//! applies, or 0 until then. The library covers the calls with which Rust's standard library, `parking_lot` and tokio
//! read the time and wait.

use std::ffi::{CStr, c_char, c_int, c_long, c_void};
use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicPtr};
use std::{env, mem, ptr};

const SECOND: i64 = 1_000_000_000;
const CLOCK_REALTIME: c_int = 0;
const CLOCK_MONOTONIC: c_int = 1;
const TIMER_ABSTIME: c_int = 1;
#[cfg(target_arch = "x86_64")]
const SYS_FUTEX: c_long = 202;
#[cfg(target_arch = "aarch64")]
const SYS_FUTEX: c_long = 98;
/// The bits of a futex operation that are no flags.
const FUTEX_COMMAND: c_long = 0x7f;
/// Waits for a duration.
const FUTEX_WAIT: c_long = 0;
/// Waits until a monotonic time.
const FUTEX_WAIT_BITSET: c_long = 9;
const PROT_READ: c_int = 1;
const MAP_SHARED: c_int = 1;
const RTLD_NEXT: isize = -1;

unsafe extern "C" {
    fn dlsym(handle: isize, name: *const c_char) -> *mut c_void;
    fn mmap(at: usize, bytes: usize, access: c_int, flags: c_int, fd: c_int, from: i64) -> isize;
}

/// A `timespec`.
#[repr(C)]
struct Time {
    seconds: i64,
    nanos: i64,
}

impl Time {
    fn new(nanos: i64) -> Self {
        Self {
            seconds: nanos / SECOND,
            nanos: nanos % SECOND,
        }
    }

    fn total(&self) -> i64 {
        let whole = self.seconds.saturating_mul(SECOND);
        whole.saturating_add(self.nanos)
    }
}

static SHARED: AtomicPtr<[AtomicI64; 2]> = AtomicPtr::new(ptr::null_mut());

#[used]
#[unsafe(link_section = ".init_array")]
static AT_START: extern "C" fn() = map_file;

extern "C" fn map_file() {
    let file = File::open(env::var_os("DFNODE_BENCH_CLOCK").unwrap()).unwrap();
    let bytes = size_of::<[AtomicI64; 2]>();
    let mapped = unsafe { mmap(0, bytes, PROT_READ, MAP_SHARED, file.as_raw_fd(), 0) };
    assert_ne!(mapped, -1);
    SHARED.store(mapped as *mut _, Relaxed);
}

#[derive(Clone, Copy)]
struct Pace {
    factor: i64,
    since: i64,
}

impl Pace {
    /// Returns `None` while time passes as usual.
    fn current() -> Option<Self> {
        let shared = unsafe { SHARED.load(Relaxed).as_ref() }?;
        let [factor, since] = shared.each_ref().map(|it| it.load(Relaxed));
        (since != 0).then_some(Self { factor, since })
    }

    /// How far the slowed clocks are behind at the monotonic time `now`.
    fn lag(self, now: i64) -> i64 {
        let passed = (now - self.since).max(0);
        passed - passed / self.factor
    }

    /// Converts a duration, or a deadline on the slowed monotonic clock, to real time.
    fn stretch(self, time: &Time, is_deadline: bool) -> Time {
        let slowed = (time.total() - if is_deadline { self.since } else { 0 }).max(0);
        let added = slowed.saturating_mul(self.factor - 1);
        Time::new(time.total().saturating_add(added))
    }
}

/// The C library's function of that name. It takes no lock, because waiting for one would call this library.
macro_rules! original {
    ($name:literal, $kind:ty) => {{
        static FOUND: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
        if FOUND.load(Relaxed).is_null() {
            FOUND.store(unsafe { dlsym(RTLD_NEXT, CStr::as_ptr($name)) }, Relaxed);
        }
        unsafe { mem::transmute::<*mut c_void, $kind>(FOUND.load(Relaxed)) }
    }};
}

#[unsafe(no_mangle)]
extern "C" fn clock_gettime(clock: c_int, time: &mut Time) -> c_int {
    let read = original!(c"clock_gettime", extern "C" fn(c_int, &mut Time) -> c_int);
    let status = read(clock, time);
    if let (0, CLOCK_REALTIME | CLOCK_MONOTONIC, Some(pace)) = (status, clock, Pace::current()) {
        let mut monotonic = Time::new(time.total());
        if clock == CLOCK_REALTIME {
            read(CLOCK_MONOTONIC, &mut monotonic);
        }
        *time = Time::new(time.total() - pace.lag(monotonic.total()));
    }
    status
}

#[unsafe(no_mangle)]
extern "C" fn clock_nanosleep(clock: c_int, flags: c_int, time: *const Time, left: usize) -> c_int {
    type Sleep = extern "C" fn(c_int, c_int, *const Time, usize) -> c_int;
    let is_deadline = flags & TIMER_ABSTIME != 0;
    let longer = Pace::current().map(|pace| pace.stretch(unsafe { &*time }, is_deadline));
    let time = longer.as_ref().map_or(time, ptr::from_ref);
    original!(c"clock_nanosleep", Sleep)(clock, flags, time, left)
}

#[unsafe(no_mangle)]
extern "C" fn epoll_wait(fd: c_int, events: usize, room: c_int, millis: c_int) -> c_int {
    type Wait = extern "C" fn(c_int, usize, c_int, c_int) -> c_int;
    // A negative timeout means none, whatever its value.
    let millis = Pace::current().map_or(millis, |pace| millis.saturating_mul(pace.factor as c_int));
    original!(c"epoll_wait", Wait)(fd, events, room, millis)
}

/// The original is variadic. On both architectures, integers are passed to it as to any other function.
#[unsafe(no_mangle)]
extern "C" fn syscall(
    number: c_long,
    first: c_long,
    operation: c_long,
    third: c_long,
    timeout: *const Time,
    fifth: c_long,
    sixth: c_long,
) -> c_long {
    let longer = match (number, operation & FUTEX_COMMAND, Pace::current()) {
        (SYS_FUTEX, command @ (FUTEX_WAIT | FUTEX_WAIT_BITSET), Some(pace)) => {
            unsafe { timeout.as_ref() }.map(|time| pace.stretch(time, command == FUTEX_WAIT_BITSET))
        }
        _ => None,
    };
    let timeout = longer.as_ref().map_or(timeout, ptr::from_ref);
    let call = original!(c"syscall", unsafe extern "C" fn(c_long, ...) -> c_long);
    unsafe { call(number, first, operation, third, timeout, fifth, sixth) }
}
