//! Logins stay with their client and their server: those for a connection, and a registry's password.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use dfnode_node::get::{ByteStream, Caller, GetRequest};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use reqwest::StatusCode;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;

use crate::mirrors::client;
use crate::registry::{Kind, PublicCa, Registry, digest_of};
use crate::world::{TIMEOUT, World, collect};

const SECRET: &str = "for the user who logged in";

/// The state of one connection to a server.
#[derive(Default)]
struct Connection {
    is_challenged: AtomicBool,
    is_logged_in: AtomicBool,
}

type Handler = fn(&Connection, &Request<Incoming>) -> Response<String>;

async fn serve(tls: Option<TlsAcceptor>, handler: Handler) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let stream = match &tls {
                Some(tls) => match tls.accept(stream).await {
                    Ok(stream) => Either::Left(stream),
                    // The proxy closes a tunnel unused when it goes on to examine the server.
                    Err(_) => continue,
                },
                None => Either::Right(stream),
            };
            let connection = Connection::default();
            let service = service_fn(move |request| {
                std::future::ready(Ok::<_, Infallible>(handler(&connection, &request)))
            });
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    addr
}

fn login(request: &Request<Incoming>) -> &str {
    let value = request.headers().get("authorization");
    value.map_or("", |value| value.to_str().unwrap())
}

fn respond(status: u16, (name, value): (&str, &str), body: &str) -> Response<String> {
    let response = Response::builder().status(status).header(name, value);
    response.body(body.to_owned()).unwrap()
}

/// Behaves as IIS does. NTLM takes two requests on one connection.
fn windows(connection: &Connection, request: &Request<Incoming>) -> Response<String> {
    match login(request) {
        "NTLM one" => connection.is_challenged.store(true, SeqCst),
        "NTLM three" => connection
            .is_logged_in
            .store(connection.is_challenged.load(SeqCst), SeqCst),
        "negotiate ticket" => connection.is_logged_in.store(true, SeqCst),
        "Other ticket" => {
            connection.is_logged_in.store(true, SeqCst);
            return respond(200, ("persistent-auth", "true"), SECRET);
        }
        _ => {}
    }
    if connection.is_logged_in.load(SeqCst) {
        return respond(200, ("etag", "\"1\""), SECRET);
    }
    respond(401, ("www-authenticate", "Negotiate, NTLM"), "")
}

/// With several threads, reqwest may open a second connection before the logged-in one is back in its pool.
#[tokio::test]
async fn a_connection_login_serves_only_its_client() {
    let world = World::start_with(1, |config| {
        config.rules = vec!["shared".parse().unwrap()];
        config.registries = vec!["127.0.0.1".parse().unwrap()];
    })
    .await;
    let host = world.host(0);
    let plain = serve(None, windows).await;
    let secure = serve(Some(world.public_ca.acceptor(false)), windows).await;
    let blob = format!("/v2/a/blobs/{}", digest_of(SECRET.as_bytes()));
    for path in ["/v2/relayed", "/v2/shared", &blob] {
        for (url, is_mirror) in [
            (format!("http://{plain}{path}"), false),
            (format!("https://{secure}{path}"), false),
            (format!("http://{}{path}?ns={plain}", host.addr()), true),
        ] {
            let new_client = || if is_mirror { client() } else { host.client() };
            let (user, stranger) = (new_client(), new_client());
            for (login, status) in [("NTLM one", 401), ("NTLM three", 200), ("", 200)] {
                let mut request = user.get(&url);
                if !login.is_empty() {
                    request = request.header("authorization", login);
                }
                let got = collect(request).await.unwrap();
                assert_eq!(got.status, status, "{url} with `{login}`");
                assert_eq!(got.body == SECRET, status == 200);
                let other = collect(stranger.get(&url)).await.unwrap();
                assert_eq!(other.status, 401, "{url} after `{login}`");
            }
        }
    }
    let offer = host.get(&format!("http://{plain}/")).await;
    assert_eq!(
        offer.headers["proxy-support"],
        "Session-Based-Authentication"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_callers_connection_login_serves_no_other() {
    let world = World::start(1).await;
    let server = serve(None, windows).await;
    let start = async |path: &str, login: Option<&str>| {
        let mut request = GetRequest::new(format!("http://{server}/{path}").parse().unwrap());
        request
            .headers
            .extend(login.map(|login| ("Authorization".to_owned(), login.to_owned())));
        let download = world.host(0).node().get(Caller { uid: 1 }, request).await;
        ByteStream::new(download.unwrap(), None, TIMEOUT)
            .started()
            .await
    };
    for (path, login) in [("a", "negotiate ticket"), ("b", "Other ticket")] {
        start(path, Some(login)).await.unwrap();
        for path in ["other", path] {
            let refused = start(path, None).await.unwrap_err().to_string();
            assert!(refused.contains("401"), "{path} after `{login}`: {refused}");
        }
    }
}

/// A private registry that redirects each repository in another way.
fn redirecting(_: &Connection, request: &Request<Incoming>) -> Response<String> {
    let location = match (login(request), request.uri().path()) {
        ("Basic password", "/v2/new/tags") => return respond(200, ("etag", "\"1\""), SECRET),
        ("Basic password", "/v2/rooted/tags") => "/v2/new/tags",
        ("Basic password", "/v2/relative/tags") => "../new/tags",
        ("Basic password", "/v2/foreign/tags") => "/v2/new/tags?ns=127.0.0.1:1",
        _ => return respond(401, ("www-authenticate", "Basic"), ""),
    };
    respond(307, ("location", location), "")
}

/// A registry's password must reach no other upstream of the mirror.
#[tokio::test(flavor = "multi_thread")]
async fn relative_redirects_keep_a_password_at_home() {
    let is_plain = Kind {
        is_plain: true,
        ..Kind::default()
    };
    let hub = Registry::start(&PublicCa::new(), is_plain).await;
    let world = World::start_with(1, |config| {
        config.mirror_upstream = hub.url("").parse().unwrap();
    })
    .await;
    let registry = serve(None, redirecting).await;
    for name in ["rooted", "relative", "foreign"] {
        let url = format!(
            "http://{}/v2/{name}/tags?ns={registry}",
            world.host(0).addr()
        );
        let request = client().get(url).header("authorization", "Basic password");
        let got = collect(request).await.unwrap();
        assert_eq!(
            (got.status, &got.body[..]),
            (StatusCode::OK, SECRET.as_bytes()),
            "{name}"
        );
    }
    assert_eq!(hub.counts().requests.load(SeqCst), 0);
}
