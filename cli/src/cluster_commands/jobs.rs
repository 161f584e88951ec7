//! `dfnode preheat`, `pin` and `jobs`.

use dfnode_cluster::Error;
use dfnode_cluster::commands::WithKey;
use dfnode_cluster::commands::roles::ListRoles;
use dfnode_cluster::jobs::{CancelJob, JobView, ListJobs, ShowJob, StartJob};
use dfnode_cluster::shares::ListShares;
use dfnode_node::ops::{Operation, StaleResolution};

use super::format::{table_or, time};
use super::logins::Logins;
use super::{located, progress, share};
use crate::args::{JobsArgs, PinArgs, StartJobArgs};
use crate::client::{DaemonClient, warn_of_old_hosts};
use crate::exit::{Exit, ExitError};
use crate::node_commands::view::size;
use crate::print;

/// The request for a preheat, or a pin, without credentials.
pub(super) fn request(args: &StartJobArgs, pin: Option<PinArgs>) -> StartJob {
    let patterns = |all: &[glob::Pattern]| all.iter().map(ToString::to_string).collect();
    StartJob {
        names: args.names.clone(),
        pin: pin.is_some(),
        export: pin.is_some_and(|it| it.export),
        keep_access_seconds: pin.and_then(|it| Some(it.keep_access?.0.as_secs())),
        hosts: args.hosts.clone(),
        labels: args
            .label
            .iter()
            .map(|label| (label.0.clone(), label.1.clone()))
            .collect(),
        zone: args.zone.clone(),
        every_zone: args.every_zone,
        platforms: args.platform.clone(),
        recursive: args.recursive,
        include: patterns(&args.include),
        exclude: patterns(&args.exclude),
        ..StartJob::default()
    }
}

/// Starts the job `bare` with this user's credentials, by the command that `wrap` makes of it.
pub(super) async fn submit<C>(
    steer: &DaemonClient,
    args: &StartJobArgs,
    bare: &StartJob,
    wrap: impl Fn(StartJob) -> C,
) -> Result<(JobView, Logins), ExitError>
where
    WithKey<C>: Operation<Reply = Result<JobView, Error>>,
{
    share::warn_of_namesakes(steer, &args.names).await;
    let mut logins = Box::pin(Logins::find(args)).await?;
    steer.check_trust()?;
    let job = loop {
        let job = StartJob {
            prepared: logins.prepared(),
            ..bare.clone()
        };
        match steer.call(wrap(job)).await {
            Ok(job) => break job,
            Err(failure) if logins.adapt_to(&failure)? => {}
            Err(failure) => return Err(logins.explain(steer, failure).await),
        }
    };
    logins.warn();
    print::warnings(&job.warnings);
    print::warnings(progress::unconfirmed(&job));
    print::warnings(job.skipped.iter().map(|it| format!("skipped {it}")));
    if job.pin && job.wanted == 0 {
        print::warnings([format!(
            "no live host matches pin {}, which waits for one; `dfnode hosts` lists labels and zones",
            job.id
        )]);
    }
    let asked = args
        .hosts
        .as_deref()
        .and_then(|it| it.trim().parse::<usize>().ok());
    if let Some(asked) = asked.filter(|it| !job.pin && !args.every_zone && job.wanted < *it) {
        print::warnings([format!(
            "the preheat goes to {} of the {asked} hosts that you asked for, because no more match",
            job.wanted
        )]);
    }
    Ok((job, logins))
}

/// Starts a preheat or a pin.
pub(super) async fn start(args: &StartJobArgs, pin: Option<PinArgs>) -> Result<Exit, ExitError> {
    let steer = DaemonClient::of(&args.common).await?;
    let bare = request(args, pin);
    let (job, logins) = submit::<StartJob>(&steer, args, &bare, |job| job).await?;
    for id in &job.replaced {
        print::note(format!(
            "this replaces pin {id} of the same names once it is ready; files that only that pin has can then be evicted"
        ));
    }
    warn_of_old_hosts(&job.too_old);
    if args.wait {
        print::note(progress::heading(&job));
        return match progress::wait(&steer, job).await {
            Err(failure) => Err(logins.explain(&steer, failure).await),
            done => done,
        };
    }
    if steer.is_json {
        return print::json(&job);
    }
    print::line(format!(
        "{}\n{}; `dfnode jobs {} --wait` shows its progress",
        progress::heading(&job),
        progress::extent(&job),
        job.id
    ))
}

pub(super) async fn command(args: JobsArgs) -> Result<Exit, ExitError> {
    let steer = DaemonClient::of(&args.common).await?;
    let job = match args.job {
        Some(job) => Some(Box::pin(located(job)).await),
        None => None,
    };
    match job {
        Some(job) if args.cancel => {
            let only_pins = false;
            steer.write(CancelJob { job, only_pins }).await
        }
        Some(job) if args.wait => {
            let job = steer.call(ShowJob { job }).await?;
            print::warnings(progress::unconfirmed(&job));
            progress::wait(&steer, job).await
        }
        Some(job) if steer.is_json => print::json(&steer.call(ShowJob { job }).await?),
        None if steer.is_json => print::json(&visible(&steer).await?.0),
        job => show(&steer, job).await,
    }
}

/// The jobs that this user may see, and whether those are all.
async fn visible(steer: &DaemonClient) -> Result<(Vec<JobView>, bool), ExitError> {
    let jobs = steer.call(ListJobs {}).await?;
    // The list of roles needs the same right as the other jobs.
    let is_all = steer.call(ListRoles {}).await.is_ok();
    if !is_all {
        print::note(
            "preheats and private pins are not shown: they need root, or a viewer's --access-key",
        );
    }
    Ok((jobs, is_all))
}

/// Prints the jobs and shares with this name, or all.
async fn show(steer: &DaemonClient, name: Option<String>) -> Result<Exit, ExitError> {
    let jobs = match name.clone() {
        Some(job) => steer
            .call(ShowJob { job })
            .await
            .map(|it| progress::details(&it)),
        None => visible(steer)
            .await
            .map(|(jobs, is_all)| list(&jobs, is_all)),
    };
    let is_list = name.is_none();
    let shares = steer
        .call(ListShares {
            share: name,
            id: None,
        })
        .await;
    let Some(shares) = shares.ok().filter(|it| !it.is_empty()) else {
        return print::text(&jobs?);
    };
    match jobs {
        Ok(jobs) => _ = print::line(jobs)?,
        Err(failure) if is_list => {
            print::note(format!(
                "pins and preheats are not shown: {:#}",
                failure.error
            ));
        }
        Err(_) => {}
    }
    print::text(&share::table(&shares))
}

fn list(jobs: &[JobView], is_all: bool) -> String {
    let rows = jobs.iter().map(|job| {
        let (kind, ready) = (
            progress::kind(job).to_owned(),
            format!("{}/{}", job.ready, job.wanted),
        );
        let version = job.names.first().and_then(|name| job.versions.get(name));
        let version = version.map_or_default(|it| format!(" ({})", StaleResolution::shown(it)));
        let mark = if job.unconfirmed { ", unconfirmed" } else { "" };
        let what = format!("{} on {}{version}{mark}", progress::name(job), job.place);
        [
            job.id.to_string(),
            kind,
            job.state.to_string(),
            ready,
            size(job.bytes),
            time(job.created_unix_ms),
            what,
        ]
    });
    let heading = ["ID", "KIND", "STATE", "READY", "SIZE", "STARTED", "WHAT"];
    let errors = jobs
        .iter()
        .filter_map(|job| Some(format!("{}: {}\n", job.id, job.error.as_ref()?)));
    let none = if is_all {
        "the cluster has no pins or preheats"
    } else {
        "the cluster has no public pins"
    };
    table_or(none, heading, rows) + &errors.collect::<String>()
}
