//! Brings the names of a job into the catalogue of every host that holds it.

use std::sync::Arc;

use dfnode_content::Target;
use dfnode_content::catalogue::{Catalogue, NameResolution};

use super::Jobs;
use crate::entries::job::Job;

/// Enters the images that the catalogue lacks, and then the jobs as they change.
pub(super) fn start(jobs: &Arc<Jobs>) {
    let (own, catalogue, mut changes) = (
        Arc::clone(jobs),
        Catalogue::of(&jobs.cx.node),
        jobs.subscribe(),
    );
    // Commands wait for this lock, so the first one finds those images.
    let adopting = Arc::clone(&jobs.catalogued).try_lock_owned();
    jobs.cx.spawn(async move {
        catalogue.adopt_images(own.cx.node.own_notes()).await;
        drop(adopting);
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            enter_jobs(&own).await;
        }
    });
}

/// Enters the jobs that this host holds: each when its files are listed, and again when they are all here.
pub(crate) async fn enter_jobs(jobs: &Jobs) {
    let (mut entered, all) = (jobs.catalogued.lock().await, jobs.all());
    entered.retain(|id, _| all.contains_key(id));
    for job in all
        .values()
        .filter(|job| job.is_listed && job.spec.share.is_none())
    {
        let was_whole = entered.get(&job.id).copied();
        let Some(store) = jobs
            .cx
            .node
            .hooks()
            .store()
            .filter(|_| was_whole != Some(true))
        else {
            continue;
        };
        let is_whole = job
            .files
            .iter()
            .rev()
            .all(|it| it.length == 0 || store.has_all(it.task));
        drop(store);
        if is_whole
            || was_whole.is_none()
                && jobs
                    .local
                    .lock()
                    .get(&job.id)
                    .is_some_and(|it| !it.is_leaving)
        {
            let files = job.files.clone();
            let files = Box::new(move |at: usize| {
                let file = files.get(at)?;
                Some((file.url.clone(), file.task, file.length))
            });
            Catalogue::of(&jobs.cx.node)
                .saw_job(names_of(job), files, job.spec.created, !job.is_active())
                .await;
            entered.insert(job.id, is_whole);
        }
    }
}

/// The digest of an image that the feed lacks may follow from its manifests.
fn names_of(job: &Job) -> Vec<NameResolution> {
    let mut names = job.feed.resolved.clone();
    for name in &job.spec.names {
        if matches!(name.parse(), Ok(Target::Image(_))) && names.iter().all(|it| it.name != *name) {
            names.push(NameResolution {
                name: name.clone(),
                ..NameResolution::default()
            });
        }
    }
    names
}
