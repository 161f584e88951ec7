//! The notes that a node's clients have earned and that still wait for their batch.
//!
//! Batches are spread out, so a registry may fail between a pull and its notes. A look-up that needs such a note
//! therefore ends the pause, and waits for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::origin::Origin;
use tokio::sync::watch;
use tokio::time::timeout;

use super::image_notes::REGISTRY_NOTE;

/// How long a look-up waits. A batch may hang on a question to the registry that has failed.
const MAX_WAIT: Duration = Duration::from_secs(3);

/// A registry and the name of a note.
type Name = (Origin, String);

/// Counts the names for which a [`PendingGuard`] exists.
#[derive(Debug, Default)]
struct PendingCounts(watch::Sender<BTreeMap<Name, usize>>);

impl PendingCounts {
    fn add(self: &Arc<Self>, name: Name) -> PendingGuard {
        self.0
            .send_modify(|counts| *counts.entry(name.clone()).or_default() += 1);
        PendingGuard(Arc::clone(self), name)
    }
}

/// Keeps a name counted until it is dropped.
pub(crate) struct PendingGuard(Arc<PendingCounts>, Name);

impl Drop for PendingGuard {
    fn drop(&mut self) {
        let Self(counts, name) = self;
        counts.0.send_modify(|counts| match counts.get_mut(name) {
            Some(count @ 2..) => *count -= 1,
            Some(_) | None => _ = counts.remove(name),
        });
    }
}

/// Whether `counts` has this name. Any note of a registry brings its [`REGISTRY_NOTE`].
fn has(counts: &BTreeMap<Name, usize>, name: &Name) -> bool {
    let next = counts.range(name..).next();
    next.is_some_and(|(it, _)| it == name || it.0 == name.0 && name.1 == REGISTRY_NOTE)
}

/// The pending notes of all clients of a node.
#[derive(Debug, Default)]
pub(crate) struct PendingNotes {
    queued: Arc<PendingCounts>,
    wanted: Arc<PendingCounts>,
}

impl PendingNotes {
    /// Counts a note as pending.
    pub(crate) fn add(&self, origin: &Origin, name: &str) -> PendingGuard {
        self.queued.add((origin.clone(), name.to_owned()))
    }

    /// Has the note written now if it is pending, and waits for that.
    pub(crate) async fn flush(&self, origin: &Origin, name: &str) {
        let (name, mut queued) = ((origin.clone(), name.to_owned()), self.queued.0.subscribe());
        if has(&queued.borrow(), &name) {
            let _wanted = self.wanted.add(name.clone());
            let _ = timeout(MAX_WAIT, queued.wait_for(|it| !has(it, &name))).await;
        }
    }

    /// Returns when a look-up waits for a note of this registry.
    pub(crate) async fn wanted(&self, origin: &Origin) {
        let any = (origin.clone(), REGISTRY_NOTE.to_owned());
        let _ = self.wanted.0.subscribe().wait_for(|it| has(it, &any)).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lookup_ends_the_pause_only_for_its_own_note() {
        let origin = |url: &str| Origin::of_url(&url.parse().unwrap()).unwrap();
        let (own, other, pending) = (
            origin("http://a/"),
            origin("http://b/"),
            PendingNotes::default(),
        );
        for (registry, name, is_pending) in [
            (&own, "blob", true),
            (&own, REGISTRY_NOTE, true),
            (&own, "a tag", false),
            (&other, "blob", false),
        ] {
            let pending_note = pending.add(&own, "blob");
            let writing = async {
                let was_hurried = timeout(MAX_WAIT / 2, pending.wanted(&own)).await.is_ok();
                drop(pending_note);
                was_hurried
            };
            let began = Instant::now();
            let looking = async {
                pending.flush(registry, name).await;
                began.elapsed()
            };
            let outcome = tokio::join!(looking, writing);
            assert_eq!(outcome, (Duration::ZERO, is_pending), "{name}");
        }
    }
}
