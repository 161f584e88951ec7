//! An outgoing byte stream: TCP, or TLS to an `https://` upstream proxy.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use super::ack_timeout::{AckDeadline, AckTimeoutSocket};

/// A connection to a server or to the upstream proxy in front of it.
#[derive(Debug)]
pub struct Stream(PlainOrTls);

#[derive(Debug)]
enum PlainOrTls {
    Plain(AckTimeoutSocket),
    Tls(Box<TlsStream<AckTimeoutSocket>>),
}

impl Stream {
    pub(crate) fn plain(stream: TcpStream) -> Self {
        Self(PlainOrTls::Plain(AckTimeoutSocket::new(stream)))
    }

    pub(crate) fn tls(stream: TlsStream<AckTimeoutSocket>) -> Self {
        Self(PlainOrTls::Tls(Box::new(stream)))
    }

    pub(crate) fn ack_deadline(&self) -> AckDeadline {
        match &self.0 {
            PlainOrTls::Plain(socket) => socket.ack_deadline(),
            PlainOrTls::Tls(stream) => stream.get_ref().0.ack_deadline(),
        }
    }

    /// Returns the TCP connection, unless the bytes pass through TLS.
    pub(crate) fn into_tcp(self) -> Option<TcpStream> {
        match self.0 {
            PlainOrTls::Plain(socket) => Some(socket.into_tcp()),
            PlainOrTls::Tls(_) => None,
        }
    }

    fn writer(&mut self) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        match &mut self.0 {
            PlainOrTls::Plain(socket) => Pin::new(socket),
            PlainOrTls::Tls(stream) => Pin::new(stream),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.0 {
            PlainOrTls::Plain(socket) => Pin::new(socket).poll_read(cx, buffer),
            PlainOrTls::Tls(stream) => match Pin::new(stream).poll_read(cx, buffer) {
                // Many proxies close without `close_notify`. The protocol inside detects truncation, as it does on TCP.
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    Poll::Ready(Ok(()))
                }
                read @ (Poll::Ready(_) | Poll::Pending) => read,
            },
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write_vectored(cx, bytes)
    }
}
