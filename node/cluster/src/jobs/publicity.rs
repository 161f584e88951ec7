//! Has hubs and registries say which files of this host's pins are public, if the notes do not tell.
//!
//! That concerns the pins of releases up to 0.5.0, and those whose notes a refusal has ended. Other hosts ask only when
//! a local caller reads from the repository, because no entry of the record may make a host request a URL.

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::seed;
use dfnode_content::Target;
use dfnode_content::catalogue::Resolved;
use dfnode_content::catalogue::notes::Repository;
use dfnode_content::registry::publicity::NotedPart;
use dfnode_content::upstream::Client;
use dfnode_node::outbound::Allowlist;
use tokio::time::{sleep, timeout};

use super::Jobs;
use crate::actor::Actor;
use crate::entries::job::Job;
use crate::entries::owner;

const INTERVAL: Duration = Duration::from_secs(30);
const MIN_PAUSE: Duration = Duration::from_secs(2);

pub(super) async fn run(jobs: Arc<Jobs>) {
    let of_hubs = async |job: Arc<Job>| {
        for resolved in &job.feed.resolved {
            check(&jobs, resolved).await;
        }
    };
    let of_registries = async |job: Arc<Job>| {
        check_images(&jobs, &job).await;
    };
    // A silent registry must not hold up the hubs.
    tokio::join!(
        for_own_pins(&jobs, of_hubs),
        for_own_pins(&jobs, of_registries)
    );
}

/// Does `work` for each pin that this host has started, again and again.
async fn for_own_pins<F: Future<Output = ()>>(jobs: &Jobs, work: impl Fn(Arc<Job>) -> F) {
    let mut changes = jobs.subscribe();
    loop {
        for job in jobs.all().values() {
            // Only the asking host can sign the feed, which has the names and the files.
            if job.spec.is_pin && job.is_active() && job.asking_host == jobs.cx.node.peer() {
                work(Arc::clone(job)).await;
            }
        }
        sleep(MIN_PAUSE).await;
        let _ = timeout(INTERVAL, changes.changed()).await;
    }
}

/// Stops at the first part for which a registry gives no answer.
async fn check_images(jobs: &Jobs, job: &Job) -> Option<()> {
    let mut names = job.spec.names.iter();
    names.find(|it| matches!(it.parse(), Ok(Target::Image(_))))?;
    let urls: Vec<_> = job.files.iter().flat_map(|it| it.url.parse()).collect();
    let mut parts = NotedPart::unchecked(&jobs.cx.node, &urls).await;
    // A part that always fails must not keep the others from their turn.
    let first = seed().checked_rem(parts.len() as u64)?;
    parts.rotate_left(first.try_into().ok()?);
    let client = client_for(jobs, job)?;
    for part in parts {
        part.check(&client).await?;
    }
    Some(())
}

/// A client that reaches no more than the job's author could.
fn client_for(jobs: &Jobs, job: &Job) -> Option<Client> {
    let config = jobs.cx.config.borrow();
    let is_remote = !Actor::is_via_socket(owner::plain_via(&job.entries.first()?.body));
    let allowlist = is_remote.then(|| Arc::new(Allowlist::for_api(config.upstreams.clone())));
    Client::new(
        config.registries.clone(),
        jobs.cx.node.clone(),
        allowlist,
        Box::new(|_| {}),
    )
    .ok()
}

async fn check(jobs: &Jobs, resolved: &Resolved) -> Option<()> {
    let mut place = resolved.name.parse::<Target>().ok()?.place()?;
    (place.endpoint, place.revision) = (resolved.source.clone(), resolved.version.clone()?);
    Repository::of(&jobs.notes, &place, None)?
        .check_jobs()
        .await;
    Some(())
}
