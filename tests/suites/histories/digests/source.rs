//! The two authorities of one digest, which answer as hubs or registries.

use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dfnode_tests::files::sha256;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame, Incoming};
use hyper::http::response::Builder;
use hyper::{Method, Request, Response};
use tokio::time::sleep;

use super::history::{Authority, Content, History, Pace, Phase, Reply, User};
use super::story::{Front, LIE_BYTES, Setting};
use crate::listener::{Outage, first_and_last};
use crate::timeline::Clock;

const COMMIT: &str = "c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0";
/// The time between the parts of a body that is not quick.
const GAP: Duration = Duration::from_millis(200);
const SLOW_PARTS: usize = 8;
const TRICKLE_PARTS: usize = 1000;

pub(crate) type Body = StreamBody<BoxStream<'static, io::Result<Frame<Bytes>>>>;

pub(crate) struct Source {
    pub(crate) setting: Setting,
    /// The content that has the digest.
    pub(crate) right: Bytes,
    pub(crate) digest: String,
    pub(crate) addrs: [SocketAddr; 2],
    pub(crate) clock: Clock,
    number: usize,
    state: Mutex<State>,
}

pub(crate) struct State {
    pub(crate) history: History,
    /// Whether each authority has begun to send more than an authorization's byte.
    pub(crate) is_read: [bool; 2],
    /// Each authority's pace, and when that began.
    paces: [(Pace, Duration); 2],
    contents: [(Content, Bytes); 2],
}

impl User {
    pub(crate) const fn token(self) -> Option<&'static str> {
        match self {
            Self::Alice => Some("token-of-alice"),
            Self::Bob => Some("token-of-bob"),
            Self::Carol => Some("token-of-carol"),
            Self::Anonymous => None,
        }
    }

    fn of(request: &Request<Incoming>) -> Self {
        let header = request.headers().get("authorization");
        let token = header.and_then(|it| it.to_str().ok()?.strip_prefix("Bearer "));
        let mut known = [Self::Alice, Self::Bob, Self::Carol].into_iter();
        known
            .find(|user| user.token() == token)
            .unwrap_or(Self::Anonymous)
    }
}

impl Source {
    pub(crate) fn new(
        setting: Setting,
        number: usize,
        addrs: [SocketAddr; 2],
        clock: Clock,
    ) -> Self {
        let mut right = vec![0; setting.length];
        let mut hasher = blake3::Hasher::new();
        hasher.update(&number.to_le_bytes());
        hasher.finalize_xof().fill(&mut right);
        let right = Bytes::from(right);
        let state = State {
            history: History::default(),
            is_read: [false; 2],
            paces: [(Pace::Quick, clock.now()); 2],
            contents: [(); 2].map(|()| (Content::Right, right.clone())),
        };
        Self {
            setting,
            digest: sha256(&right),
            right,
            addrs,
            clock,
            number,
            state: Mutex::new(state),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The name of the model or image.
    pub(crate) fn repository(&self, authority: Authority) -> String {
        format!("{authority:?}/file-{}", self.number).to_lowercase()
    }

    pub(crate) fn set_pace(&self, authority: Authority, new: Pace) {
        let mut state = self.state();
        let now = self.clock.now();
        let (pace, since) = std::mem::replace(&mut state.paces[authority as usize], (new, now));
        if pace != Pace::Quick {
            state.history.phases.push(Phase {
                authority,
                during: since..now,
                pace,
            });
        }
    }

    /// Sets the second authority's content.
    pub(crate) fn serve(&self, content: Content) {
        let mut bytes = self.right.to_vec();
        let invert = |bytes: &mut [u8]| {
            for byte in bytes {
                *byte = !*byte;
            }
        };
        match content {
            Content::Right => {}
            Content::Altered => invert(&mut bytes[self.setting.altered_at..][..LIE_BYTES]),
            Content::Shorter => bytes.truncate(bytes.len() - LIE_BYTES),
            Content::Longer => bytes.extend([0; LIE_BYTES]),
            Content::Unrelated => invert(&mut bytes),
        }
        self.state().contents[Authority::Second as usize] = (content, bytes.into());
    }

    /// Answers a request and records the reply. An error makes the server hang up.
    pub(crate) fn respond(
        self: Arc<Self>,
        authority: Authority,
        request: &Request<Incoming>,
    ) -> io::Result<Response<Body>> {
        let mut state = self.state();
        let (pace, _) = state.paces[authority as usize];
        let (content, bytes) = state.contents[authority as usize].clone();
        let (user, path) = (User::of(request), request.uri().path());
        let range = request
            .headers()
            .get("range")
            .and_then(|it| it.to_str().ok());
        let error = match pace {
            Pace::Down(_) => Some(503),
            _ if !self.setting.admits(authority, user) => Some(user.token().map_or(401, |_| 403)),
            _ if path.ends_with("/weights") || path.ends_with(&self.digest) => None,
            Pace::Quick | Pace::Slow | Pace::Trickles | Pace::HoldsEnd => Some(404),
        };
        let (head, rest) = match error {
            Some(status) => (Response::builder().status(status), 0..0),
            None => self.head(authority, range, bytes.len()),
        };
        let head = head.header("content-length", rest.len()).body(());
        let head = head.map_err(io::Error::other)?;
        let (method, status, range) = (
            request.method(),
            head.status().as_u16(),
            range.unwrap_or("all"),
        );
        state.is_read[authority as usize] |= method == Method::GET && rest.len() > 1;
        let reply = state.history.replies.len();
        state.history.replies.push(Reply {
            authority,
            during: self.clock.now()..Duration::MAX,
            content: error.is_none().then_some(content),
            detail: format!("{method} {range} for {user:?} => {status}"),
        });
        drop(state);
        let sending = Sending {
            source: self,
            authority,
            reply,
            bytes,
            rest,
            has_begun: false,
        };
        if matches!(pace, Pace::Down(Outage::Refuses | Outage::HangsUp)) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let parts = stream::unfold(sending, |mut sending| async move {
            Some((sending.next_part().await?.map(Frame::data), sending))
        });
        Ok(head.map(|()| StreamBody::new(parts.boxed())))
    }

    /// The head of a response for content of `length` bytes, and the part that its body has.
    fn head(
        &self,
        authority: Authority,
        range: Option<&str>,
        length: usize,
    ) -> (Builder, Range<usize>) {
        let (digest, head) = (
            &self.digest,
            Response::builder().header("accept-ranges", "bytes"),
        );
        let head = match self.setting.fronts[authority as usize] {
            Front::Registry => head
                .header("docker-content-digest", format!("sha256:{digest}"))
                .header("etag", format!("\"sha256:{digest}\"")),
            Front::Repository | Front::Hub => head
                .header("x-repo-commit", COMMIT)
                .header("x-linked-size", length)
                .header("x-linked-etag", format!("\"{digest}\""))
                .header("etag", format!("\"{digest}\"")),
        };
        match range.and_then(first_and_last) {
            None => (head, 0..length),
            Some((first, _)) if first >= length => {
                let head = head.header("content-range", format!("bytes */{length}"));
                (head.status(416), 0..0)
            }
            Some((first, last)) => {
                let last = last.min(length - 1);
                let head = head.header("content-range", format!("bytes {first}-{last}/{length}"));
                (head.status(206), first..last + 1)
            }
        }
    }
}

/// A body under way. It records the end of its reply when it is dropped.
struct Sending {
    source: Arc<Source>,
    authority: Authority,
    reply: usize,
    bytes: Bytes,
    rest: Range<usize>,
    has_begun: bool,
}

impl Sending {
    async fn next_part(&mut self) -> Option<io::Result<Bytes>> {
        while !self.rest.is_empty() {
            if std::mem::replace(&mut self.has_begun, true) {
                sleep(GAP).await;
            }
            let (start, length) = (self.rest.start, self.bytes.len());
            let (pace, _) = self.source.state().paces[self.authority as usize];
            let end = self.rest.end.min(match pace {
                Pace::Quick => length,
                Pace::Slow => start + length.div_ceil(SLOW_PARTS),
                Pace::Trickles => start + length.div_ceil(TRICKLE_PARTS),
                Pace::HoldsEnd => length - self.source.setting.held_bytes,
                Pace::Down(_) => return Some(Err(io::ErrorKind::ConnectionAborted.into())),
            });
            if start < end {
                self.rest.start = end;
                return Some(Ok(self.bytes.slice(start..end)));
            }
        }
        None
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.source.state().history.replies[self.reply].during.end = self.source.clock.now();
    }
}
