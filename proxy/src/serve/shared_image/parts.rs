//! Reads the parts of a shared image from the node. No upstream can take over, so a stall is waited out.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_http::{Body, BodyError};
use dfnode_node::get::{ByteStream, Fetch, StreamError};
use dfnode_source::share::DigestAddress;
use futures::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Response;
use hyper::body::Frame;
use tokio::time::{Instant, timeout};

use crate::context::ProxyContext;
use crate::serve::failover::DigestCheck;
use crate::user_accounting::ByteOrigins;

/// The time for a list or a manifest. Engines wait 30 s for the head of a response.
const DOCUMENT_TIMEOUT: Duration = Duration::from_secs(12);
/// A layer fails after this long without a byte, and its engine then asks for the rest.
const MAX_SILENCE: Duration = Duration::from_mins(5);

async fn open(
    shared: &ProxyContext,
    address: DigestAddress,
    range: Option<(u64, Option<u64>)>,
) -> Result<Box<ByteStream>, String> {
    let opened = shared.client.download(Fetch::new(address.url()), range);
    opened.await.map(Box::new).map_err(|it| it.to_string())
}

async fn next_chunk(node: &mut ByteStream) -> Result<Option<Bytes>, String> {
    let began = Instant::now();
    loop {
        match node.next().await {
            Err(StreamError::Stalled(_)) if began.elapsed() < MAX_SILENCE => {}
            read => return read.map_err(|error| error.to_string()),
        }
    }
}

/// All bytes of a part of up to `limit` bytes.
pub(super) async fn read(
    shared: &ProxyContext,
    address: DigestAddress,
    limit: u64,
) -> Result<Vec<u8>, String> {
    let reading = async {
        let (mut node, mut bytes) = (open(shared, address, None).await?, Vec::new());
        while let Some(chunk) = next_chunk(&mut node).await? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() as u64 > limit {
                return Err("its list or manifest is too long".to_owned());
            }
        }
        let is_right = blake3::hash(&bytes) == address.digest;
        let wrong = "a peer has sent wrong bytes";
        is_right.then_some(bytes).ok_or_else(|| wrong.to_owned())
    };
    let read = timeout(DOCUMENT_TIMEOUT, Box::pin(reading)).await;
    read.unwrap_or_else(|_| Err("no host that has it answers".to_owned()))
}

/// A response with a `range` of a part of `length` bytes, without headers. It begins even if peers are still silent.
pub(super) async fn send(
    shared: &Arc<ProxyContext>,
    address: DigestAddress,
    range: Range<u64>,
    length: u64,
) -> Result<Response<Body>, String> {
    let is_whole = range == (0..length);
    let asked = (!is_whole).then_some((range.start, Some(range.end - 1)));
    let mut node = open(shared, address, asked).await?;
    node.expect(None, length);
    node.wait_for_content().await.map_err(|it| it.to_string())?;
    let origins = Arc::<ByteOrigins>::default();
    let sender = PartStreamer {
        shared: Arc::clone(shared),
        origins: Arc::clone(&origins),
        node: Some(node),
        whole: is_whole.then(|| DigestCheck::new(Some(address.content().digest), length)),
        left: range.end - range.start,
    };
    let frames = stream::try_unfold(Box::new(sender), |mut sender| async move {
        let bytes = sender.next().await?;
        Ok::<_, BodyError>(bytes.map(|bytes| (Frame::data(bytes), sender)))
    });
    shared.stats.blobs.add(1);
    let mut answer = Response::new(StreamBody::new(frames).boxed_unsync());
    answer.extensions_mut().insert(origins);
    Ok(answer)
}

struct PartStreamer {
    shared: Arc<ProxyContext>,
    origins: Arc<ByteOrigins>,
    /// The check of a whole file takes it with the last chunk.
    node: Option<Box<ByteStream>>,
    whole: Option<DigestCheck>,
    left: u64,
}

impl PartStreamer {
    async fn next(&mut self) -> Result<Option<Bytes>, BodyError> {
        loop {
            if let Some(whole) = &mut self.whole
                && let Some(bytes) = whole.release().await?
            {
                return Ok(Some(bytes));
            }
            let Some(node) = self.node.as_mut().filter(|_| self.left > 0) else {
                return Ok(None);
            };
            let bytes = next_chunk(node).await?.ok_or("the part has ended early")?;
            self.left = self.left.saturating_sub(bytes.len() as u64);
            self.shared.stats.blob_bytes.add(bytes.len() as u64);
            self.origins.note(node.progress(), 0);
            let Some(whole) = &mut self.whole else {
                return Ok(Some(bytes));
            };
            if node.is_piped() {
                whole.leave(node);
            }
            whole.hold(bytes, self.left == 0, &mut self.node);
        }
    }
}
