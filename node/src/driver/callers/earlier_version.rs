//! Finds an earlier version for a caller whose task has none to give, or only a stale one.

use std::time::Duration;

use dfnode_api::access::{CallerId, ReroutedTask};
use dfnode_tracker::VersionId;
use tokio::time::Instant;

use super::background_events::{CallerReport, Context};
use crate::callbacks::pin_holders::{OfferedVersion, WantedVersion};

/// The last confirmed version that would do, of those that lie aside here and the one that a pin holds.
pub(super) async fn find(context: &Context, wanted: WantedVersion) -> Option<ReroutedTask> {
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
    Some(ReroutedTask::Earlier(newest.version, newest.age))
}

/// Reports whether a version that lies aside is newer than the task's, which the source confirmed `age` before `now`.
/// The coordinator does not see such versions.
pub(super) fn compare(
    context: &Context,
    now: Instant,
    caller: CallerId,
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
    context.spawn(async move {
        let newer = find(&own, wanted.after(now.elapsed())).await;
        own.report(CallerReport::Compared(caller, newer)).await;
    });
}
