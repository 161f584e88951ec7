//! The HTTP server, which carries the routes of the [table of operations](crate::ops). It listens on loopback by default.

mod connection;
mod console;
pub(crate) mod pages;
mod status_gauges;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use self::connection::Server;
use crate::ops::HandlerContext;

/// Maximum number of concurrent connections.
const MAX_CONNECTIONS: usize = 1024;
/// Backoff after a failed `accept`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The bound listener of the status page.
#[derive(Debug)]
pub(crate) struct StatusPageListener {
    listener: TcpListener,
    addr: SocketAddr,
    tls: Option<Arc<rustls::ServerConfig>>,
}

impl StatusPageListener {
    /// Opens the port.
    pub(crate) async fn bind(
        addr: SocketAddr,
        tls: Option<Arc<rustls::ServerConfig>>,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(addr).await?;
        let addr = listener.local_addr()?;
        Ok(Self {
            listener,
            addr,
            tls,
        })
    }

    /// The local address.
    pub(crate) const fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Serves until `stop`.
    pub(crate) async fn serve(self, node: Arc<HandlerContext>, stop: CancellationToken) {
        let room = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        let tasks = TaskTracker::new();
        let server = Arc::new(Server {
            node,
            tls: self.tls.map(Into::into),
            takes_any_host: !self.addr.ip().is_loopback(),
        });
        loop {
            let accepted = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                accepted = self.listener.accept() => accepted,
            };
            match (accepted, Arc::clone(&room).try_acquire_owned()) {
                (Ok((stream, addr)), Ok(permit)) => {
                    let (server, stop) = (Arc::clone(&server), stop.clone());
                    tasks.spawn(async move {
                        let _ = stop
                            .run_until_cancelled(Box::pin(server.serve(stream, addr)))
                            .await;
                        drop(permit);
                    });
                }
                (Ok(_), Err(_)) => debug!("too many connections to the status page"),
                (Err(error), _) => {
                    warn!(%error, "cannot take a connection to the status page");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}
