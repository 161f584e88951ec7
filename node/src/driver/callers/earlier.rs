//! Finds an earlier version for a caller whose task has none to give.

use std::time::Duration;

use dfnode_api::access::Destination;

use super::report::Context;
use crate::holders::{OfferedVersion, WantedVersion};

/// The last confirmed version that would do, of those that lie aside here and the one that a pin holds.
pub(super) async fn find(context: &Context, wanted: WantedVersion) -> Option<Destination> {
    let mut found = Vec::new();
    for stored in context.store.whole_versions(wanted.task) {
        let version = stored.meta.version;
        if stored.task != wanted.task && wanted.accepts(version, stored.meta.public) {
            let age = context.store.clock().age_of(stored.about.validated_at_ms);
            found.push(OfferedVersion { version, age });
        }
    }
    let is_settled = wanted.only.is_some() && !found.is_empty();
    if !is_settled && let Some(holders) = context.news.holders.get() {
        found.extend(holders.ask(wanted).await);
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
