//! Lets a test run several hosts in one process, each with its own clock, disk and network.
//!
//! A test assigns a simulated host to each of its threads. The real program assigns none, and then nothing here has an
//! effect.

use std::any::Any;
use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::net::{TcpStream, lookup_host};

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
    /// How long its work seems to wait for a processor.
    fn processor_wait(&self) -> Duration {
        Duration::ZERO
    }
    /// How much longer the round trips to its peers seem.
    fn distance(&self) -> Duration {
        Duration::ZERO
    }
    /// Its name server and TCP connections, unless they are the machine's.
    fn network(&self) -> Option<Arc<dyn Network>> {
        None
    }
}

/// A network whose names and connections may take time.
pub trait Network: Send + Sync {
    /// The addresses of `name`.
    fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>>;
    /// Opens a connection that leads to `address`.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<TcpStream>>;
    /// Sets the options of a connection.
    fn prepare(&self, stream: &TcpStream);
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

/// Asks this thread's name server for the addresses of `name`.
pub(crate) async fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    match network() {
        Some(network) => network.resolve(name).await,
        None => Ok(lookup_host((name, 0)).await?.collect()),
    }
}

/// Opens a TCP connection in this thread's network.
///
/// # Errors
/// See [`TcpStream::connect`].
pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    match network() {
        Some(network) => network.connect(address).await,
        None => TcpStream::connect(address).await,
    }
}

/// Lets this thread's network set the options of a connection.
pub fn prepare(stream: &TcpStream) {
    if let Some(network) = network() {
        network.prepare(stream);
    }
}

fn network() -> Option<Arc<dyn Network>> {
    host()?.network()
}
