//! Shows which content went past the cluster in the proxy, and why.

use std::collections::BTreeMap;

use dfnode_proxy::Unshared;

use super::page::{Check, count, list};

/// One line for each reason.
pub(super) fn check(unshared: &[Unshared]) -> Vec<Check> {
    let mut by_reason = BTreeMap::<_, Vec<_>>::new();
    for one in unshared.iter().filter(|one| one.count > 0) {
        by_reason
            .entry((&one.reason, &one.why))
            .or_default()
            .push(one);
    }
    let lines = by_reason.into_iter().map(|((reason, why), all)| {
        let number: u64 = all.iter().map(|one| one.count).sum();
        let requests = count(usize::try_from(number).unwrap_or(usize::MAX), "request");
        let hosts = list(all.iter().map(|one| &one.host)).unwrap_or_default();
        let what =
            format!("not shared since the start ({reason}): {requests} to {hosts}, because {why}");
        Check::note("sharing", what)
    });
    lines.collect()
}
