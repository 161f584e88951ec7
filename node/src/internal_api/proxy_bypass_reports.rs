//! Tells a node of the responses that the proxy has relayed past it, because the latest answer wins.

use dfnode_api::access::task_of;
use dfnode_api::get::Fetch;
use dfnode_http::ResponseClass;
use dfnode_source::SourceEvent;
use dfnode_tracker::{Extent, Meta, SourceFailure, VersionId};
use tokio::time::{Duration, Instant, timeout};
use url::Url;

use super::Hooks;
use crate::answers::ContentResponse;
use crate::driver::Command;

/// How long a refused client waits for the source to confirm the refusal.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

impl Hooks<'_> {
    /// Notes that a client of the proxy gets `url` past its cached copy. Any other version then needs a new confirmation.
    pub fn note_uncached(self, url: &Url, version: Option<VersionId>) {
        self.0.ops.news.uncached.add(url, version);
    }

    /// Notes that the proxy relays this version of `request`, so that an outage brings no older one back.
    #[dfnode_base::compiled_once]
    pub async fn note_relayed(&self, mut request: Fetch, version: VersionId) {
        let named = Instant::now();
        self.0.ops.host_local.localise(&mut request).await;
        let command = Command::Relayed(task_of(&request, None), version, named);
        // The proxy must go on relaying while the event loop hangs.
        drop(self.0.ops.commands.try_send(command));
    }

    /// Notes that the source has refused a client of the proxy the file of `request`.
    pub async fn note_refusal(self, mut request: Fetch) {
        let ops = &self.0.ops;
        ops.host_local.localise(&mut request).await;
        if let Some(store) = ops.store.upgrade() {
            ops.answers
                .note_failure(&store, &request, &SourceFailure::NotFound, false);
        }
    }

    /// Asks without headers for a file that the source has refused to a client, if the cluster may serve it as public.
    /// Only the refusal of such a request counts for other hosts and for pins.
    pub async fn confirm_refusal(self, mut request: Fetch, class: ResponseClass) {
        let ops = &self.0.ops;
        request.headers.clear();
        ops.host_local.localise(&mut request).await;
        let (file, asked) = (task_of(&request, None), Instant::now());
        let Some(store) = ops.store.upgrade() else {
            return;
        };
        if !ops.answers.may_be_served(&store, file) || ops.answers.is_withdrawn_everywhere(file) {
            let failure = if class == ResponseClass::Denied {
                SourceFailure::Refused { status: 403 }
            } else {
                SourceFailure::NotFound
            };
            return ops.answers.note_failure(&store, &request, &failure, false);
        }
        let mut probe = request.for_source(Extent::Probe, Vec::new());
        probe.limit_exactly(0, 0);
        let mut read = ops.sources.source().fetch(probe);
        let event = timeout(CONFIRM_TIMEOUT, read.next()).await.ok().flatten();
        let redirects = read.redirects();
        if let Some(SourceEvent::End(Err(failure))) = &event {
            ops.answers.note_failure(&store, &request, failure, true);
        } else if let Some(SourceEvent::Head(at)) = &event
            && let Some(meta) = Meta::of(&at.head, [0; 32])
        {
            let is_public = meta.public && !ops.host_local.is_any_here(&redirects).await;
            let content = ContentResponse {
                version: meta.version,
                is_public,
                was_private: false,
                asked,
            };
            ops.answers.note_content(&store, &request, content);
        }
    }
}
