//! Accepts lanes and attaches them to their links.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::Shared;
use crate::connection::handshakes::{Decision, HandshakeLimiter};
use crate::connection::key_proof::ADMISSION_TIMEOUT;

/// The delay after a failed accept, for example when the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts lanes on the same port number as QUIC until the transport stops.
pub(crate) fn listen(shared: &Arc<Shared>, bound: io::Result<std::net::TcpListener>) {
    let addr = shared.local;
    match bound.and_then(TcpListener::from_std) {
        Ok(listener) => {
            tokio::spawn(serve(Arc::clone(shared), listener));
        }
        Err(error) => {
            tracing::warn!(%addr, %error, "cannot listen on TCP: receiving blocks over UDP, which needs more CPU");
        }
    }
}

async fn serve(shared: Arc<Shared>, listener: TcpListener) {
    // Lanes have their own limiter, because idle TCP connections are cheap to open and must not block links.
    let handshakes = Arc::<HandshakeLimiter>::default();
    while let Some(accepted) = shared.stop.run_until_cancelled(listener.accept()).await {
        let (stream, addr) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "cannot accept a TCP connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        if shared.demux.is_blocked(addr) {
            continue;
        }
        let Decision::Accept(permit) = handshakes.try_accept(addr.ip(), true) else {
            continue;
        };
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            let admitted = timeout(ADMISSION_TIMEOUT, admit(&shared, stream)).await;
            if let Err(error) = admitted.unwrap_or_else(|late| Err(late.into())) {
                tracing::debug!(%addr, %error, "rejected a TCP connection");
            }
            drop(permit);
        });
    }
}

/// Attaches a lane to the link of the peer that its certificate names.
async fn admit(shared: &Shared, stream: TcpStream) -> io::Result<()> {
    let (peer, lane) = shared.lanes.accept(stream).await?;
    // The peer's side of the link may have been up a moment before ours.
    let link = shared.links.wait_for(&peer, ADMISSION_TIMEOUT).await;
    let link = link.ok_or(io::ErrorKind::NotFound)?;
    link.lanes().enter(lane);
    Ok(())
}
