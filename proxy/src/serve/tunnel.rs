//! Copies bytes unchanged in both directions.

use std::sync::Arc;
use std::time::Duration;

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tokio_util::io::{InspectReader, InspectWriter};
use tracing::debug;

use crate::drain::{Drain, InFlightCounter};

/// The proxy cannot see the requests in a tunnel, so a drain takes this much silence as their end.
const SILENCE: Duration = Duration::from_secs(2);

/// Connects the upgraded client connection to `there`.
pub(crate) async fn join(
    client: OnUpgrade,
    there: impl AsyncRead + AsyncWrite + Unpin,
    drain: Arc<Drain>,
) {
    match client.await {
        Ok(here) => copy(TokioIo::new(here), there, &drain).await,
        Err(error) => debug!(%error, "a client left before its tunnel was open"),
    }
}

/// A half-close is forwarded, and there is no idle timeout.
pub(crate) async fn copy(
    here: impl AsyncRead + AsyncWrite + Unpin,
    there: impl AsyncRead + AsyncWrite + Unpin,
    drain: &Drain,
) {
    let bytes = drain.connection(SILENCE);
    let (mut here, mut there) = (counted(here, &bytes), counted(there, &bytes));
    tokio::select! {
        copied = copy_bidirectional(&mut here, &mut there) => if let Err(error) = copied {
            debug!(%error, "a tunnel broke");
        },
        () = drain.closing.cancelled() => {}
    }
    // The tunnel may have carried one request of a pull.
    drain.pulls.touch();
}

/// Counts a byte as unfinished from when one end reads it until the other writes it.
fn counted(
    end: impl AsyncRead + AsyncWrite + Unpin,
    bytes: &InFlightCounter,
) -> impl AsyncRead + AsyncWrite + Unpin {
    let end = InspectReader::new(end, |read| bytes.begin(read.len()));
    InspectWriter::new(end, |written| bytes.finish(written.len()))
}
