//! Answers a request for several ranges, as partial pulls make them.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Buf as _, Bytes};
use dfnode_content::upstream::set;
use dfnode_http::{Body, BodyError};
use dfnode_node::ambient;
use futures::future::try_join_all;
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
/// Larger gaps are read too until this many downloads remain, but at most as many bytes as the ranges have.
const FEW_SPANS: usize = 16;
/// This many short downloads begin together, so that their round trips overlap.
const MAX_OPEN_SPANS: usize = 16;
/// A longer download begins only when its turn has come.
const SHORT_SPAN_BYTES: u64 = 1024 * 1024;
const UNREADABLE: &str = "cannot read a range of the blob";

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
        opened: VecDeque::new(),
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

/// Joins the ranges across their smallest gaps.
fn spans(ranges: &[Range<u64>]) -> VecDeque<Range<u64>> {
    let gap_before = |at: usize| (ranges[at].start - ranges[at - 1].end, at);
    let mut gaps: Vec<_> = (1..ranges.len()).map(gap_before).collect();
    gaps.sort_unstable();
    let mut allowance: u64 = ranges.iter().map(|range| range.end - range.start).sum();
    let mut is_joined = vec![false; ranges.len()];
    for (joined, (gap, at)) in gaps.into_iter().enumerate() {
        is_joined[at] =
            gap <= MIN_GAP_BYTES || gap <= allowance && ranges.len() - joined > FEW_SPANS;
        allowance = allowance.saturating_sub(gap);
    }
    let mut spans = VecDeque::<Range<u64>>::new();
    for (range, is_joined) in ranges.iter().zip(is_joined) {
        match spans.back_mut() {
            Some(last) if is_joined => last.end = range.end,
            Some(_) | None => spans.push_back(range.clone()),
        }
    }
    spans
}

async fn open(blob: &Blob, span: Range<u64>) -> Result<(Range<u64>, Body), BodyError> {
    let body = match blob.respond(whole(&span)).await {
        Ok(response) => response.into_body(),
        Err(_) => blob.read_upstream(&span).await.ok_or(UNREADABLE)?,
    };
    Ok((span, body))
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
    /// The downloads that have begun, and wait for their turn.
    opened: VecDeque<(Range<u64>, Body)>,
    /// The download that is being sent.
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
        if self.unread.is_empty() {
            if self.opened.is_empty() {
                let mut opening = Vec::new();
                while opening.len() < MAX_OPEN_SPANS
                    && let Some(span) = self.spans.pop_front_if(|it| {
                        opening.is_empty() || it.end - it.start <= SHORT_SPAN_BYTES
                    })
                {
                    opening.push(open(&self.blob, span));
                }
                self.opened = try_join_all(opening).await?.into();
            }
            (self.unread, self.body) = self.opened.pop_front().ok_or(UNREADABLE)?;
        }
        let frame = self.body.frame().await.ok_or(UNREADABLE)??;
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
    fn wide_gaps_cost_at_most_the_ranges_bytes() {
        let far = 10 * MIN_GAP_BYTES;
        assert_eq!(spans(&[0..1, 5..9, far..far + 1]), [0..9, far..far + 1]);
        for (bytes, count) in [(1, 100), (far / 10, 89), (far / 2, FEW_SPANS)] {
            let many: Vec<_> = (0..100).map(|n| n * far..n * far + bytes).collect();
            assert_eq!(spans(&many).len(), count);
        }
    }
}
