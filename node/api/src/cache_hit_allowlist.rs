//! Makes an allowlist bind cached content too.
//!
//! An allowlist checks connections, and a cached version has no record of the redirects that led to it. So a confined
//! caller's own request must reach the content before the caller joins a task. The proxy sends that request itself for
//! blobs, objects and web files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::Allowlist;
use dfnode_source::Source;
use dfnode_source::hubs::HubPath;
use dfnode_tracker::{Extent, SourceFailure, VersionId};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::get::{Fetch, GetError, SourcePolicy};
use crate::sources::with_retries;

/// The limit on hubs' files that are remembered as reached. A forgotten one costs another request.
const MAX_REACHED: usize = 4096;
/// After this time, the server that has a hub's file counts as down.
const HUB_TIMEOUT: Duration = Duration::from_secs(10);

/// The hubs' files that were reached under an allowlist, by the hash of their URL, which names their digest.
#[derive(Debug, Default)]
pub(crate) struct AllowlistedHubFiles(Mutex<BTreeMap<[u8; 32], Arc<Allowlist>>>);

impl AllowlistedHubFiles {
    pub(crate) async fn check(&self, source: &Source, request: &mut Fetch) -> Result<(), GetError> {
        let Some(allowlist) = request
            .allowlist()
            .filter(|_| request.source != SourcePolicy::Never)
        else {
            return Ok(());
        };
        let has_digest = request.content.is_some() || request.seen.is_some();
        if has_digest && HubPath::of(&request.url).is_some() {
            return self.check_hub(source, request, allowlist).await;
        }
        if request.content.is_some() || request.is_for_proxy() {
            return Ok(());
        }
        let (read, asked) = (
            request.for_source(Extent::Probe, Vec::new()),
            Instant::now(),
        );
        let version = with_retries(|_| source.reach(&read)).await?;
        request.seen = version
            .filter(|_| !request.has_credentials())
            .map(|version| (version, asked));
        // The URL may have led elsewhere when the cached version was read.
        request.max_age = Some(Duration::ZERO);
        Ok(())
    }

    /// Checks that the server that has a hub's file can be reached within the allowlist, because the hub describes the
    /// file without a request to that server. If the server is down, the hub's description is enough.
    async fn check_hub(
        &self,
        source: &Source,
        request: &Fetch,
        allowlist: &Arc<Allowlist>,
    ) -> Result<(), GetError> {
        let key: [u8; 32] = blake3::hash(request.url.as_str().as_bytes()).into();
        if self.0.lock().get(&key) == Some(allowlist) {
            return Ok(());
        }
        let read = request.for_source(Extent::Probe, Vec::new());
        match timeout(HUB_TIMEOUT, source.reach(&read)).await {
            Ok(Ok(_)) => {
                let mut reached = self.0.lock();
                if reached.len() >= MAX_REACHED {
                    reached.pop_first();
                }
                reached.insert(key, Arc::clone(allowlist));
                Ok(())
            }
            Ok(Err(SourceFailure::Transient { .. } | SourceFailure::Busy { .. })) | Err(_) => {
                Ok(())
            }
            // This is reported as a usage error, because the proxy would try again after a failure of the source.
            Ok(Err(SourceFailure::Final { what })) => Err(GetError::Usage { what }),
            Ok(Err(failure)) => Err(failure.into()),
        }
    }
}

impl Fetch {
    /// Whether the caller must not get `version` unconfirmed, because it may come from beyond the caller's allowlist.
    #[doc(hidden)]
    pub fn needs_confirmed(&self, version: VersionId) -> bool {
        self.allowlist().is_some()
            && self.source != SourcePolicy::Never
            && self.seen.is_none_or(|(seen, _)| seen != version)
    }
}
