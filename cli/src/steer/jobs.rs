//! `dfnode preheat`, `pin`, `jobs` and `has`.

use std::collections::BTreeMap;

use dfnode_base::locality::is_name_of_host;
use dfnode_cluster::jobs::{CancelJob, Has, ListJobs, Prepared, ShowJob, StartJob};
use dfnode_content::Target;
use dfnode_content::image::{RegistryLogin, stored_login};

use super::{progress, table_or, time};
use crate::args::{JobArgs, JobsArgs, SteerArgs};
use crate::client::{Steer, warn_of_old_hosts};
use crate::exit::{Exit, Failure};
use crate::list::view::size;
use crate::{get, print, value_parsers};

/// Starts a preheat, or a pin that may be exported.
pub(super) async fn start(args: &JobArgs, pin: Option<bool>) -> Result<Exit, Failure> {
    let (steer, prepared) = (
        Steer::of(&args.common).await?,
        Box::pin(prepare(args)).await?,
    );
    steer.check_trust()?;
    let patterns = |all: &[glob::Pattern]| all.iter().map(ToString::to_string).collect();
    let request = StartJob {
        names: args.names.clone(),
        pin: pin.is_some(),
        export: pin == Some(true),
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
        prepared,
        ..StartJob::default()
    };
    let job = steer.call(request).await?;
    warn_of_old_hosts(&job.too_old);
    if args.wait {
        print::note(progress::heading(&job));
        return progress::wait(&steer, job).await;
    }
    if steer.is_json {
        return print::json(&job);
    }
    print::line(format!(
        "{}\n`dfnode jobs {} --wait` shows its progress",
        progress::heading(&job),
        job.id
    ))
}

/// Finds the credential for each name.
async fn prepare(args: &JobArgs) -> Result<BTreeMap<String, Prepared>, Failure> {
    let (mut prepared, mut names, mut urls) = (BTreeMap::new(), Vec::new(), Vec::new());
    for name in &args.names {
        let target: Target = name.parse().map_err(Failure::usage)?;
        if let Target::Image(image) = &target {
            let login = stored_login(&image.registry())
                .await
                .map_err(Failure::usage)?;
            prepared.insert(name.clone(), Prepared::Image(login));
            continue;
        }
        let url =
            value_parsers::source_url(name).map_err(|error| Failure::usage(error.to_string()))?;
        let is_loopback =
            |host: &str| is_name_of_host(host) || host.starts_with("127.") || host == "[::1]";
        if url.host_str().is_some_and(is_loopback) {
            print::warnings([
                "on other hosts that URL means another server, so their downloads will not use this copy",
            ]);
        }
        if !args.recursive && url.path().ends_with('/') && !target.is_folder() {
            print::warnings([
                "a web server's URL that ends in `/` is one page; for the files below it, add -r",
            ]);
        }
        names.push(name.clone());
        urls.push(url);
    }
    let requests = get::prepare::for_job(args, urls).await?.into_iter();
    prepared.extend(
        names
            .into_iter()
            .zip(requests.map(|request| Prepared::Url(Box::new(request)))),
    );
    Ok(prepared)
}

pub(super) async fn command(args: JobsArgs) -> Result<Exit, Failure> {
    let steer = Steer::of(&args.common).await?;
    match args.job {
        Some(job) if args.cancel => {
            let only_pins = false;
            steer.write(CancelJob { job, only_pins }).await
        }
        Some(job) if args.wait => progress::wait(&steer, steer.call(ShowJob { job }).await?).await,
        Some(job) => steer.show(ShowJob { job }, progress::details).await,
        None => list(&steer).await,
    }
}

async fn list(steer: &Steer) -> Result<Exit, Failure> {
    let shown = steer.show(ListJobs {}, |jobs| {
        let rows = jobs.iter().map(|job| {
            let (kind, ready) = (
                progress::kind(job).to_owned(),
                format!("{}/{}", job.ready, job.wanted),
            );
            let what = format!("{} on {}", progress::name(job), job.place);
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
        table_or("the cluster has no pins or preheats", heading, rows) + &errors.collect::<String>()
    });
    shown.await
}

pub(super) async fn has(name: String, common: &SteerArgs) -> Result<Exit, Failure> {
    let steer = Steer::of(common).await?;
    let login = match name.parse() {
        // A job of that name needs no login, so a broken helper is no error yet.
        Ok(Target::Image(image)) if steer.check_trust().is_ok() => {
            stored_login(&image.registry()).await.unwrap_or_default()
        }
        Ok(_) | Err(_) => RegistryLogin::Anonymous,
    };
    let reply = steer.call(Has { name, login }).await?;
    if steer.is_json {
        print::json(&reply)?;
    } else {
        print::line(if reply.has { "yes" } else { "no" })?;
    }
    Ok(if reply.has { Exit::Ok } else { Exit::NotFound })
}
