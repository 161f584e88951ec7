//! Serves the console, the JSON API and Prometheus metrics. The server listens on loopback by default. Its
//! clients are not authenticated, so it runs [operations](crate::ops) as a viewer. The program may add
//! [routes](crate::hooks::Api) that take a token.

mod connection;
mod console;
mod metrics;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_api::get::PeerView;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};
use url::form_urlencoded;

use self::connection::Server;
use crate::WarningKind;
use crate::handle::Handle;
use crate::json;
use crate::ops::Principal::Viewer;
use crate::ops::{ListPeers, ListTasks, ListWarnings, ShowStatus};

/// Maximum number of concurrent connections.
const MAX_CONNECTIONS: usize = 1024;
/// Backoff after a failed `accept`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The bound listener of the status page.
#[derive(Debug)]
pub(crate) struct StatusPage {
    listener: TcpListener,
    addr: SocketAddr,
    tls: Option<Arc<rustls::ServerConfig>>,
}

type Answer = Response<Full<Bytes>>;

impl StatusPage {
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
    pub(crate) async fn serve(self, handle: Handle, data: Arc<Path>, stop: CancellationToken) {
        let room = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        let tasks = TaskTracker::new();
        let server = Arc::new(Server {
            handle,
            data,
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

fn elsewhere() -> Answer {
    text(
        StatusCode::FORBIDDEN,
        "text/plain",
        "this page is for this host alone\n".to_owned(),
    )
}

async fn answer(request: &Request<Incoming>, handle: &Handle, data: &Path) -> Answer {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        return text(
            StatusCode::METHOD_NOT_ALLOWED,
            "text/plain",
            "this page is read-only\n".to_owned(),
        );
    }
    if let Some(file) = console::file(request.uri().path()) {
        return file;
    }
    match request.uri().path() {
        "/healthz" => text(StatusCode::OK, "text/plain", "ok\n".to_owned()),
        "/readyz" if handle.stopping.is_cancelled() => text(
            StatusCode::SERVICE_UNAVAILABLE,
            "text/plain",
            "stopping\n".to_owned(),
        ),
        "/readyz" if !handle.joined.is_cancelled() && has_failed_to_join(handle).await => text(
            StatusCode::SERVICE_UNAVAILABLE,
            "text/plain",
            "cannot join the cluster; `dfnode status` says why\n".to_owned(),
        ),
        "/readyz" => {
            if handle.view(Viewer, ShowStatus).await.ready {
                text(StatusCode::OK, "text/plain", "ready\n".to_owned())
            } else {
                text(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "text/plain",
                    "looking for the cluster\n".to_owned(),
                )
            }
        }
        "/metrics" => {
            let status = handle.view(Viewer, ShowStatus).await;
            let body = metrics::render(&status, has_failed_to_join(handle).await, handle);
            text(
                StatusCode::OK,
                "application/openmetrics-text; version=1.0.0; charset=utf-8",
                body,
            )
        }
        "/api/v1/status" => json(&status(handle, data).await),
        "/api/v1/peers" => {
            let peers = handle.view(Viewer, ListPeers).await;
            json(&peers.iter().map(peer).collect::<Vec<_>>())
        }
        "/api/v1/tasks" => tasks(request.uri().query().unwrap_or_default(), handle).await,
        _ => text(
            StatusCode::NOT_FOUND,
            "text/plain",
            "there is no such page\n".to_owned(),
        ),
    }
}

async fn has_failed_to_join(handle: &Handle) -> bool {
    let warnings = handle.view(Viewer, ListWarnings).await;
    warnings.iter().any(|one| one.kind == WarningKind::Join)
}

/// The shared schema, plus the aliases that clients of the first release read.
async fn status(handle: &Handle, data: &Path) -> Value {
    let status = handle.view(Viewer, ShowStatus).await;
    let mut object = json::status(&status, &handle.view(Viewer, ListWarnings).await, data);
    object["uptime"] = json!(status.uptime);
    object["idle"] = json!(status.idle);
    object["bytes"] = json!(status.bytes);
    object
}

/// The shared schema, plus the alias that clients of the first release read.
fn peer(peer: &PeerView) -> Value {
    let mut object = json::peer(peer);
    object["rtt"] = json!(peer.rtt);
    object
}

/// Lists all visible tasks, or with `newest=COUNT` the most recently used ones.
async fn tasks(query: &str, handle: &Handle) -> Answer {
    let mut query = form_urlencoded::parse(query.as_bytes());
    let newest = query.find(|(name, _)| name == "newest");
    match newest.map(|(_, count)| count.parse()).transpose() {
        Ok(newest) => json(&json::tasks(
            &handle.view(Viewer, ListTasks { newest }).await,
        )),
        Err(_) => text(
            StatusCode::BAD_REQUEST,
            "text/plain",
            "`newest` is a number of tasks, as in `/api/v1/tasks?newest=100`\n".to_owned(),
        ),
    }
}

/// Whether the `Host` header names loopback. This guards against DNS rebinding.
fn names_this_host(host: Option<&HeaderValue>) -> bool {
    let Some(host) = host.and_then(|host| host.to_str().ok()) else {
        return false;
    };
    if let Ok(addr) = host.parse::<SocketAddr>() {
        return addr.ip().is_loopback();
    }
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(host, |(name, _)| name);
    let name = name.trim_start_matches('[').trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost")
        || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn json<T: Serialize>(value: &T) -> Answer {
    match serde_json::to_string(value) {
        Ok(body) => text(StatusCode::OK, "application/json", body),
        Err(error) => text(
            StatusCode::INTERNAL_SERVER_ERROR,
            "text/plain",
            format!("{error}\n"),
        ),
    }
}

fn text(status: StatusCode, kind: &'static str, body: String) -> Answer {
    let mut answer = Response::new(Full::new(Bytes::from(body)));
    *answer.status_mut() = status;
    answer
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    answer
        .headers_mut()
        .insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_this_host_are_answered() {
        for host in [
            "localhost",
            "localhost:65002",
            "127.0.0.1",
            "127.0.0.1:1",
            "[::1]:65002",
            "[::1]",
            "LOCALHOST",
        ] {
            assert!(
                names_this_host(Some(&HeaderValue::from_static(host))),
                "{host}"
            );
        }
        for host in [
            "example.com",
            "example.com:65002",
            "10.0.0.1:65002",
            "",
            "localhost.example.com",
        ] {
            assert!(
                !names_this_host(Some(&HeaderValue::from_static(host))),
                "{host}"
            );
        }
        assert!(!names_this_host(None));
    }
}
