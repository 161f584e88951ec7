//! The name server and the TCP connections that daemons and clients see. Every connection stays on loopback.

use std::future::pending;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::simulated;
use futures::future::BoxFuture;
use rustix::net::sockopt;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tracing::info;

use crate::story::{Fault, KIB, Past, Peer, Stage};
use crate::world::World;
use crate::{clock, server};

/// These addresses are reserved for documentation, and are never dialled. A node would not share what comes from a
/// loopback address.
const SERVER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const FORMER_SERVER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
/// The system's resolver makes two attempts of 5 s.
const RESOLVER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct Network(pub(crate) Arc<World>);

impl simulated::Host for Network {
    fn clock_offset_millis(&self) -> i64 {
        clock::ahead_millis()
    }

    fn disk_bytes(&self) -> Option<(u64, u64)> {
        Some((100 << 30, 90 << 30))
    }

    fn write_error(&self, _: usize) -> Option<io::Error> {
        if std::thread::current().name() == Some("store-commit") {
            drop(self.0.commits.blocking_lock());
        }
        None
    }

    fn is_cut_from(&self, _: SocketAddr) -> bool {
        false
    }

    fn network(&self) -> Option<Arc<dyn simulated::Network>> {
        Some(Arc::new(self.clone()))
    }
}

impl simulated::Network for Network {
    fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move {
            let world = &self.0;
            info!("looking up {name}");
            if !server::NAMES.contains(&name) {
                return Err(ErrorKind::NotFound.into());
            }
            reach_name_server(world).await?;
            sleep(world.reach(Stage::Name) + Duration::from_millis(1)).await;
            reach_name_server(world).await?;
            let mut found = Vec::new();
            for fault in world.faults() {
                if let Fault::DeadAddresses(count) = *fault {
                    let dead = |last| Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, last);
                    found.extend((1..=count).map(|last| SocketAddr::from((dead(last), 0))));
                }
            }
            let is_former =
                world.story.past == Past::ServerMoved && !world.state.lock().is_published;
            found.push((if is_former { FORMER_SERVER } else { SERVER }, 0).into());
            Ok(found)
        })
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<TcpStream>> {
        Box::pin(async move {
            let world = &self.0;
            if address.ip().is_loopback() {
                return to_peer(world, address).await;
            }
            if address.is_ipv6() {
                return pending().await;
            }
            info!("connecting to {address}");
            world.pass(Stage::Connection).await;
            if world.refuses() {
                return Err(ErrorKind::ConnectionRefused.into());
            }
            let (near, far) = pair().await?;
            tokio::spawn(server::serve(
                Arc::clone(world),
                far,
                address.ip() == FORMER_SERVER,
            ));
            Ok(near)
        })
    }

    fn prepare(&self, stream: &TcpStream) {
        prepare(stream);
    }
}

/// Waits for the link as long as the system's resolver does.
async fn reach_name_server(world: &World) -> io::Result<()> {
    timeout(RESOLVER_TIMEOUT, world.link())
        .await
        .map_err(|_| io::Error::other("Temporary failure in name resolution"))
}

/// The time that `bytes` take at `rate` bytes per second.
pub(crate) const fn time_for(bytes: usize, rate: usize) -> Duration {
    Duration::from_micros(bytes as u64 * 1_000_000 / rate as u64)
}

/// Connects to a port on loopback.
pub(crate) async fn dial(address: SocketAddr) -> io::Result<TcpStream> {
    TcpStream::connect(address).await.inspect(prepare)
}

/// Keeps the kernel from holding bytes back by the machine's clock, as Nagle's algorithm and BBR's pacing do.
fn prepare(stream: &TcpStream) {
    stream.set_nodelay(true).unwrap();
    sockopt::set_tcp_congestion(stream, "reno").unwrap();
}

async fn pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let near = dial(listener.local_addr()?).await?;
    let (far, _) = listener.accept().await?;
    prepare(&far);
    Ok((near, far))
}

/// Opens a lane, whose blocks go to `address`.
async fn to_peer(world: &World, address: SocketAddr) -> io::Result<TcpStream> {
    let receiver = dial(address).await?;
    let Some(Peer::HolderBehindLink(rate)) = world.story.peer else {
        return Ok(receiver);
    };
    let (near, far) = pair().await?;
    let (mut blocks, mut to_sender) = far.into_split();
    let (mut replies, mut to_receiver) = receiver.into_split();
    tokio::spawn(async move { copy(&mut replies, &mut to_sender).await });
    tokio::spawn(async move {
        let mut buffer = vec![0; 4 * KIB];
        while let count @ 1.. = blocks.read(&mut buffer).await? {
            sleep(time_for(count, rate)).await;
            to_receiver.write_all(&buffer[..count]).await?;
        }
        io::Result::Ok(())
    });
    Ok(near)
}
