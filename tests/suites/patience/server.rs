//! The sources' end of a connection: TLS and HTTP/1.1, with the story's delays.

use std::future::pending;
use std::io;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tracing::info;

use crate::sources::{self, Reply, Request};
use crate::story::Stage;
use crate::strictness::Pace;
use crate::world::World;

pub(crate) const NAMES: [&str; 5] = [
    "files.test",
    "registry.test",
    "auth.registry.test",
    "hub.test",
    "cdn.test",
];
/// Requests for the file, image or model of this name get no response.
pub(crate) const STUCK: &str = "stuck";

pub(crate) struct Tls {
    /// The certificate of all sources.
    pub(crate) pem: String,
    pub(crate) connector: TlsConnector,
    acceptor: TlsAcceptor,
}

pub(crate) static TLS: LazyLock<Tls> = LazyLock::new(|| {
    let made = rcgen::generate_simple_self_signed(NAMES.map(String::from)).unwrap();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let server = ServerConfig::builder_with_provider(dfnode_http::crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key.into());
    let client = ClientConfig::builder_with_provider(dfnode_http::crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    Tls {
        pem: made.cert.pem(),
        connector: Arc::new(client).into(),
        acceptor: Arc::new(server.unwrap()).into(),
    }
});

/// Serves a connection until the source restarts. A former server never gets the current version.
pub(crate) async fn serve(world: Arc<World>, stream: TcpStream, is_former: bool) {
    tokio::select! {
        biased;
        () = world.restarts.notified() => {}
        _ = converse(&world, stream, is_former) => {}
    }
}

async fn converse(world: &World, stream: TcpStream, is_former: bool) -> io::Result<()> {
    let port = stream.local_addr()?.port();
    world.pass(Stage::Handshake).await;
    let mut stream = BufReader::new(TLS.acceptor.accept(stream).await?);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await? == 0 {
                return Ok(());
            }
        }
        let request = Request(&head);
        info!(
            port,
            range = request.header("range"),
            "{} {:.50}",
            request.method(),
            request.path()
        );
        if request.path().contains(STUCK) {
            return pending().await;
        }
        world.link().await;
        let is_current = !is_former && world.state.lock().is_published;
        let (strictness, server) = (world.story.strictness, request.header("host").unwrap());
        let place = strictness.map(|it| world.ledger.admit(it.rule, server));
        let reply = match place {
            Some(Err(status)) => Reply::new(status, Bytes::new()),
            _ => sources::answer(world, &world.versions[usize::from(is_current)], request),
        };
        world.pass(Stage::Head).await;
        for stage in &reply.stages {
            world.pass(*stage).await;
        }
        info!(port, "status {}", reply.status);
        stream.write_all(reply.head().as_bytes()).await?;
        let is_content = reply.stages.contains(&Stage::ContentHead) && request.method() != "HEAD";
        if let Some(how) = strictness.filter(|_| is_content) {
            let pacing = Pace::new(&world.ledger, how, request.path(), reply.whole.len());
            send_paced(pacing, &reply, &mut stream).await?;
        } else if request.method() != "HEAD" {
            send_body(world, &reply, stream.get_mut()).await?;
        }
        stream.flush().await?;
    }
}

/// Ends as soon as the client leaves, as a real server frees its place.
async fn send_paced(
    mut pace: Pace,
    reply: &Reply,
    stream: &mut BufReader<TlsStream<TcpStream>>,
) -> io::Result<()> {
    let mut rest = reply.range.clone();
    while !rest.is_empty() {
        stream.flush().await?;
        let chunk = tokio::select! {
            chunk = pace.next(&rest) => chunk,
            _ = stream.fill_buf() => return Err(io::ErrorKind::ConnectionReset.into()),
        };
        rest.start = chunk.end;
        stream.write_all(&reply.whole[chunk]).await?;
    }
    Ok(())
}

async fn send_body(
    world: &World,
    reply: &Reply,
    stream: &mut TlsStream<TcpStream>,
) -> io::Result<()> {
    let mut gaps = Vec::new();
    for fault in world.faults() {
        if let Some(Stage::Body(percent)) = fault.stage()
            && reply.stages.contains(&Stage::ContentHead)
        {
            gaps.push(percent);
        }
    }
    gaps.sort_unstable();
    let mut rest = reply.range.clone();
    for percent in gaps {
        let offset = reply.whole.len() * percent / 100;
        if rest.contains(&offset) {
            stream.write_all(&reply.whole[rest.start..offset]).await?;
            stream.flush().await?;
            rest.start = offset;
            world.pass(Stage::Body(percent)).await;
        }
    }
    stream.write_all(&reply.whole[rest]).await
}
