//! Lets a test run several hosts in one process, each with its own clock, disk and network.
//!
//! A test assigns a simulated host to each of its threads. The real program assigns none, and then nothing here has an
//! effect.

use std::any::Any;
use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

/// How a simulated host differs from the machine.
pub trait Host: Any + Send + Sync {
    /// How far its wall clock is ahead.
    fn clock_offset_millis(&self) -> i64;
    /// The size and the free space of its disk, if that is limited.
    fn disk_bytes(&self) -> Option<(u64, u64)>;
    /// Why a write of `bytes` to its disk fails, if it does.
    fn write_error(&self, bytes: usize) -> Option<io::Error>;
    /// Whether its packets to `peer` are lost.
    fn is_cut_from(&self, peer: SocketAddr) -> bool;
}

thread_local! {
    static HOST: RefCell<Option<Arc<dyn Host>>> = const { RefCell::new(None) };
}

/// This thread's host.
pub fn host() -> Option<Arc<dyn Host>> {
    HOST.try_with(|host| host.borrow().clone()).ok()?
}

/// Sets this thread's host.
pub fn set_host(host: Option<Arc<dyn Host>>) {
    HOST.set(host);
}

/// Asks this thread's host before a write of `bytes`.
///
/// # Errors
/// See [`Host::write_error`].
pub fn check_write(bytes: usize) -> io::Result<()> {
    let error = host().and_then(|host| host.write_error(bytes));
    error.map_or(Ok(()), Err)
}

/// Whether this thread's packets to `peer` are lost.
pub fn is_cut_from(peer: SocketAddr) -> bool {
    host().is_some_and(|host| host.is_cut_from(peer))
}
