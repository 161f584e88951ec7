//! Takes up this host's jobs after a restart.
//!
//! While the asking host reads a job that needs no credential, it has the request in `DATA/reading/ID`. After a restart
//! it resolves the names again, and reads what its cache lacks. The record cannot serve for that, because it has no
//! queries and headers, and no entry may make a host request a URL. Any other job that was not read to its end fails.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::blocking::spawn_blocking;
use dfnode_base::private_file;
use dfnode_content::image::RegistryLogin;
use dfnode_node::get::{Caller, Fetch, HeaderRole};
use dfnode_node::ops::Principal;
use dfnode_record::{UnsignedEntry, child_key};
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::retries::{AttemptFindings, Retries};
use super::{JobSourceReads, supervise, write_feed};
use crate::command_author::Actor;
use crate::entries::draft;
use crate::entries::job::{Job, SourceProgress, feed_key, key_of};
use crate::error::Error;
use crate::jobs::Jobs;
use crate::jobs::creation::request::{NameWithCredential, StartJob};
use crate::jobs::creation::resolve::resolve;
use crate::jobs::placement::GRACE;
use crate::record::sync::pull_all;

/// The limit on a saved request, which may have a caller's certificates for each name.
const MAX_SAVED_BYTES: u64 = 64 * 1024 * 1024;
/// How long a host waits for its first peer before it trusts its own record.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How many members are asked whether the job has ended.
const WITNESSES: usize = 2;
const RESTARTED: &str =
    "the host that started the job restarted before it had read everything from the source";

/// A job's request without any credential, and who made it.
#[derive(Serialize, Deserialize)]
pub(in crate::jobs) struct SavedRequest {
    request: StartJob,
    caller: Caller,
    is_remote: bool,
}

impl SavedRequest {
    /// Leaves out the logins of `request`, which its sources must not need. Returns `None` if a name contains one.
    pub(in crate::jobs) fn of(actor: &Actor, mut request: StartJob) -> Option<Self> {
        (request.username, request.password) = (None, None);
        request
            .headers
            .retain(|name, _| HeaderRole::of(name) != HeaderRole::Credential);
        if actor.is_remote() {
            request.prepared.clear();
        }
        let mut urls: Vec<_> = request.names.iter().flat_map(|it| it.parse()).collect();
        for prepared in request.prepared.values_mut() {
            match prepared {
                NameWithCredential::Image(login) => *login = RegistryLogin::Anonymous,
                NameWithCredential::Url(fetch) if fetch.has_credentials() => {
                    let mut bare = Fetch::new(fetch.url.clone());
                    bare.cacert = fetch.cacert.take();
                    urls.push(bare.url.clone());
                    **fetch = bare;
                }
                NameWithCredential::Url(_) => {}
            }
        }
        let has_login = urls.into_iter().any(|it| Fetch::new(it).has_credentials());
        (!has_login).then(|| Self {
            request,
            caller: actor.caller(),
            is_remote: actor.is_remote(),
        })
    }

    /// Somebody with the sources and keys of the job's author, and without a role.
    fn actor(&self) -> Actor {
        if self.is_remote {
            Actor::anonymous(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))
        } else {
            Actor::local(Principal::User(self.caller), None)
        }
    }
}

fn path_of(jobs: &Jobs, id: u32) -> PathBuf {
    jobs.requests.join(id.to_string())
}

/// Runs the `reads` of a new job, and keeps its request on the disk meanwhile.
pub(in crate::jobs) async fn attend(
    jobs: Arc<Jobs>,
    id: u32,
    saved: Option<SavedRequest>,
    reads: JobSourceReads,
    permit: OwnedSemaphorePermit,
) {
    let reading = Box::pin(reads.run(Arc::clone(&jobs), id, permit));
    let Some(saved) = saved else {
        return reading.await;
    };
    let (folder, path) = (jobs.requests.clone(), path_of(&jobs, id));
    let saving = spawn_blocking(move || {
        fs::create_dir_all(folder)?;
        private_file::replace(&path, &serde_json::to_vec(&saved)?)
    });
    if let (Ok(Err(error)), ()) = tokio::join!(saving, reading) {
        info!(job = id, %error, "the job's request was not saved for a restart");
    }
    forget(&jobs, id).await;
}

/// Removes a job's request, once the disk has its outcome.
async fn forget(jobs: &Jobs, id: u32) {
    let (path, _) = (path_of(jobs, id), jobs.record.save().await);
    let _ = spawn_blocking(move || fs::remove_file(path)).await;
}

/// Goes on with the jobs that an earlier process has left.
pub(in crate::jobs) fn resume(jobs: &Arc<Jobs>) {
    let mut needed = BTreeSet::new();
    for job in unattended(jobs) {
        let (own, id, path) = (Arc::clone(jobs), job.id, path_of(jobs, job.id));
        if job.feed.lists.is_some() {
            jobs.cx.spawn(async move {
                // The members must be known first.
                sleep(GRACE).await;
                supervise(own, id).await;
            });
        } else if let Ok(text) = private_file::read(&path, MAX_SAVED_BYTES)
            && let Ok(saved) = serde_json::from_str(&text)
        {
            needed.insert(path);
            jobs.reading.lock().insert(id);
            jobs.cx.spawn(read_again(own, id, saved));
        }
    }
    for entry in fs::read_dir(&jobs.requests).into_iter().flatten().flatten() {
        if !needed.contains(&entry.path()) {
            let _ = fs::remove_file(entry.path());
        }
    }
    let (own, mut changes) = (Arc::clone(jobs), jobs.subscribe());
    give_up(jobs);
    // The members may know of jobs and feeds that this host's disk lacks.
    jobs.cx.spawn(async move {
        while changes.changed().await.is_ok() {
            give_up(&own);
        }
    });
}

async fn read_again(jobs: Arc<Jobs>, id: u32, saved: SavedRequest) {
    // If the disk is from a backup, the job may have ended since.
    let _ = timeout(JOIN_TIMEOUT, jobs.cx.node.joined()).await;
    jobs.members.await_newcomers().await;
    for peer in jobs.members.roster().others().into_iter().take(WITNESSES) {
        Box::pin(pull_all(&jobs.record, peer)).await;
    }
    let Ok(permit) = Arc::clone(&jobs.fed).acquire_owned().await else {
        return;
    };
    match Box::pin(reopen(&jobs, id, &saved)).await {
        Ok(Some(reads)) => Box::pin(reads.run(Arc::clone(&jobs), id, permit)).await,
        outcome => {
            if let Some((error, job)) = outcome.err().zip(unread(&jobs, id)) {
                let why = format!("{RESTARTED}, and cannot go on: {}", error.for_record());
                fail(&jobs, &job, &why);
            }
            jobs.reading.lock().remove(&id);
            drop(permit);
            supervise(Arc::clone(&jobs), id).await;
        }
    }
    forget(&jobs, id).await;
}

/// The job, if it is active and has not been read to its end.
fn unread(jobs: &Jobs, id: u32) -> Option<Arc<Job>> {
    jobs.refresh();
    jobs.get(id)
        .filter(|job| job.is_active() && job.feed.lists.is_none())
}

/// Begins the reads again, and empties the job's list. Returns `None` if the job needs no reads any more.
async fn reopen(
    jobs: &Arc<Jobs>,
    id: u32,
    saved: &SavedRequest,
) -> Result<Option<JobSourceReads>, Error> {
    let mut retries = Retries::new(saved.request.pin, false);
    while let Some(job) = unread(jobs, id) {
        let error = match Box::pin(open(jobs, &job, saved)).await {
            Ok(reads) => {
                let Some(job) = unread(jobs, id) else { break };
                // A name may stand for other files by now.
                let (feed, children) = (feed_key(&key_of(id)), child_key(&key_of(id), ""));
                let mut ends = Vec::new();
                for entry in &job.entries {
                    if entry.body.key.starts_with(&children) && entry.body.key != feed {
                        ends.push(draft(entry.body.key.clone(), None::<&()>)?);
                    }
                }
                jobs.record.write(ends)?;
                write_feed(jobs, id, &reads.feed())?;
                info!(job = id, "a job goes on after the restart");
                return Ok(Some(reads));
            }
            Err(error) => error,
        };
        let Error::Source(_, cause) = &error else {
            return Err(error);
        };
        let pause = retries.next(Instant::now(), cause, AttemptFindings::default());
        sleep(pause.ok_or(error)?).await;
    }
    Ok(None)
}

async fn open(jobs: &Arc<Jobs>, job: &Job, saved: &SavedRequest) -> Result<JobSourceReads, Error> {
    let (actor, mut request) = (saved.actor(), saved.request.clone());
    let found = Box::pin(resolve(jobs, &actor, &mut request)).await?;
    let mut spec = job.spec.clone();
    spec.set_variants(found.variants);
    if spec.variants != job.spec.variants {
        let what = "its names lead to another server; start the job again";
        return Err(Error::Failed(what.to_owned()));
    }
    let (files, resolved, subjects) = (found.files, found.resolved, found.subjects);
    let opening = JobSourceReads::open(jobs, saved.caller, spec.is_pin, files, resolved, subjects);
    Box::pin(opening).await
}

/// This host's active jobs whose source it does not read.
fn unattended(jobs: &Jobs) -> Vec<Arc<Job>> {
    let (reading, all) = (jobs.reading.lock(), jobs.all());
    let own = all
        .values()
        .filter(|job| job.asking_host == jobs.cx.node.peer() && job.is_active());
    own.filter(|job| job.spec.share.is_none() && !reading.contains(&job.id))
        .cloned()
        .collect()
}

/// Fails the jobs that an earlier process has not read to the end, and whose credentials are gone with it.
fn give_up(jobs: &Jobs) {
    for job in unattended(jobs).iter().filter(|it| it.feed.lists.is_none()) {
        fail(jobs, job, &format!("{RESTARTED}; start the job again"));
    }
}

/// The failure outranks only the feed that this host knows. If that is from a backup, the job may have succeeded since.
fn fail(jobs: &Jobs, job: &Job, why: &str) {
    let key = feed_key(&key_of(job.id));
    let known = job.entries.iter().find(|entry| entry.body.key == key);
    let number = known.map_or(0, |entry| entry.body.number) + 1;
    let feed = SourceProgress {
        error: Some(why.to_owned()),
        ..job.feed.clone()
    };
    let failure = draft(key, Some(&feed)).map(|it| UnsignedEntry { number, ..it });
    if failure.and_then(|it| jobs.record.write(vec![it])).is_ok() {
        warn!(
            job = job.id,
            "the job for {} has failed: {why}",
            job.name().for_node()
        );
        jobs.refresh();
    }
}

#[cfg(test)]
mod tests {
    use dfnode_node::get::Auth;
    use serde_json::json;

    use super::*;

    #[test]
    fn no_login_is_saved() {
        let actor = Actor::local(Principal::User(Caller { uid: 7 }), None);
        let mut request: StartJob = serde_json::from_value(json!({
            "names": ["hf://o/r", "app"], "username": "secret", "password": "secret",
            "headers": {"Authorization": "secret", "X-Key": "secret", "Accept": "kept"},
            "prepared": {"app": {"image": {"header": "secret"}}},
        }))
        .unwrap();
        let token = "secret".to_owned();
        let fetch = Fetch::new("hf://o/r".parse().unwrap()).with_auth(Auth::Bearer { token });
        let prepared = NameWithCredential::Url(fetch.into());
        request.prepared.insert("hf://o/r".to_owned(), prepared);
        let text =
            serde_json::to_string(&SavedRequest::of(&actor, request.clone()).unwrap()).unwrap();
        assert!(!text.contains("secret") && text.contains("kept"), "{text}");
        let saved: SavedRequest = serde_json::from_str(&text).unwrap();
        assert_eq!(saved.actor().caller().uid, 7);
        request.names.push("https://me:secret@h/f".to_owned());
        assert!(SavedRequest::of(&actor, request).is_none());
    }
}
