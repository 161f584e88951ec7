//! Has hubs and registries say which files of this host's pins and images are public, if the notes do not tell.
//!
//! That concerns what releases up to 0.5.0 noted, and pins whose notes a refusal has ended. Other hosts ask only when
//! a local caller reads from the repository, because no entry of the record may make a host request a URL.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::seed;
use dfnode_content::Target;
use dfnode_content::catalogue::NameResolution;
use dfnode_content::catalogue::notes::Repository;
use dfnode_content::registry::public_check::NotedPart;
use dfnode_content::upstream::Client;
use dfnode_node::outbound::Allowlist;
use tokio::time::{sleep, timeout};
use url::{Position, Url};

use crate::command_author::Actor;
use crate::entries::apply_marker;
use crate::entries::job::Job;
use crate::jobs::Jobs;
use crate::jobs::manage::is_public;

const INTERVAL: Duration = Duration::from_secs(30);
/// The longest pause for the registry of an older pull, which may be gone for good.
const MAX_PAUSE: Duration = Duration::from_hours(1);
const MIN_PAUSE: Duration = Duration::from_secs(2);

pub(in crate::jobs) async fn run(jobs: Arc<Jobs>) {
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
        for_own_pins(&jobs, of_registries),
        check_older_pulls(&jobs)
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

/// Ends when nothing is left to check.
async fn check_older_pulls(jobs: &Jobs) {
    // The pins come first.
    let mut pause = INTERVAL;
    loop {
        sleep(pause).await;
        let parts = in_doubt(jobs, NotedPart::of_older_pulls(&jobs.cx.node).await);
        if parts.is_empty() {
            return;
        }
        check_parts(jobs, parts, false).await;
        pause = MAX_PAUSE.min(pause * 2);
    }
}

async fn check_images(jobs: &Jobs, job: &Job) -> Option<()> {
    let parts = NotedPart::unchecked(&jobs.cx.node, &image_urls(job)).await;
    let parts = in_doubt(jobs, parts);
    let is_remote = !Actor::is_via_socket(apply_marker::plain_via(&job.entries.first()?.body));
    check_parts(jobs, parts, is_remote).await
}

/// The URLs of a job's files, if it names an image.
fn image_urls(job: &Job) -> Vec<Url> {
    let mut names = job.spec.names.iter();
    if !names.any(|it| matches!(it.parse(), Ok(Target::Image(_)))) {
        return Vec::new();
    }
    let urls = job.files.iter().filter_map(|it| it.url.split('#').next());
    urls.flat_map(Url::parse).collect()
}

/// Leaves out the public parts that a pin has read without any credential. Their notes are no guesses, and the pin must
/// go on working although the registry may have deleted them since.
fn in_doubt(jobs: &Jobs, mut parts: Vec<NotedPart>) -> Vec<NotedPart> {
    if !parts.is_empty() {
        let all = jobs.all();
        let pins = all.values().filter(|it| it.is_active() && is_public(it));
        let urls = pins.flat_map(|it| image_urls(it));
        let given: BTreeSet<_> = urls.map(|it| without_repository(&it)).collect();
        let is_given = |url: Url| given.contains(&without_repository(&url));
        parts.retain(|it| !it.public_url().is_some_and(is_given));
    }
    parts
}

/// The registry and the digest in a part's URL. Images that share a layer share its note too.
fn without_repository(url: &Url) -> String {
    let digest = url.path().rsplit('/').next().unwrap_or_default();
    format!("{} {digest}", &url[..Position::BeforePath])
}

/// Leaves a registry at the first part for which it gives no answer.
async fn check_parts(jobs: &Jobs, mut parts: Vec<NotedPart>, is_remote: bool) -> Option<()> {
    // A part that always fails must not keep the others from their turn.
    let first = seed().checked_rem(parts.len() as u64)?;
    parts.rotate_left(first.try_into().ok()?);
    let (client, mut failing) = (client_for(jobs, is_remote)?, BTreeSet::new());
    for part in parts {
        let origin = part.origin().clone();
        if !failing.contains(&origin) && part.check(&client).await.is_none() {
            failing.insert(origin);
        }
    }
    Some(())
}

/// A client that reaches no more than a caller of the API could, if it `is_remote`.
fn client_for(jobs: &Jobs, is_remote: bool) -> Option<Client> {
    let config = jobs.cx.config.borrow();
    let allowlist = is_remote.then(|| Arc::new(Allowlist::for_api(config.upstreams.clone())));
    Client::new(
        config.registries.clone(),
        jobs.cx.node.clone(),
        allowlist,
        Box::new(|_| {}),
    )
    .ok()
}

async fn check(jobs: &Jobs, resolved: &NameResolution) -> Option<()> {
    let mut place = resolved.name.parse::<Target>().ok()?.place()?;
    (place.endpoint, place.revision) = (resolved.source.clone(), resolved.version.clone()?);
    Repository::of(&jobs.notes, &place, None)?
        .check_jobs()
        .await;
    Some(())
}
