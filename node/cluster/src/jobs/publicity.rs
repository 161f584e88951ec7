//! Has hubs say which files of this host's pins are public, if the notes do not tell.
//!
//! That concerns the pins of releases up to 0.5.0, and those whose notes a refusal has ended. Other hosts ask only when
//! a local caller reads from the repository, because no entry of the record may make a host request a URL.

use std::sync::Arc;
use std::time::Duration;

use dfnode_content::Target;
use dfnode_content::catalogue::Resolved;
use dfnode_content::catalogue::notes::Repository;
use tokio::time::{sleep, timeout};

use super::Jobs;

const INTERVAL: Duration = Duration::from_secs(30);
const MIN_PAUSE: Duration = Duration::from_secs(2);

pub(super) async fn run(jobs: Arc<Jobs>) {
    let mut changes = jobs.subscribe();
    loop {
        for job in jobs.all().values() {
            // Only the asking host can sign the feed, which has these names.
            if job.spec.is_pin && job.is_active() && job.asking_host == jobs.cx.node.peer() {
                for resolved in &job.feed.resolved {
                    check(&jobs, resolved).await;
                }
            }
        }
        sleep(MIN_PAUSE).await;
        let _ = timeout(INTERVAL, changes.changed()).await;
    }
}

async fn check(jobs: &Jobs, resolved: &Resolved) -> Option<()> {
    let mut place = resolved.name.parse::<Target>().ok()?.place()?;
    (place.endpoint, place.revision) = (resolved.source.clone(), resolved.version.clone()?);
    Repository::of(&jobs.notes, &place, None)?
        .check_jobs()
        .await;
    Some(())
}
