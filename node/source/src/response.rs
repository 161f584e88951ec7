//! A source's HTTP response, with a body that is read chunk by chunk.

use bytes::Bytes;
use dfnode_http::BodyError;
use http_body_util::BodyExt as _;
use http_body_util::combinators::BoxBody;

pub(super) type Response = hyper::Response<BoxBody<Bytes, BodyError>>;

/// Returns the next bytes of the body, or `None` at its end. Trailers are skipped.
pub(super) async fn next_chunk(response: &mut Response) -> Result<Option<Bytes>, BodyError> {
    while let Some(frame) = response.frame().await {
        if let Ok(bytes) = frame?.into_data() {
            return Ok(Some(bytes));
        }
    }
    Ok(None)
}
