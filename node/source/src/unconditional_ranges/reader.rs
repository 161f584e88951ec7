//! Reads an extent of a [`RangeReadable`] file, chunk by chunk.
//!
//! A chunk cannot be cancelled. While other hosts want the file, one of them may take over the end of the extent, so
//! chunks stay within the tracker's read-ahead limit.

use std::ops::Range;
use std::time::Duration;

use dfnode_tracker::{Extent, Freshness, SourceFailure, SourceHead, Validators};
use tokio::time::{Instant, sleep};

use super::{FileStat, RangeReadable};
use crate::ReadRequest;
use crate::events::{Confirmed, HeadAt, SourceEvent};
use crate::response::body::{ReadError, Sink};
use crate::response::failure::transient;

/// The limit moves while the node takes in the last chunk. A read waits this long for room for a piece.
const PAUSE_FOR_PIECE: Duration = Duration::from_millis(200);
/// Without any room it waits this long, because the tracker is about to stop it.
const PAUSE_AT_LIMIT: Duration = Duration::from_secs(2);
/// How often a waiting read looks at its limit.
const IDLE_TICK: Duration = Duration::from_millis(2);

/// Sends the head and then the requested bytes to `sink`. Returns the number of bytes.
pub(crate) async fn read(
    file: &dyn RangeReadable,
    request: &ReadRequest,
    sink: &Sink,
) -> Result<u64, ReadError> {
    let found = file.describe().await?;
    let range = match request.extent() {
        Extent::Probe => 0..found.length.min(request.probe_bytes()),
        Extent::Blocks { meta, .. } if meta.version != found.version() => {
            return Err(SourceFailure::Changed.into());
        }
        Extent::Blocks { meta, run } => request.within(meta.layout.range_of_run(run)),
        Extent::Validate { meta } => {
            file.read(0..found.length.min(1)).await?;
            if meta.version != found.version() {
                sink.emit(found.head(request, 0)).await?;
                return Err(SourceFailure::Changed.into());
            }
            request.report_public(request.secrets().is_empty());
            let confirmed = Confirmed {
                freshness: Freshness::default(),
                is_chosen: false,
            };
            sink.emit(SourceEvent::Unchanged(confirmed)).await?;
            return Ok(0);
        }
    };
    let mut at = range.start;
    loop {
        let end = allowed_end(request, at..range.end.min(at + file.chunk_bytes())).await;
        let bytes = file.read(at..end).await;
        if file.describe().await? != found {
            return Err(SourceFailure::Changed.into());
        }
        let bytes = bytes?;
        if bytes.len() as u64 != end - at {
            let (sent, wanted) = (bytes.len(), end - at);
            return Err(transient(format!("it sent {sent} bytes instead of {wanted}")).into());
        }
        // A head authorizes the caller, so it follows the first read.
        if at == range.start {
            sink.emit(found.head(request, at)).await?;
        }
        sink.deliver(bytes).await?;
        at = end;
        if at == range.end {
            return Ok(range.end - range.start);
        }
    }
}

/// Waits until some of `chunk` may be read, and returns the end of that part.
async fn allowed_end(request: &ReadRequest, chunk: Range<u64>) -> u64 {
    let Extent::Blocks { meta, .. } = request.extent() else {
        return chunk.end;
    };
    let piece_end = chunk.start + u64::from(meta.layout.piece_bytes());
    let (piece_end, began) = (piece_end.min(chunk.end), Instant::now());
    loop {
        let limit = request.read_ahead_limit().unwrap_or(u64::MAX);
        if limit >= piece_end || limit > chunk.start && began.elapsed() >= PAUSE_FOR_PIECE {
            return limit.min(chunk.end);
        }
        if began.elapsed() >= PAUSE_AT_LIMIT {
            return piece_end;
        }
        sleep(IDLE_TICK).await;
    }
}

impl FileStat {
    fn head(&self, request: &ReadRequest, offset: u64) -> SourceEvent {
        let head = SourceHead {
            length: Some(self.length),
            validators: Validators {
                etag: Some(format!("\"{}\"", self.tag)),
                last_modified: None,
            },
            ranges: true,
            public: request.secrets().is_empty(),
            ..SourceHead::default()
        };
        SourceEvent::Head(HeadAt {
            head,
            offset,
            is_chosen: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::tests::{meta, request};

    const MIB: u64 = 1 << 20;

    /// The end of the chunk from 8 to 16 MiB, and the wait for it. The limit moves to `later` after 100 ms.
    async fn end_with_limit(first: u64, later: u64) -> (u64, u128) {
        let meta = meta(100 * MIB, "v1", true);
        let run = 0..meta.layout.blocks().unwrap();
        let url = "hdfs://name-node/file".parse().unwrap();
        let limit = Arc::new(AtomicU64::new(first * MIB));
        let request = ReadRequest::from(request(url, Extent::Blocks { meta, run }));
        let request = request.with_read_ahead_limit(Arc::clone(&limit));
        tokio::spawn(async move {
            sleep(Duration::from_millis(99)).await;
            limit.store(later * MIB, Ordering::Relaxed);
        });
        let began = Instant::now();
        let end = allowed_end(&request, 8 * MIB..16 * MIB).await;
        (end / MIB, began.elapsed().as_millis() / 100 * 100)
    }

    #[tokio::test(start_paused = true)]
    async fn chunks_end_where_another_host_may_have_taken_over() {
        assert_eq!(end_with_limit(30, 30).await, (16, 0));
        assert_eq!(end_with_limit(13, 30).await, (13, 0));
        assert_eq!(end_with_limit(9, 14).await, (14, 100));
        assert_eq!(end_with_limit(9, 10).await, (10, 200));
        assert_eq!(end_with_limit(8, 8).await, (12, 2000));
    }
}
