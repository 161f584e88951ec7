//! Keeps a response's buffers within its share of the [budget](dfnode_base::memory_budget).

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use dfnode_base::memory_budget::chunk_bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

/// The chunks of a response whose reader is busy: one in hyper's channel, one in the reader's, and one with the reader.
const CHUNKS_PER_RESPONSE: usize = 3;
/// Reads stay this far below a chunk's length. After a read that fills its buffer, hyper allocates twice as much.
const SLACK_BYTES: usize = 64;

/// A stream whose reads are no longer than one chunk. hyper adapts its buffer to the reads.
#[derive(Debug)]
pub(super) struct BudgetedStream<S>(pub(super) S);

impl<S: AsyncRead + Unpin> AsyncRead for BudgetedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let length = chunk_bytes(CHUNKS_PER_RESPONSE) - SLACK_BYTES;
        let mut limited = (&mut self.0).take(length as u64);
        Pin::new(&mut limited).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for BudgetedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, bytes)
    }
}
