//! `setup --watch`: keeps the mirror configured only while the node can serve pulls.
//!
//! containerd skips a mirror that refuses connections, but it waits for one that hangs or cannot resolve names.

use std::net::SocketAddr;
use std::time::Duration;

use dfnode_base::blocking::spawn_blocking;
use dfnode_engines::inspect::HostInspector;
use dfnode_engines::{Plan, apply, proxy_probe, report};
use tokio::net::lookup_host;
use tokio::runtime::Builder;
use tokio::time::{sleep, timeout};

use super::pull_test::PullTest;
use crate::args::SetupArgs;
use crate::exit::{Exit, ExitError};
use crate::runtime::run_on;
use crate::{print, signals};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Allows for one lost query, which the resolver repeats after five seconds.
const DNS_TIMEOUT: Duration = Duration::from_secs(7);

/// Follows the node until a signal or an error, then takes back the changes that `write` made.
pub(super) fn run(
    args: &SetupArgs,
    survey: &HostInspector,
    write: impl Fn() -> Result<(), ExitError>,
) -> Result<Exit, ExitError> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    run_on(runtime, async {
        let outcome = tokio::select! {
            biased;
            () = signals::shutdown_requested() => Ok(Exit::Ok),
            failure = follow(args, survey, write) => failure,
        };
        let restored = apply::restore(&survey.host, args.engine, survey.hosts_dir.as_deref());
        outcome?;
        restored?;
        Ok(Exit::Ok)
    })
}

/// Prints the verdict whenever it changes.
async fn follow(
    args: &SetupArgs,
    survey: &HostInspector,
    write: impl Fn() -> Result<(), ExitError>,
) -> Result<Exit, ExitError> {
    let (mut was_healthy, mut printed) = (None, None);
    let mut test = PullTest::default();
    loop {
        let health = check(survey.proxy, args.watch_dns.as_deref()).await;
        let has_changed = was_healthy.replace(health.is_ok()) != Some(health.is_ok());
        let verdict = if let Err(problem) = health {
            if has_changed {
                apply::restore(&survey.host, args.engine, survey.hosts_dir.as_deref())?;
                test = PullTest::default();
            }
            Some(format!(
                "Waiting: {problem}; pulls go straight to the registry."
            ))
        } else {
            let mut plans = survey.plans(args.engine, args.mode)?;
            // Other programs may add a registry's folder, or replace a file.
            if has_changed || plans.iter().any(Plan::has_work) {
                write()?;
                plans = survey.plans(args.engine, args.mode)?;
            }
            // `--hosts-dir` has one plan.
            let mut plan = plans.swap_remove(0);
            let is_ready = test.apply_to(&mut plan, survey).await;
            is_ready.then(|| report::describe(&plan))
        };
        if let Some(verdict) = verdict.filter(|verdict| printed.as_ref() != Some(verdict)) {
            print::note(&verdict);
            printed = Some(verdict);
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Fails with the reason why the node cannot serve pulls.
async fn check(proxy: SocketAddr, name: Option<&str>) -> Result<(), String> {
    let answer = spawn_blocking(move || proxy_probe::check(proxy)).await;
    answer
        .map_err(|error| error.to_string())?
        .map_err(|finding| finding.problem)?;
    let Some(name) = name else { return Ok(()) };
    match timeout(DNS_TIMEOUT, lookup_host((name, 0))).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(format!("cannot resolve {name}, so DNS does not work")),
    }
}
