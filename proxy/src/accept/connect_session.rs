//! Serves the connection behind a CONNECT. A server is examined only after its client has begun HTTPS, so that a service
//! without TLS gets one connection, with nothing but the client's bytes.

use std::sync::Arc;
use std::time::Duration;

use dfnode_content::upstream::UpstreamError;
use dfnode_content::upstream::known_hosts::IsRegistry;
use dfnode_http::BodyError;
use dfnode_node::outbound::Stream;
use hyper::HeaderMap;
use hyper::header::USER_AGENT;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use rustls::server::Accepted;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::select;
use tokio::time::{Instant, timeout};
use tracing::debug;

use crate::accept::intercept_check;
use crate::accept::intercepted::{Client, HANDSHAKE_TIMEOUT, Interception};
use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::drain::DOWNLOAD_PAUSE;
use crate::incidents::record_tunnel;
use crate::intercept::client_identity::{ClientKind, ClientSocket};
use crate::intercept::hello;
use crate::intercept::leaf::LeafCache;
use crate::origin::Authority;
use crate::serve::tunnel;
use crate::setup_warnings;
use crate::user_accounting::Account;

/// How long bytes that only begin like a TLS hello are held back.
const PARTIAL_HELLO_WAIT: Duration = Duration::from_secs(1);

/// How to handle a connection.
pub(super) enum InterceptDecision {
    /// Intercept it with a certificate from this cache.
    Intercept(Arc<LeafCache>),
    /// Tunnel it to this stream.
    Tunnel(Stream, Bypass),
    /// Decide by the first bytes of the client or of this stream.
    Undecided(Stream),
}

/// An accepted CONNECT.
pub(super) struct AcceptedConnect {
    pub(super) shared: Arc<ProxyContext>,
    pub(super) target: Authority,
    pub(super) socket: Option<ClientSocket>,
    pub(super) account: Account,
    /// When the CONNECT came.
    pub(super) opened: Instant,
    /// The headers of the CONNECT.
    pub(super) headers: HeaderMap,
}

impl AcceptedConnect {
    /// Serves the connection until it closes.
    pub(super) async fn run(self, client: OnUpgrade, route: InterceptDecision) {
        let _handshake = self.shared.drain.connection(DOWNLOAD_PAUSE);
        if let Err(error) = self.serve(client, route).await {
            debug!(host = %self.target, %error, "a client's connection broke");
        }
    }

    async fn serve(&self, client: OnUpgrade, route: InterceptDecision) -> Result<(), BodyError> {
        let client = TokioIo::new(client.await?);
        match route {
            InterceptDecision::Intercept(leaves) => self.await_hello(client, &leaves).await,
            InterceptDecision::Tunnel(there, why) => {
                self.tunnel(client, &[], Some(there), why).await
            }
            InterceptDecision::Undecided(there) => Box::pin(self.decide(client, there)).await,
        }
    }

    async fn decide(&self, mut client: Client, mut there: Stream) -> Result<(), BodyError> {
        let (shared, target) = (&self.shared, &self.target);
        let (mut received, mut greeting) = (Vec::with_capacity(hello::READ_BYTES), Vec::new());
        let has_server_closed = select! {
            read = client.read_buf(&mut received) => read.map(|_| false)?,
            read = there.read_buf(&mut greeting) => !read.is_ok_and(|length| length > 0),
            () = shared.drain.closing.cancelled() => return Ok(()),
        };
        // A load balancer does that while its registry is down.
        if has_server_closed
            && let Some(leaves) = shared.leaves()
            && intercept_check::can_serve_stale(shared, &intercept_check::https(target)).await
        {
            return self.await_hello(client, &leaves).await;
        }
        let hello = if received.is_empty() {
            None
        } else {
            let read = timeout(PARTIAL_HELLO_WAIT, hello::read(&mut client, &mut received)).await;
            read.ok().and_then(Result::ok).flatten()
        };
        let Some(hello) = hello else {
            client.write_all(&greeting).await?;
            client.flush().await?;
            return self
                .tunnel(client, &received, Some(there), Bypass::NoRegistry)
                .await;
        };
        let Some(leaves) = shared.leaves() else {
            return self
                .tunnel_without_authority(client, &received, there)
                .await;
        };
        // A server that takes one connection at a time could not be examined beside this one.
        drop(there);
        let examining = shared.drain.connection(DOWNLOAD_PAUSE);
        examining.begin(1);
        let obstacle = intercept_check::obstacle_in_time(shared, target).await;
        examining.finish(1);
        let obstacle = obstacle.unwrap_or_else(|error| {
            record_failure(shared, target, &error);
            Some(Bypass::Unexamined)
        });
        match obstacle {
            Some(why) => self.tunnel(client, &received, None, why).await,
            None => self.intercept(client, received, hello, &leaves).await,
        }
    }

    /// Tunnels at once, and finds out meanwhile whether a certificate authority would have let the cluster share anything.
    async fn tunnel_without_authority(
        &self,
        client: Client,
        received: &[u8],
        there: Stream,
    ) -> Result<(), BodyError> {
        let (shared, target) = (&self.shared, &self.target);
        // All engines are Go programs. The user is known only while the client is connected.
        let agent = self.headers.get(USER_AGENT);
        let is_go = agent.is_some_and(|it| it.as_bytes().starts_with(b"Go-http-client/"));
        let user = self.socket.filter(|_| is_go).and_then(ClientSocket::user);
        let noting = async {
            if let Some(user) = user {
                shared.reviews.note_early_pull(target, user).await;
            }
        };
        if shared.client.hosts.verdict(target) == Some(IsRegistry::Registry) {
            noting.await;
            return self
                .tunnel(client, received, Some(there), Bypass::NoAuthority)
                .await;
        }
        let assumed = intercept_check::no_registry(shared, target);
        record_tunnel(&shared.client, target, None);
        let counting = async {
            if intercept_check::classify(shared, &intercept_check::https(target)).await
                == IsRegistry::Registry
            {
                self.account.correct(target, assumed, Bypass::NoAuthority);
                noting.await;
                self.count(Bypass::NoAuthority);
            } else {
                self.count(assumed);
            }
        };
        tokio::join!(self.copy(client, received, there, assumed), counting).0
    }

    async fn await_hello(&self, mut client: Client, leaves: &LeafCache) -> Result<(), BodyError> {
        let mut received = Vec::new();
        let hello = timeout(HANDSHAKE_TIMEOUT, hello::read(&mut client, &mut received)).await??;
        match hello {
            Some(hello) => self.intercept(client, received, hello, leaves).await,
            None => {
                self.tunnel(client, &received, None, Bypass::NoRegistry)
                    .await
            }
        }
    }

    /// Intercepts, unless the `hello` is that of a client that would reject the certificate.
    async fn intercept(
        &self,
        client: Client,
        received: Vec<u8>,
        hello: Accepted,
        leaves: &LeafCache,
    ) -> Result<(), BodyError> {
        let (shared, target) = (&self.shared, &self.target);
        let user = self.socket.and_then(ClientSocket::user);
        let kind = ClientKind::of(self.socket, user, &hello.client_hello());
        if shared.distrust.may_be_engine(target, kind) {
            setup_warnings::review(shared).await;
        }
        if let Some(why) = shared.distrust.reason(target, kind) {
            return self.tunnel(client, &received, None, why).await;
        }
        drop(received);
        let interception = Interception {
            shared: Arc::clone(shared),
            target: target.clone(),
            kind,
            user,
            account: self.account.clone(),
            opened: self.opened,
        };
        Box::pin(interception.serve(client, hello, leaves)).await
    }

    /// Tunnels to `there`, or else to a new connection. The client has already sent `received`.
    async fn tunnel(
        &self,
        client: Client,
        received: &[u8],
        there: Option<Stream>,
        why: Bypass,
    ) -> Result<(), BodyError> {
        let (shared, target) = (&self.shared, &self.target);
        self.count(why);
        let there = match there {
            Some(there) => there,
            None => shared
                .client
                .connections
                .tunnel(target, &self.headers)
                .await
                .inspect_err(|error| record_failure(shared, target, error))?,
        };
        // These are tunnelled even while the server is known to be down.
        if !why.is_distrust() && why != Bypass::Unexamined {
            record_tunnel(&shared.client, target, None);
        }
        self.copy(client, received, there, why).await
    }

    fn count(&self, why: Bypass) {
        let shared = &self.shared;
        debug!(host = %self.target, "tunnel");
        shared.stats.tunnels.add(1);
        shared
            .bypasses
            .add(&shared.client.hosts.public_name(&self.target), why);
    }

    async fn copy(
        &self,
        client: Client,
        received: &[u8],
        there: Stream,
        why: Bypass,
    ) -> Result<(), BodyError> {
        let mut there = self.account.count_tunnel(&self.target, why, there);
        there.write_all(received).await?;
        there.flush().await?;
        tunnel::copy(client, there, &self.shared.drain).await;
        Ok(())
    }
}

/// Records that the server of a CONNECT cannot be reached.
pub(super) fn record_failure(shared: &ProxyContext, target: &Authority, error: &UpstreamError) {
    shared.stats.failures.add(1);
    record_tunnel(&shared.client, target, Some(error));
}
