//! Reads a small range of a resource.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use dfnode_tracker::SourceFailure;
use tokio::time::timeout;

use crate::held::Held;
use crate::http::{ParsedResponse, RequestContext, range_header};
use crate::response::failure::{final_, of_error, transient};
use crate::response::next_chunk;

/// Maximum number of bytes skipped in a response that starts before the requested range.
const MAX_SKIPPED_BYTES: u64 = 1024 * 1024;

/// Reads exactly `range` of the resource.
pub(crate) async fn run(
    context: &RequestContext<'_>,
    range: Range<u64>,
) -> Result<Bytes, SourceFailure> {
    let answer = context.get(None, &range_header(&range)).await?;
    let failure = answer.failure();
    let ParsedResponse {
        mut response,
        host,
        held,
        ..
    } = answer;
    let first = match held {
        Held::Whole { .. } => 0,
        Held::Part { first, .. } => first,
        Held::Nothing => return Err(failure),
        Held::Empty | Held::Unclear => u64::MAX,
    };
    let skip = range.start.checked_sub(first);
    let Some(skip) = skip.filter(|skip| *skip <= MAX_SKIPPED_BYTES) else {
        return Err(final_(format!("{host} does not support range requests")));
    };
    let whole = usize::try_from(skip + range.end - range.start).unwrap_or(usize::MAX);
    let mut bytes = BytesMut::new();
    while bytes.len() < whole {
        let chunk = timeout(context.patience().silence, next_chunk(&mut response))
            .await
            .map_err(|_| transient(format!("{host} sends nothing")))?
            .map_err(|error| of_error(&*error, &host))?;
        let Some(chunk) = chunk else {
            return Err(transient(format!("{host} ended early")));
        };
        bytes.extend_from_slice(&chunk[..chunk.len().min(whole - bytes.len())]);
    }
    Ok(bytes
        .freeze()
        .slice(usize::try_from(skip).unwrap_or(usize::MAX)..))
}
