//! Reuses tasks for host-local URLs that the first release cached without the host marker of [`crate::host_local_urls`].
//!
//! Another host may use the same id for a different file. Such a task is therefore used only if the local source
//! confirms its version or is unreachable.

use dfnode_api::access::{AuthorizationAnswer, is_denial, task_of, task_of_url};
use dfnode_api::get::{Fetch, SourcePolicy};
use dfnode_tracker::{Extent, Meta, TaskId};
use tokio::time::Instant;

use super::context::SharedHandles;
use super::source_reads::ask;
use super::tasks::Tasks;
use crate::host_local_urls;

/// A request without its host marker, and the version that is cached for it.
pub(super) struct LegacyTask {
    request: Fetch,
    meta: Meta,
}

/// Finds an unmarked task that may hold the content of `request`.
pub(super) fn inherited(tasks: &Tasks, request: &Fetch) -> Option<LegacyTask> {
    let tag = host_local_urls::strip_host_marker(&request.tag)?.to_owned();
    if request.source == SourcePolicy::Only {
        return None;
    }
    let mut request = request.clone();
    request.tag = tag;
    let meta = tasks.meta(task_of(&request, None))?.clone();
    Some(LegacyTask { request, meta })
}

impl LegacyTask {
    /// Returns the request for the unmarked task, unless the source has other content or denies it.
    pub(super) async fn confirm(self, context: &SharedHandles) -> Option<Fetch> {
        let Self { mut request, meta } = self;
        if request.source == SourcePolicy::Never {
            return Some(request);
        }
        let (version, asked) = (meta.version, Instant::now());
        let question = request.for_source(Extent::Validate { meta }, Vec::new());
        request.seen = match ask(context, question).await {
            AuthorizationAnswer::Same => Some((version, asked)),
            AuthorizationAnswer::Failed(failure) if !is_denial(&failure) => None,
            AuthorizationAnswer::Other
            | AuthorizationAnswer::Newer
            | AuthorizationAnswer::Varies
            | AuthorizationAnswer::Failed(_) => return None,
        };
        Some(request)
    }
}

/// The task of a URL: the unmarked one, if this node has only that.
pub(super) fn task_or_inherited(
    tasks: &Tasks,
    url: &url::Url,
    filter: &[String],
    tag: &str,
) -> TaskId {
    let of = |tag: &str| task_of_url(url, filter, tag, &[], None);
    let (task, older) = (of(tag), host_local_urls::strip_host_marker(tag).map(of));
    older
        .filter(|older| tasks.contains(*older) && !tasks.contains(task))
        .unwrap_or(task)
}
