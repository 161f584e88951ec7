//! `setup --watch`: keeps the mirror configured only while the node can serve pulls.
//!
//! containerd skips a mirror that refuses connections, but it waits for one that hangs or cannot resolve names.

use std::net::SocketAddr;
use std::time::Duration;

use dfnode_engines::inspect::Survey;
use dfnode_engines::{Plan, apply, probe};
use tokio::net::lookup_host;
use tokio::runtime::Builder;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::args::SetupArgs;
use crate::exit::{Exit, Failure};
use crate::{print, run_on, signals};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Allows for one lost query, which the resolver repeats after five seconds.
const DNS_TIMEOUT: Duration = Duration::from_secs(7);

/// Follows the node until a signal or an error, then takes back the changes that `write` made.
pub(super) fn run(
    args: &SetupArgs,
    survey: &Survey,
    write: impl Fn() -> Result<Exit, Failure>,
) -> Result<Exit, Failure> {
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

async fn follow(
    args: &SetupArgs,
    survey: &Survey,
    write: impl Fn() -> Result<Exit, Failure>,
) -> Result<Exit, Failure> {
    let mut last = None;
    loop {
        let health = check(survey.proxy, args.watch_dns.as_deref()).await;
        let has_changed = last.as_ref() != Some(&health);
        match &health {
            // Other programs may add a registry's folder, or replace a file.
            Ok(())
                if has_changed
                    || survey
                        .plans(args.engine, args.mode)?
                        .iter()
                        .any(Plan::has_work) =>
            {
                write()?;
            }
            Err(problem) if has_changed => {
                apply::restore(&survey.host, args.engine, survey.hosts_dir.as_deref())?;
                print::note(format!(
                    "Waiting: {problem}; pulls go straight to the registry."
                ));
            }
            Ok(()) | Err(_) => {}
        }
        last = Some(health);
        sleep(CHECK_INTERVAL).await;
    }
}

/// Fails with the reason why the node cannot serve pulls.
async fn check(proxy: SocketAddr, name: Option<&str>) -> Result<(), String> {
    let answer = spawn_blocking(move || probe::check(proxy)).await;
    answer
        .map_err(|error| error.to_string())?
        .map_err(|finding| finding.problem)?;
    let Some(name) = name else { return Ok(()) };
    match timeout(DNS_TIMEOUT, lookup_host((name, 0))).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(format!("cannot resolve {name}, so DNS does not work")),
    }
}
