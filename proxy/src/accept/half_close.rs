//! Tells a client that has closed only its sending side from one that has left.
//!
//! TCP shows both as the end of the stream. A client counts as waiting if its request has no body, and either says that
//! it is the last or is followed by the end at once.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dfnode_content::upstream::has_word;
use hyper::body::{Body as _, Incoming};
use hyper::header::CONNECTION;
use hyper::{Request, Version};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep};

/// An end within this time belongs to the request.
const AT_ONCE: Duration = Duration::from_millis(100);
/// Only a write shows that such a client has left after all, so it counts as gone after this long without one.
const MAX_SILENCE: Duration = Duration::from_secs(30);

/// A request whose response has not been sent.
pub(crate) struct PendingRequest {
    asked: Instant,
    is_last: bool,
}

/// Tells a [`HalfClosing`] stream of its requests.
pub(crate) struct RequestNotifier(watch::Sender<Weak<PendingRequest>>);

impl RequestNotifier {
    /// Keep the result until the response has ended.
    pub(crate) fn begin(&self, request: &Request<Incoming>) -> Option<Arc<PendingRequest>> {
        let version = request.version();
        if version > Version::HTTP_11 || !request.body().is_end_stream() {
            return None;
        }
        let awaited = Arc::new(PendingRequest {
            asked: Instant::now(),
            is_last: version < Version::HTTP_11
                || has_word(request.headers(), &CONNECTION, "close"),
        });
        self.0.send_replace(Arc::downgrade(&awaited));
        Some(awaited)
    }
}

/// A stream whose end shows only after the response that its client waits for.
pub(crate) struct HalfClosing<S> {
    stream: S,
    awaited: watch::Receiver<Weak<PendingRequest>>,
    /// Set while the end is hidden; fires after [`MAX_SILENCE`].
    silence: Option<Pin<Box<Sleep>>>,
}

impl<S> HalfClosing<S> {
    pub(crate) fn new(stream: S) -> (Self, RequestNotifier) {
        let (requests, awaited) = watch::channel(Weak::new());
        let stream = Self {
            stream,
            awaited,
            silence: None,
        };
        (stream, RequestNotifier(requests))
    }

    fn awaited(&self) -> Option<Arc<PendingRequest>> {
        self.awaited.borrow().upgrade()
    }

    fn note_write<T>(&mut self, written: Poll<T>) -> Poll<T> {
        if let Some(silence) = self.silence.as_mut().filter(|_| written.is_ready()) {
            silence.as_mut().reset(Instant::now() + MAX_SILENCE);
        }
        written
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HalfClosing<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.silence.is_none() {
            let before = buffer.remaining();
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
            let waits =
                |awaited: Arc<PendingRequest>| awaited.is_last || awaited.asked.elapsed() < AT_ONCE;
            let hides_end = buffer.remaining() == before && self.awaited().is_some_and(waits);
            self.silence = hides_end.then(|| Box::pin(sleep(MAX_SILENCE)));
        }
        // The flush of the response wakes the task too.
        match &mut self.silence {
            Some(silence) => silence.as_mut().poll(cx).map(Ok),
            None => Poll::Ready(Ok(())),
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HalfClosing<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.note_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.note_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        if self.silence.is_some() && self.awaited().is_none() {
            self.silence = None;
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_end_with_the_request_shows_after_silence() {
        for (delay, hidden) in [(Duration::ZERO, MAX_SILENCE), (AT_ONCE, Duration::ZERO)] {
            let (near, mut far) = duplex(1);
            let (mut stream, requests) = HalfClosing::new(near);
            let awaited = Arc::new(PendingRequest {
                asked: Instant::now(),
                is_last: false,
            });
            requests.0.send_replace(Arc::downgrade(&awaited));
            sleep(delay).await;
            far.shutdown().await.unwrap();
            let began = Instant::now();
            assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
            assert_eq!(began.elapsed().as_secs(), hidden.as_secs());
        }
    }
}
