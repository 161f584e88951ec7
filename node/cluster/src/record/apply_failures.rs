//! What `dfnode apply --watch` on this host cannot bring about, for the list of problems. It names no content.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_node::{Warning, WarningKind};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A report lasts for two of the command's longest pauses.
const LIFETIME: Duration = Duration::from_mins(1);
/// The limit on the owners whose problems a host lists. Only the commands' logs have those of further ones.
const MAX_OWNERS: usize = 16;

/// Each owner's last report, with its time.
#[derive(Default)]
pub(crate) struct ApplyFailures(Mutex<BTreeMap<String, (Instant, Vec<String>)>>);

impl ApplyFailures {
    /// Replaces an owner's report. Each cause ends a sentence about the command.
    pub(crate) fn report(&self, owner: &str, causes: Vec<String>) {
        let mut all = self.0.lock();
        all.retain(|known, (at, _)| known != owner && at.elapsed() < LIFETIME);
        if !causes.is_empty() && all.len() < MAX_OWNERS {
            all.insert(owner.to_owned(), (Instant::now(), causes));
        }
    }

    pub(crate) fn warnings(&self) -> Vec<Warning> {
        let all = self.0.lock();
        let fresh = all.iter().filter(|(_, (at, _))| at.elapsed() < LIFETIME);
        let warnings = fresh.map(|(owner, (_, causes))| Warning {
            kind: WarningKind::Other,
            problem: format!("`dfnode apply` for {owner} {}", causes.join(", and ")),
            remedy: "read that command's log for the cause and the fix; in Kubernetes, run `kubectl -n NAMESPACE logs deployment/dfnode-apply` (the name depends on your Helm release)".to_owned(),
        });
        warnings.collect()
    }
}
