//! Answers a request for several ranges, as partial pulls make them.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Buf as _, Bytes};
use dfnode_content::upstream::set;
use dfnode_http::{Body, BodyError};
use dfnode_node::ambient;
use futures::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Response;
use hyper::body::Frame;
use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE};

use crate::bypass::Bypass;
use crate::serve::blob::Blob;
use crate::serve::range::RequestedRange;

/// Ranges that are this close share one download. Reading the gap is quicker than another request.
const MIN_GAP_BYTES: u64 = 256 * 1024;
/// Larger gaps are read too, until at most this many downloads remain, because they run one after another.
const MAX_SPANS: usize = 16;

/// Builds a `multipart/byteranges` response. The ranges must lie within the blob, and ascend without overlap.
pub(crate) async fn respond(blob: Blob, ranges: Vec<Range<u64>>) -> Result<Response<Body>, Bypass> {
    if !ranges.is_sorted_by(|one, next| one.end <= next.start) {
        return Err(Bypass::Range);
    }
    let mut spans = spans(&ranges);
    let first = spans.pop_front().ok_or(Bypass::Range)?;
    let (mut head, body) = blob.respond(whole(&first)).await?.into_parts();
    let boundary = hex::encode(ambient::random_bytes::<24>());
    let parts = ranges.into_iter().enumerate().map(|(number, range)| {
        let text = format!(
            "{}--{boundary}\r\nContent-Type: application/octet-stream\r\nContent-Range: bytes {}-{}/{}\r\n\r\n",
            if number == 0 { "" } else { "\r\n" },
            range.start,
            range.end - 1,
            blob.length,
        );
        (Bytes::from(text), range)
    });
    let end = (Bytes::from(format!("\r\n--{boundary}--\r\n")), 0..0);
    let parts: VecDeque<_> = parts.chain([end]).collect();
    let lengths = parts.iter();
    let length: u64 = lengths
        .map(|(text, range)| text.len() as u64 + range.end - range.start)
        .sum();
    head.headers.remove(CONTENT_RANGE);
    set(&mut head.headers, CONTENT_LENGTH, length.to_string());
    let kind = format!("multipart/byteranges; boundary={boundary}");
    set(&mut head.headers, CONTENT_TYPE, kind);
    let writer = Writer {
        blob,
        parts,
        spans,
        body,
        unread: first,
        chunk: Bytes::new(),
    };
    let frames = stream::try_unfold(writer, |mut writer| async move {
        let bytes = writer.next().await?;
        Ok::<_, BodyError>(bytes.map(|bytes| (Frame::data(bytes), writer)))
    });
    Ok(Response::from_parts(
        head,
        StreamBody::new(frames).boxed_unsync(),
    ))
}

/// Joins the ranges across all but their largest gaps.
fn spans(ranges: &[Range<u64>]) -> VecDeque<Range<u64>> {
    let gap = |pair: &[Range<u64>]| pair[1].start - pair[0].end;
    let mut gaps: Vec<u64> = ranges.windows(2).map(gap).collect();
    gaps.sort_unstable_by(|one, other| other.cmp(one));
    let widest = gaps.get(MAX_SPANS - 1).copied().unwrap_or_default();
    let mut spans = VecDeque::<Range<u64>>::new();
    for range in ranges {
        match spans.back_mut() {
            Some(last) if range.start - last.end <= widest.max(MIN_GAP_BYTES) => {
                last.end = range.end;
            }
            Some(_) | None => spans.push_back(range.clone()),
        }
    }
    spans
}

const fn whole(span: &Range<u64>) -> RequestedRange {
    RequestedRange::From(span.start, Some(span.end - 1))
}

struct Writer {
    blob: Blob,
    /// What is still to be sent: each text, and then its range.
    parts: VecDeque<(Bytes, Range<u64>)>,
    /// The downloads that have not begun.
    spans: VecDeque<Range<u64>>,
    /// The running download.
    body: Body,
    /// The part of the blob that `chunk` and the rest of `body` hold.
    unread: Range<u64>,
    chunk: Bytes,
}

impl Writer {
    async fn next(&mut self) -> Result<Option<Bytes>, BodyError> {
        while let Some((text, range)) = self.parts.front_mut() {
            if !text.is_empty() {
                return Ok(Some(std::mem::take(text)));
            }
            if range.is_empty() {
                self.parts.pop_front();
            } else if self.chunk.is_empty() {
                self.read().await?;
            } else if self.unread.start < range.start {
                let gap = at_most(range.start - self.unread.start, &self.chunk);
                self.chunk.advance(gap);
                self.unread.start += gap as u64;
            } else {
                let length = at_most(range.end - range.start, &self.chunk);
                range.start += length as u64;
                self.unread.start = range.start;
                return Ok(Some(self.chunk.split_to(length)));
            }
        }
        Ok(None)
    }

    async fn read(&mut self) -> Result<(), BodyError> {
        const SHORT: &str = "cannot read a range of the blob";
        if self.unread.is_empty() {
            self.unread = self.spans.pop_front().ok_or(SHORT)?;
            self.body = match self.blob.respond(whole(&self.unread)).await {
                Ok(response) => response.into_body(),
                Err(_) => self.blob.read_upstream(&self.unread).await.ok_or(SHORT)?,
            };
        }
        let frame = self.body.frame().await.ok_or(SHORT)??;
        self.chunk = frame.into_data().unwrap_or_default();
        Ok(())
    }
}

fn at_most(length: u64, chunk: &Bytes) -> usize {
    usize::try_from(length).map_or(chunk.len(), |length| length.min(chunk.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_gaps_are_skipped() {
        let far = 10 * MIN_GAP_BYTES;
        assert_eq!(spans(&[0..1, 5..9, far..far + 1]), [0..9, far..far + 1]);
        let many: Vec<_> = (0..100).map(|n| n * n * far..n * n * far + 1).collect();
        let joined = spans(&many);
        assert_eq!(joined.len(), MAX_SPANS);
        assert_eq!(joined[0], 0..many[100 - MAX_SPANS].end);
    }
}
