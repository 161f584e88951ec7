//! Finds an earlier version for a caller whose task has none to give, or only a stale one.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::{CallerId, Destination, Dismissal};
use dfnode_api::get::GetError;
use dfnode_tracker::VersionId;
use tokio::time::Instant;

use super::Waiting;
use super::report::{Context, Report};
use crate::holders::{OfferedVersion, WantedVersion};

/// The last confirmed version that would do, of those that lie aside here and the one that a pin holds.
pub(super) async fn find(context: &Context, wanted: WantedVersion) -> Option<Destination> {
    let mut found = Vec::new();
    for stored in context.store.whole_versions(wanted.task) {
        let version = stored.meta.version;
        let age = context.store.clock().age_of(stored.about.validated_at_ms);
        let own = OfferedVersion { version, age };
        if stored.task != wanted.task && wanted.accepts(own, stored.meta.public) {
            found.push(own);
        }
    }
    let is_settled = wanted.only.is_some() && !found.is_empty();
    if !is_settled && let Some(holders) = context.news.holders.get() {
        let began = Instant::now();
        let offered = holders.ask(wanted).await;
        for own in &mut found {
            *own = own.after(began.elapsed());
        }
        found.extend(offered);
    }
    if let Some(version) = wanted.only
        && wanted.except != wanted.only
    {
        // Any peer may have it in its cache.
        let age = Duration::MAX;
        found.push(OfferedVersion { version, age });
    }
    let newest = found.into_iter().min_by_key(|it| it.age)?;
    Some(Destination::Earlier(newest.version, newest.age))
}

/// Reports whether a version that lies aside is newer than the task's, which the source confirmed `age` before `now`.
/// The coordinator does not see such versions. Otherwise it reports whether the source has refused the file since.
pub(super) fn compare(
    context: &Context,
    now: Instant,
    caller: CallerId,
    waiting: &Waiting,
    version: VersionId,
    age: Option<Duration>,
) {
    let wanted = WantedVersion {
        task: caller.task,
        only: None,
        except: Some(version),
        max_age: Some(age.unwrap_or_default()),
        may_be_private: false,
    };
    let own = context.clone();
    let (task, request) = (waiting.asked_for, Arc::clone(&waiting.request));
    context.spawn(async move {
        let is_withdrawn = async {
            // A holder may not know when its pin was confirmed. Its copy becomes private when it is refused itself.
            if own.store.ids_of(task).any(|id| own.store.is_held(id)) {
                return false;
            }
            let refused = own.news.refusals.age(task, &request).await;
            let confirmed = age.unwrap_or(Duration::MAX).saturating_add(now.elapsed());
            refused.is_some_and(|refused| refused < confirmed)
        };
        let (newer, is_withdrawn) =
            tokio::join!(find(&own, wanted.after(now.elapsed())), is_withdrawn);
        let failure = is_withdrawn.then(|| {
            let what =
                "it does not confirm the cached file, and has refused it since it last gave it";
            let what = what.to_owned();
            Dismissal::Failed(GetError::SourceFailed { what })
        });
        let why = newer.map(Dismissal::Moved).or(failure);
        own.report(Report::Compared(caller, why)).await;
    });
}
