//! Terminates a client's TLS as the host that it asked for.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dfnode_content::upstream::body;
use dfnode_http::{BodyError, Http2Link};
use hyper::Request;
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use rustls::server::Accepted;
use tokio::time::{Instant, timeout};
use tokio_rustls::server::{StartHandshake, TlsStream};
use tracing::warn;

use crate::accept::{http_server, routing};
use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::intercept::client_identity::ClientKind;
use crate::intercept::leaf::LeafCache;
use crate::intercept::rejections::RejectionSign;
use crate::origin::{Authority, Origin, Scheme};
use crate::serve::test_image::is_own_registry;
use crate::setup_warnings;
use crate::user_accounting::Account;

/// Timeout for a client's hello, and for the rest of its handshake.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that leaves this soon after the handshake, without a request, may have rejected the certificate.
const REJECTION_TIME: Duration = Duration::from_secs(3);
/// A client that the proxy has kept waiting this long may have left before it saw the certificate.
const LONG_WAIT: Duration = Duration::from_secs(1);

pub(super) type Client = TokioIo<Upgraded>;

/// A CONNECT to a host whose connections are intercepted.
pub(super) struct Interception {
    pub(super) shared: Arc<ProxyContext>,
    pub(super) target: Authority,
    pub(super) kind: ClientKind,
    /// The client's user, if it runs on this host.
    pub(super) user: Option<u32>,
    pub(super) account: Account,
    /// When the CONNECT came.
    pub(super) opened: Instant,
}

impl Interception {
    /// Serves the connection until it closes.
    pub(super) async fn serve(
        self,
        client: Client,
        accepted: Accepted,
        leaves: &LeafCache,
    ) -> Result<(), BodyError> {
        let has_waited = self.opened.elapsed() >= LONG_WAIT;
        let hello = accepted.client_hello();
        // Clients that connect to an IP address may send no SNI.
        let name = hello.server_name().unwrap_or_else(|| self.target.host());
        let config = leaves.get(&name.to_ascii_lowercase())?;
        let handshake = StartHandshake::from_parts(accepted, client).into_stream(config);
        match timeout(HANDSHAKE_TIMEOUT, handshake).await? {
            Ok(stream) => self.serve_requests(stream).await,
            Err(error) => {
                // A pod has its own trust store.
                let user = self.user.filter(|_| self.shared.client.allowlist.is_none());
                let sign = RejectionSign::of_failed_handshake(&error, self.opened, user);
                if !has_waited || !matches!(sign, RejectionSign::Silence(_)) {
                    self.note(sign);
                }
                if self.shared.distrust.may_be_engine(&self.target, self.kind) {
                    setup_warnings::review(&self.shared).await;
                }
                Err(error.into())
            }
        }
    }

    async fn serve_requests(&self, stream: TlsStream<Client>) -> Result<(), BodyError> {
        self.shared.stats.opened.add(1);
        let origin = Arc::new(Origin {
            scheme: Scheme::Https,
            authority: self.target.clone(),
        });
        let (link, has_asked, began) =
            (Http2Link::default(), AtomicBool::new(false), Instant::now());
        let service = |request: Request<Incoming>| {
            let is_first = !has_asked.swap(true, Ordering::Relaxed);
            if is_first && let Some(user) = self.user {
                self.shared.reviews.note_request(&self.target, user);
            }
            if is_first && self.shared.distrust.note_request(&self.target, self.kind) {
                let name = self.shared.client.hosts.public_name(&self.target);
                self.shared
                    .bypasses
                    .end(|host, why| *host == name && why.is_distrust());
            }
            let (shared, origin) = (Arc::clone(&self.shared), Arc::clone(&origin));
            let mut request = request.map(body::incoming);
            request.extensions_mut().insert(link.clone());
            request.extensions_mut().insert(self.account.clone());
            async move {
                let shared = shared.current().await;
                Ok::<_, Infallible>(routing::serve(&shared, &origin, request).await)
            }
        };
        let served = http_server::serve(&self.shared, stream, service).await;
        // Node.js checks the certificate only after the handshake.
        if !has_asked.load(Ordering::Relaxed) && began.elapsed() < REJECTION_TIME {
            self.note(RejectionSign::Silence(self.opened));
        }
        served
    }

    fn note(&self, sign: RejectionSign) {
        let (shared, host) = (&self.shared, &self.target);
        shared
            .stats
            .rejected
            .add(u64::from(!matches!(sign, RejectionSign::Silence(_))));
        if !is_own_registry(host)
            && !shared.drain.closing.is_cancelled()
            && shared.distrust.note_rejection(host, self.kind, sign)
        {
            // A program that does not try again has failed, and its user must learn why.
            self.account.count_loss(host, Bypass::Distrust);
            warn!(%host, "a client does not trust this proxy's certificate; tunnelling its connections for a while");
        }
    }
}
