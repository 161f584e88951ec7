//! Continues a download after its reader has left.

use std::time::Duration;

use dfnode_tracker::VersionId;
use tokio::runtime::Handle as Runtime;
use tokio::time::{Instant, timeout_at};

use super::{Download, GetEvent};

/// How long the download continues, to check the whole file or to fetch the rest for later readers.
const BACKGROUND_TIMEOUT: Duration = Duration::from_mins(10);
/// The timeout for a download that has not started. It is shorter because many may be waiting for the same task.
const UNSTARTED_TIMEOUT: Duration = Duration::from_mins(1);

/// Continues a download in the background while it matches `version` and `length`. The result is discarded.
pub(super) fn finish_in_background(
    mut download: Download,
    has_begun: bool,
    version: Option<VersionId>,
    length: Option<u64>,
) {
    let Ok(runtime) = Runtime::try_current() else {
        return;
    };
    let left = Instant::now();
    let mut timeout = if has_begun {
        BACKGROUND_TIMEOUT
    } else {
        UNSTARTED_TIMEOUT
    };
    runtime.spawn(async move {
        while let Ok(Some(Ok(event))) = timeout_at(left + timeout, download.next()).await {
            if let GetEvent::Started(started) = event {
                let is_it = version.is_none_or(|version| version == started.version)
                    && (length.is_none() || length == started.length);
                // Nothing is stored of a download that comes through a pipe.
                if !is_it || started.file.is_pipe() {
                    break;
                }
                timeout = BACKGROUND_TIMEOUT;
            }
        }
    });
}
