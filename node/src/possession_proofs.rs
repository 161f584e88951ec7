//! Notes which authorities have proved that they hold some content, because one that is down cannot prove it again.
//!
//! A proof is noted only after the bytes that it was compared with have matched their digest.

use std::sync::{Arc, Weak};
use std::time::Duration;

use dfnode_api::get::{DownloadResult, Fetch, Outcome};
use dfnode_source::share::is_share;
use dfnode_store::notes::{Note, Reach};
use dfnode_store::{Store, TaskSummary};
use dfnode_tracker::{Digest, TaskId, VersionId};
use tokio::runtime;
use url::Url;

use crate::ops::{HandlerContext, Topic};

/// How often a proof is noted again while its content is in use.
const RENEWAL: Duration = Duration::from_mins(10);

/// The topic of the proofs for one digest. Their names are the authorities.
fn topic_of(digest: &Digest) -> Option<Url> {
    format!("proofs:{digest}").parse().ok()
}

/// Returns the topic and the notes for a task that has matched its digest. The authority that supplied the bytes is
/// included only `with_supplier`, because it needs a proof only on a host that got the bytes from another authority.
pub(crate) fn of(stored: &TaskSummary, with_supplier: bool) -> Option<(Url, Vec<(String, Note)>)> {
    let digest = stored.about.digest.as_ref();
    let digest = digest.filter(|digest| TaskId::of_digest(digest) == stored.task)?;
    let mut note = Note::new(String::new());
    note.travels = true;
    let authorities = stored.about.authorities.iter();
    let notes: Vec<_> = authorities
        .filter(|it| with_supplier || VersionId::of_content(digest, it) != stored.meta.version)
        .map(|authority| (authority.clone(), note.clone()))
        .collect();
    Some((topic_of(digest)?, notes)).filter(|(_, notes)| !notes.is_empty())
}

/// Notes the proofs of a download's task when that download ends.
pub(crate) struct ProofRecorder {
    node: Weak<HandlerContext>,
    store: Weak<Store>,
    /// A range is delivered before the digest has matched.
    is_whole: bool,
}

impl ProofRecorder {
    pub(crate) fn new(node: &Arc<HandlerContext>, store: &Weak<Store>, request: &Fetch) -> Self {
        Self {
            node: Arc::downgrade(node),
            store: Weak::clone(store),
            is_whole: request.range.is_none() && !is_share(&request.url),
        }
    }

    /// This may run in the event loop.
    pub(crate) fn finish(&self, ending: &DownloadResult) {
        // A download that has read the source may have gone past the cache.
        if self.is_whole
            && ending.outcome == Outcome::Done
            && ending.summary.from_source == 0
            && let Some(stored) = ending.task.and_then(|it| self.store.upgrade()?.summary(it))
            && let Some((topic, notes)) = of(&stored, false)
            && let (Some(node), Ok(runtime)) = (self.node.upgrade(), runtime::Handle::try_current())
        {
            runtime.spawn(async move { renew(&node, &topic, notes).await });
        }
    }
}

async fn renew(node: &HandlerContext, topic: &Url, notes: Vec<(String, Note)>) {
    let here = Topic::here(node, topic).await;
    let is_fresh = |name| {
        node.notes
            .find(&here.name(name))
            .own
            .is_some_and(|it| it.age < RENEWAL)
    };
    if !notes.iter().all(|(name, _)| is_fresh(name)) {
        Topic::of(node, topic).await.write(notes).await;
    }
}

/// Marks a request that may not ask its authority, if a member has noted that authority's proof.
pub(crate) async fn recall(node: &HandlerContext, store: &Weak<Store>, request: &mut Fetch) {
    let content = request.content.as_ref().filter(|_| !is_share(&request.url));
    let Some((content, topic)) = content.and_then(|it| Some((it, topic_of(&it.digest)?))) else {
        return;
    };
    let task = TaskId::of_digest(&content.digest);
    let stored = store.upgrade().and_then(|store| store.summary(task));
    if stored.is_some_and(|it| it.meta.version == content.version()) {
        return;
    }
    let names = [content.authority.clone()];
    let mut found = Topic::here(node, &topic)
        .await
        .find(&names, Reach::Here)
        .await;
    if found.iter().all(|it| it.youngest.is_none()) {
        found = Topic::of(node, &topic)
            .await
            .find(&names, Reach::Keepers)
            .await;
    }
    if found.iter().any(|it| it.youngest.is_some()) {
        request.set_proved();
    }
}
