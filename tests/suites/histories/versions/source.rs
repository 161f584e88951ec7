//! The web server of one file. Each has its own port, so that it can go down alone.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::{Stream, stream};
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame, Incoming};
use hyper::{Request, Response};
use tokio::time::sleep;

use super::history::Name;
use super::site::Site;
use super::story::Setting;
use crate::listener::{Listener, Outage};
use crate::timeline::Clock;

/// A slow body comes in this many parts, with [`SLOW_GAP`] between them.
const SLOW_PARTS: usize = 8;
const SLOW_GAP: Duration = Duration::from_millis(200);

/// A file's site and its address, shared by the server and the callers.
pub(crate) struct Source {
    site: Mutex<Site>,
    pub(crate) addr: SocketAddr,
    pub(crate) clock: Clock,
    folder: String,
}

/// The listener of a [`Source`].
pub(crate) struct Server {
    source: Arc<Source>,
    listening: Option<Listener>,
    down_since: Duration,
}

impl Source {
    pub(crate) fn new(setting: Setting, number: usize, addr: SocketAddr, clock: Clock) -> Self {
        let folder = format!("/files/{number}/");
        Self {
            site: Mutex::new(Site::new(setting, folder.clone(), clock)),
            addr,
            clock,
            folder,
        }
    }

    pub(crate) fn site(&self) -> MutexGuard<'_, Site> {
        self.site.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn url(&self, name: Name) -> String {
        format!("http://{}{}{name}", self.addr, self.folder)
    }
}

impl Server {
    pub(crate) async fn start(source: Arc<Source>) -> Self {
        let mut server = Self {
            source,
            listening: None,
            down_since: Duration::ZERO,
        };
        server.listen().await;
        server
    }

    pub(crate) async fn go_down(&mut self, outage: Outage) {
        self.down_since = self.source.clock.now();
        self.source.site().outage = Some(outage);
        if outage == Outage::Refuses {
            self.close().await;
        }
    }

    pub(crate) async fn come_up(&mut self) {
        if self.listening.is_none() {
            self.listen().await;
        }
        let mut site = self.source.site();
        site.outage = None;
        // A failure that was chosen just now leaves after the latency.
        let until = self.source.clock.now() + site.setting.latency;
        site.history.outages.push(self.down_since..until);
    }

    /// Closes the port and all its connections.
    pub(crate) async fn close(&mut self) {
        if let Some(listening) = self.listening.take() {
            listening.close().await;
        }
    }

    async fn listen(&mut self) {
        let source = Arc::clone(&self.source);
        let respond = move |request| respond(Arc::clone(&source), request);
        self.listening = Some(Listener::start(self.source.addr, respond).await);
    }
}

async fn respond(
    source: Arc<Source>,
    request: Request<Incoming>,
) -> io::Result<Response<StreamBody<impl Stream<Item = Result<Frame<Bytes>, Infallible>>>>> {
    let (response, reply, latency, is_slow) = {
        let mut site = source.site();
        // A node may still ask for the file that had this port before.
        let url = site.name_in(request.uri().path());
        let url = url.ok_or(io::ErrorKind::NotFound)?;
        let reply = site.history.replies.len();
        let response = site.answer(url, request.headers());
        (response, reply, site.setting.latency, site.is_slow)
    };
    let sending = Sending { source, reply };
    if !latency.is_zero() {
        sleep(latency).await;
    }
    let response = response.ok_or(io::ErrorKind::ConnectionAborted)?;
    Ok(response.map(|body| {
        let part_bytes = body.len().div_ceil(if is_slow { SLOW_PARTS } else { 1 });
        let length = body.len();
        let next = move |(mut rest, sending): (Bytes, Sending)| async move {
            if rest.is_empty() {
                return None;
            }
            if rest.len() < length {
                sleep(SLOW_GAP).await;
            }
            let part = rest.split_to(part_bytes.min(rest.len()));
            Some((Ok(Frame::data(part)), (rest, sending)))
        };
        StreamBody::new(stream::unfold((body, sending), next))
    }))
}

/// Records the end of a reply when it is dropped.
struct Sending {
    source: Arc<Source>,
    reply: usize,
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.source.site().history.replies[self.reply].ended = self.source.clock.now();
    }
}
