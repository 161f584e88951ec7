//! A TCP connection that detects unacknowledged requests.
//!
//! A server may take minutes to respond, but its kernel acknowledges the request immediately. A missing ACK means that
//! the connection is dead: the server's host is gone, a firewall dropped its state, or this host lost its address.
//!
//! A slow request is not repeated, because silence does not prove a dead connection. Only a request without a body
//! moves from a pooled connection to a new one, if TCP has not acknowledged it within two seconds.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

/// Idle time before the first keepalive probe. Shorter than the idle timeouts of middleboxes.
const PROBE_AFTER: Duration = Duration::from_secs(15);
/// Interval between keepalive probes.
const PROBE_PAUSE: Duration = Duration::from_secs(10);
/// Number of unanswered probes that closes the connection. They take five minutes, so it outlasts a gap in the network.
const PROBES: u32 = 30;

/// Enables `TCP_NODELAY` and TCP keepalive.
///
/// Does not set `TCP_USER_TIMEOUT`, which would disconnect a client that pauses reading, and which overrides the probe
/// count (tcp(7)).
pub fn keep_alive(stream: &TcpStream) {
    dfnode_base::simulated::prepare(stream);
    // Best effort: the connection works without these options.
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_socket_keepalive(stream, true);
    let _ = sockopt::set_tcp_keepidle(stream, PROBE_AFTER);
    let _ = sockopt::set_tcp_keepintvl(stream, PROBE_PAUSE);
    let _ = sockopt::set_tcp_keepcnt(stream, PROBES);
}

/// Sets the ACK deadline for a [`AckTimeoutSocket`]'s next write.
#[derive(Debug, Clone, Default)]
pub(crate) struct AckDeadline(Arc<AtomicU32>);

impl AckDeadline {
    /// Closes the connection if the next write is not acknowledged within `limit`.
    pub(crate) fn expect_within(&self, limit: Duration) {
        let millis = u32::try_from(limit.as_millis()).unwrap_or(u32::MAX);
        self.0.store(millis, Ordering::Relaxed);
    }

    fn take(&self) -> Option<u32> {
        Some(self.0.swap(0, Ordering::Relaxed)).filter(|millis| *millis > 0)
    }
}

/// A TCP connection whose requests must be acknowledged.
#[derive(Debug)]
pub(crate) struct AckTimeoutSocket {
    stream: TcpStream,
    expected: AckDeadline,
    /// When to clear `TCP_USER_TIMEOUT`. If left set, it would also close connections that are merely waiting.
    until: Option<Pin<Box<Sleep>>>,
}

impl AckTimeoutSocket {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self {
            stream,
            expected: AckDeadline::default(),
            until: None,
        }
    }

    pub(crate) fn into_tcp(self) -> TcpStream {
        self.stream
    }

    pub(crate) fn ack_deadline(&self) -> AckDeadline {
        self.expected.clone()
    }

    /// Sets `TCP_USER_TIMEOUT` for the bytes just written, if they have a deadline.
    fn watch(&mut self, cx: &mut Context<'_>) {
        if let Some(millis) = self.expected.take() {
            let _ = sockopt::set_tcp_user_timeout(&self.stream, millis);
            // The kernel counts from the first retransmission, not from the first send.
            let enough = Duration::from_millis(millis.into()) * 2;
            self.until = Some(Box::pin(sleep(enough)));
            self.unwatch(cx);
        }
    }

    /// Clears `TCP_USER_TIMEOUT` if that is due, and otherwise schedules a wakeup.
    fn unwatch(&mut self, cx: &mut Context<'_>) {
        if let Some(until) = &mut self.until
            && until.as_mut().poll(cx).is_ready()
        {
            self.until = None;
            let _ = sockopt::set_tcp_user_timeout(&self.stream, 0);
        }
    }
}

impl AsyncRead for AckTimeoutSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.unwatch(cx);
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for AckTimeoutSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes));
        self.watch(cx);
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bytes));
        self.watch(cx);
        Poll::Ready(written)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn ack_timeout_applies_briefly_to_requests_only() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (mut other, _) = listener.accept().await.unwrap();
        keep_alive(&stream);
        assert!(sockopt::socket_keepalive(&stream).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&stream).unwrap(), PROBE_AFTER);

        let mut socket = AckTimeoutSocket::new(stream);
        let limit = |socket: &AckTimeoutSocket| sockopt::tcp_user_timeout(&socket.stream).unwrap();
        socket.write_all(b"body").await.unwrap();
        assert_eq!(limit(&socket), 0);
        let ack_deadline = socket.ack_deadline();
        ack_deadline.expect_within(Duration::from_millis(50));
        socket.write_all(b"head").await.unwrap();
        assert_eq!(limit(&socket), 50);
        let answer = tokio::spawn(async move {
            sleep(Duration::from_millis(300)).await;
            other.write_all(b"!").await.unwrap();
            other
        });
        assert_eq!(socket.read_u8().await.unwrap(), b'!');
        assert_eq!(limit(&socket), 0, "the server merely thought");
        drop(answer.await.unwrap());
    }
}
