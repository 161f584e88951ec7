//! Discards unwanted bodies.

use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::body::Body;
use tokio::time::timeout;

/// Maximum size of a body that is drained.
const MAX_DRAINED_BYTES: u64 = 16 * 1024;
/// Timeout for draining a body. A caller waits meanwhile.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Reads and discards a small body so that its connection can be reused. Drops a large one.
pub async fn drain(body: impl Body) {
    let length = body.size_hint().exact();
    if length.is_some_and(|length| length <= MAX_DRAINED_BYTES) {
        // A failure only loses the connection.
        let _ = timeout(DRAIN_TIMEOUT, body.collect()).await;
    }
}
