//! Reads an extent of a [`Ranged`] file, chunk by chunk.

use dfnode_tracker::{Extent, Freshness, SourceFailure, SourceHead, Validators};

use super::{Description, Ranged};
use crate::ReadRequest;
use crate::body::{ReadError, Sink};
use crate::events::{Confirmed, HeadAt, SourceEvent};
use crate::failure::transient;

/// Sends the head and then the requested bytes to `sink`. Returns the number of bytes.
pub(crate) async fn read(
    file: &dyn Ranged,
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
        let end = range.end.min(at + file.chunk_bytes());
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

impl Description {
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
