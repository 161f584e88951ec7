//! The port of a source.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hyper::body::{Body, Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep;

const BIND_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outage {
    /// Nothing listens, and running responses break.
    Refuses,
    Answers503,
    HangsUp,
}

pub(crate) struct Listener(JoinHandle<()>);

impl Listener {
    /// Serves HTTP at `addr`. It hangs up where `respond` fails.
    pub(crate) async fn start<F, B>(
        addr: SocketAddr,
        respond: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
    ) -> Self
    where
        F: Future<Output = io::Result<Response<B>>> + Send + 'static,
        B: Body<Data = Bytes, Error: Error + Send + Sync> + Send + 'static,
    {
        // A child process holds a copy of the closed listener between its fork and its exec.
        let give_up = Instant::now() + BIND_TIMEOUT;
        let listener = loop {
            match TcpListener::bind(addr).await {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    assert!(Instant::now() < give_up, "{error}");
                    sleep(Duration::from_millis(10)).await;
                }
                bound => break bound.unwrap(),
            }
        };
        Self(tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                stream.set_nodelay(true).unwrap();
                let (stream, service) = (TokioIo::new(stream), service_fn(respond.clone()));
                connections.spawn(http1::Builder::new().serve_connection(stream, service));
                while connections.try_join_next().is_some() {}
            }
        }))
    }

    /// Closes the port and all its connections.
    pub(crate) async fn close(self) {
        self.0.abort();
        assert!(self.0.await.unwrap_err().is_cancelled());
    }
}

/// Parses a `Range` header.
pub(crate) fn first_and_last(range: &str) -> Option<(usize, usize)> {
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    Some((first.parse().ok()?, last.parse().unwrap_or(usize::MAX)))
}
