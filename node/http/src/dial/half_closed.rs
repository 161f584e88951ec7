//! Keeps reading from a server that has stopped reading.
//!
//! A server may refuse an upload at its head and close the connection. hyper would report the failed write, and drop the
//! response that has already arrived.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream that discards writes once the peer has closed, and reports that at the end of the received bytes.
#[derive(Debug)]
pub(crate) struct HalfClosedStream<S> {
    stream: S,
    closed: Option<ErrorKind>,
}

impl<S: Unpin> HalfClosedStream<S> {
    pub(crate) const fn new(stream: S) -> Self {
        Self {
            stream,
            closed: None,
        }
    }

    /// Runs `write`, or yields `discarded` if the peer has closed.
    fn write<T>(
        &mut self,
        discarded: T,
        write: impl FnOnce(Pin<&mut S>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.closed.is_none() {
            match ready!(write(Pin::new(&mut self.stream))) {
                Err(error) if is_closed(error.kind()) => self.closed = Some(error.kind()),
                written => return Poll::Ready(written),
            }
        }
        Poll::Ready(Ok(discarded))
    }
}

const fn is_closed(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
}

impl<S: AsyncRead + Unpin> AsyncRead for HalfClosedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.remaining();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        let is_end = before > 0 && buffer.remaining() == before;
        let closed = self.closed.filter(|_| is_end);
        Poll::Ready(closed.map_or(Ok(()), |kind| Err(kind.into())))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HalfClosedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.write(bytes.len(), |stream| stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = parts.iter().map(|part| part.len()).sum();
        self.write(length, |stream| stream.poll_write_vectored(cx, parts))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write((), |stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write((), |stream| stream.poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn a_response_outlives_a_failed_write() {
        let (near, mut far) = duplex(64);
        far.write_all(b"refused").await.unwrap();
        drop(far);
        let (mut near, mut response) = (HalfClosedStream::new(near), Vec::new());
        near.write_all(b"an upload").await.unwrap();
        let end = near.read_to_end(&mut response).await.unwrap_err();
        assert_eq!(response, b"refused");
        assert_eq!(end.kind(), ErrorKind::BrokenPipe);
    }
}
