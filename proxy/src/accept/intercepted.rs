//! Terminates a client's TLS as the host that it asked for, unless its hello shows that this would fail.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dfnode_content::upstream::body;
use dfnode_http::{BodyError, Http2Link};
use hyper::body::Incoming;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper::{HeaderMap, Request};
use hyper_util::rt::TokioIo;
use rustls::server::{Accepted, Acceptor};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};
use tokio_rustls::server::{StartHandshake, TlsStream};
use tracing::{debug, warn};

use crate::accept::{exchange, server};
use crate::bypass::Bypass;
use crate::drain::DOWNLOAD_PAUSE;
use crate::intercept::client::{ClientKind, ClientSocket};
use crate::intercept::distrust::Sign;
use crate::intercept::leaf::{LeafCache, PROTOCOLS};
use crate::origin::{Authority, Origin, Scheme};
use crate::serve::test_image::TEST_REGISTRY;
use crate::serve::tunnel;
use crate::shared::ProxyContext;
use crate::usage::Account;

/// Timeout for a client's hello, and for the rest of its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that leaves this soon after the handshake, without a request, may have rejected the certificate.
const REJECTION_TIME: Duration = Duration::from_secs(3);
/// The size of one read of a hello. rustls bounds the whole.
const READ_BYTES: usize = 2048;

type Client = TokioIo<Upgraded>;

/// A CONNECT to a host whose connections are intercepted.
pub(super) struct Interception {
    pub(super) shared: Arc<ProxyContext>,
    pub(super) target: Authority,
    pub(super) leaves: Arc<LeafCache>,
    pub(super) socket: Option<ClientSocket>,
    pub(super) account: Account,
    /// When the CONNECT came.
    pub(super) opened: Instant,
    /// The headers of the CONNECT.
    pub(super) headers: HeaderMap,
}

impl Interception {
    /// Serves the connection until it closes.
    pub(super) async fn run(self, client: OnUpgrade) {
        let _handshake = self.shared.drain.connection(DOWNLOAD_PAUSE);
        if let Err(error) = self.serve(client).await {
            debug!(host = %self.target, %error, "a client's connection broke");
        }
    }

    async fn serve(&self, client: OnUpgrade) -> Result<(), BodyError> {
        let (mut client, mut received) = (TokioIo::new(client.await?), Vec::new());
        let hello = timeout(HANDSHAKE_TIMEOUT, read_hello(&mut client, &mut received)).await??;
        let Some(accepted) = hello.filter(speaks_http) else {
            return self.tunnel(client, &received, Bypass::NoRegistry).await;
        };
        let hello = accepted.client_hello();
        let kind = ClientKind::of(self.socket, &hello);
        if self.shared.distrust.is_known(&self.target, kind) {
            return self.tunnel(client, &received, Bypass::Distrust).await;
        }
        drop(received);
        // Clients that connect to an IP address may send no SNI.
        let name = hello.server_name().unwrap_or_else(|| self.target.host());
        let config = self.leaves.get(&name.to_ascii_lowercase())?;
        let handshake = StartHandshake::from_parts(accepted, client).into_stream(config);
        match timeout(HANDSHAKE_TIMEOUT, handshake).await? {
            Ok(stream) => self.serve_requests(kind, stream).await,
            Err(error) => {
                self.note(kind, Sign::of_failed_handshake(&error, self.opened));
                Err(error.into())
            }
        }
    }

    async fn tunnel(&self, client: Client, received: &[u8], why: Bypass) -> Result<(), BodyError> {
        let shared = &self.shared;
        shared.stats.tunnels.add(1);
        shared
            .bypasses
            .add(&shared.client.hosts.public_name(&self.target), why);
        let mut there = shared
            .client
            .connections
            .tunnel(&self.target, &self.headers)
            .await?;
        there.write_all(received).await?;
        there.flush().await?;
        let there = self.account.count_tunnel(&self.target, why, there);
        tunnel::copy(client, there, &shared.drain).await;
        Ok(())
    }

    async fn serve_requests(
        &self,
        kind: ClientKind,
        stream: TlsStream<Client>,
    ) -> Result<(), BodyError> {
        self.shared.stats.opened.add(1);
        let origin = Arc::new(Origin {
            scheme: Scheme::Https,
            authority: self.target.clone(),
        });
        let (link, has_asked, began) =
            (Http2Link::default(), AtomicBool::new(false), Instant::now());
        let service = |request: Request<Incoming>| {
            if !has_asked.swap(true, Ordering::Relaxed) {
                self.shared.distrust.note_request(&self.target, kind);
            }
            let (shared, origin) = (Arc::clone(&self.shared), Arc::clone(&origin));
            let mut request = request.map(body::incoming);
            request.extensions_mut().insert(link.clone());
            request.extensions_mut().insert(self.account.clone());
            async move {
                let shared = shared.current().await;
                Ok::<_, Infallible>(exchange::serve(&shared, &origin, request).await)
            }
        };
        let served = server::serve(&self.shared, stream, service).await;
        // Node.js checks the certificate only after the handshake.
        if !has_asked.load(Ordering::Relaxed) && began.elapsed() < REJECTION_TIME {
            self.note(kind, Sign::Silence(self.opened));
        }
        served
    }

    fn note(&self, kind: ClientKind, sign: Sign) {
        let (shared, host) = (&self.shared, &self.target);
        shared.stats.rejected.add(u64::from(sign == Sign::Alert));
        if host.host() != TEST_REGISTRY
            && !shared.drain.closing.is_cancelled()
            && shared.distrust.note_rejection(host, kind, sign)
        {
            // A program that does not try again has failed, and its user must learn why.
            self.account.count_loss(host, Bypass::Distrust);
            warn!(%host, "a client does not trust this proxy's certificate; tunnelling its connections for a while");
        }
    }
}

/// Reads a TLS hello, and keeps its bytes in `received`. Returns `None` if they are none that rustls accepts.
async fn read_hello(client: &mut Client, received: &mut Vec<u8>) -> io::Result<Option<Accepted>> {
    let (mut acceptor, mut buffer) = (Acceptor::default(), vec![0; READ_BYTES]);
    loop {
        let length = client.read(&mut buffer).await?;
        let mut new = &buffer[..length];
        if new.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        received.extend_from_slice(new);
        while !new.is_empty() {
            if !acceptor.read_tls(&mut new).is_ok_and(|taken| taken > 0) {
                return Ok(None);
            }
        }
        match acceptor.accept() {
            Ok(None) => {}
            Ok(accepted) => return Ok(accepted),
            Err(_) => return Ok(None),
        }
    }
}

fn speaks_http(accepted: &Accepted) -> bool {
    let hello = accepted.client_hello();
    let offered = hello.alpn();
    offered.is_none_or(|mut offered| offered.any(|name| PROTOCOLS.contains(&name)))
}
