//! `dfnode apply`: has the node compare a file with the record, and starts the pins that are missing.

mod file;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;
use std::{env, fs};

use anyhow::anyhow;
use dfnode_base::backoff::Backoff;
use dfnode_cluster::commands::desired_state::{Applied, Apply, StartWishedPin};
use dfnode_cluster::commands::members_and_daemon::ListHosts;
use dfnode_content::Target;
use dfnode_daemon::config_check::cluster_setting;
use futures::StreamExt as _;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::{jobs, located, login_for_tag, progress};
use crate::args::{ApplyArgs, StartJobArgs};
use crate::client::{self, DaemonClient};
use crate::exit::{Exit, ExitError};
use crate::{print, signals};

/// The pauses of `--watch`, which begin anew after each change.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// The pause while the node does not answer, as during its upgrade.
const NODE_PAUSE: Duration = Duration::from_secs(2);
/// The pauses between two starts of one pin. Sources limit failed logins, and each start leaves an entry.
const RETRIES: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(15));
/// A pin that has worked for this long has no pause before its next start.
const RECOVERY: Duration = Duration::from_mins(5);
/// How many pins are started at once, and how long each source may take to list its files.
const MAX_STARTING: usize = 8;
const START_TIMEOUT: Duration = Duration::from_mins(10);
/// A node that is alone may still be joining for this long, and lack the cluster's record.
const JOIN_TIME: Duration = Duration::from_secs(20);
/// How long credential helpers may delay the blocks.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often `--watch` looks whether a Secret has changed.
const SECRET_INTERVAL: Duration = Duration::from_secs(1);

struct Applier<'a> {
    args: &'a ApplyArgs,
    request: Apply,
    pins: &'a [StartJobArgs],
    /// The last start of each pin, by its position.
    starts: BTreeMap<usize, PinAttempts>,
    /// The starts under way. Each gives its position, and a line for the user.
    running: FuturesUnordered<LocalBoxFuture<'a, (usize, Result<String, String>)>>,
    turns: &'a Semaphore,
}

#[derive(Default)]
struct PinAttempts {
    count: u32,
    /// `None` while it runs.
    ended: Option<Instant>,
    fault: Option<String>,
}

pub(super) async fn command(args: &ApplyArgs) -> Result<Exit, ExitError> {
    let (mut request, pins) =
        file::read(&args.file).map_err(|it| ExitError::new(Exit::Usage, it))?;
    if args.check {
        print::warnings(request.check(cluster_setting).unwrap_or_default());
        return print::line("the pins, blocks and settings are valid");
    }
    request.is_dry_run = args.dry_run;
    for (rule, _) in &mut request.blocks {
        *rule = Box::pin(located(rule.clone())).await;
    }
    if !args.dry_run {
        let finding = async {
            for (rule, _) in &request.blocks {
                if let Some(login) = login_for_tag(rule).await {
                    request.logins.insert(rule.clone(), login);
                }
            }
        };
        if timeout(LOGIN_TIMEOUT, Box::pin(finding)).await.is_err() {
            print::warnings([
                "a credential helper is too slow, so some blocked tags are looked up without a login",
            ]);
        }
    }
    let turns = Semaphore::new(MAX_STARTING);
    let mut applier = Applier {
        args,
        request,
        pins: &pins,
        running: FuturesUnordered::new(),
        turns: &turns,
        starts: BTreeMap::new(),
    };
    if args.watch {
        tokio::select! {
            () = signals::shutdown_requested() => return Ok(Exit::Ok),
            () = secret_changed() => return print::line("a Secret has changed; exiting, so that Kubernetes restarts this container with the new logins"),
            failed = Box::pin(applier.watch()) => match failed? {},
        }
    }
    let steer = DaemonClient::new(&args.data_dir, &args.key, false).await?;
    let mut done = Box::pin(applier.apply(&steer)).await?;
    while let Some((index, outcome)) = applier.running.next().await {
        applier.note(index, outcome)?;
    }
    done.faults.extend(applier.faults());
    print::warnings(&done.warnings);
    // A dry run does not count a pin as missing if it could not start.
    if done.missing.len() < pins.len() && (!args.dry_run || done.faults.is_empty()) {
        print::note(
            "existing pins keep their versions even if a tag, branch or folder has changed; to update one, name the new version in the file, or run `dfnode unpin NAME` and apply the file again",
        );
    }
    if !done.faults.is_empty() {
        Err(anyhow!(done.faults.join("\n")).into())
    } else if done.changes.is_empty() && done.missing.is_empty() {
        print::line(if done.warnings.is_empty() {
            "nothing has to change"
        } else {
            "nothing was changed; see the warnings"
        })
    } else if args.dry_run {
        Ok(Exit::Other)
    } else {
        Ok(Exit::Ok)
    }
}

impl Applier<'_> {
    /// Applies the file again and again, and prints each complaint once while it lasts.
    async fn watch(&mut self) -> Result<Infallible, ExitError> {
        let (mut told, mut was_applied, mut quiet_rounds) = (BTreeSet::new(), false, 0_u32);
        loop {
            let (outcome, mut pause) = match self.connect().await {
                Ok(steer) => (
                    Box::pin(self.apply(&steer)).await,
                    PAUSES.delay(quiet_rounds),
                ),
                Err(failure) => (Err(failure), NODE_PAUSE),
            };
            let done = outcome.unwrap_or_else(|failure| Applied {
                faults: vec![format!("{:#}", failure.error)],
                ..Applied::default()
            });
            let faults = done.faults.into_iter().chain(self.faults());
            let faults = faults.map(|it| format!("{it}; trying again"));
            let complaints: BTreeSet<_> = faults.chain(done.warnings).collect();
            let is_applied = complaints.is_empty() && done.missing.is_empty();
            quiet_rounds = quiet_rounds.saturating_add(1);
            if told != complaints || was_applied != is_applied || !done.changes.is_empty() {
                print::warnings(complaints.difference(&told));
                if is_applied {
                    print::line("all pins, blocks and settings are applied")?;
                }
                (quiet_rounds, pause) = (0, PAUSES.delay(0));
            }
            (told, was_applied) = (complaints, is_applied);
            let next_round = Instant::now() + pause;
            while let Ok(Some((index, outcome))) = timeout_at(next_round, self.running.next()).await
            {
                self.note(index, outcome)?;
            }
            sleep_until(next_round).await;
        }
    }

    /// Finds the node, once that has had the time to join its cluster.
    async fn connect(&self) -> Result<DaemonClient, ExitError> {
        let found = client::node(&self.args.data_dir).await;
        let (_, mut client) = found.map_err(|_| anyhow!("this host's node does not answer"))?;
        let steer = DaemonClient::new(&self.args.data_dir, &self.args.key, false).await?;
        if client.status().await?.uptime < JOIN_TIME {
            let hosts = steer.call(ListHosts::default()).await?;
            if hosts.iter().filter(|host| host.state == "alive").count() < 2 {
                return Err(anyhow!(
                    "this host's node has just started, and knows no other host yet"
                )
                .into());
            }
        }
        Ok(steer)
    }

    /// Applies the file once, and prints the changes. It only queues the pins, so that a slow source holds up nothing else.
    async fn apply(&mut self, steer: &DaemonClient) -> Result<Applied, ExitError> {
        steer.check_trust()?;
        self.request.failing_pins = self.args.watch.then(|| self.faults().count() as u64);
        let done = steer.call(self.request.clone()).await?;
        for line in &done.changes {
            print::line(line)?;
        }
        let (args, turns) = (self.args, self.turns);
        for (index, (pin, (hash, job))) in self.pins.iter().zip(&self.request.pins).enumerate() {
            let last = self.starts.entry(index).or_default();
            let is_past = |pause| last.ended.is_some_and(|it| it.elapsed() >= pause);
            if !done.missing.contains(&index) {
                if is_past(RECOVERY) {
                    last.count = 0;
                }
                last.fault = None;
            } else if args.dry_run {
                print::line(format!("would pin {}", name_of(pin)))?;
            } else if last.count == 0 || is_past(RETRIES.delay(last.count - 1)) {
                (last.count, last.ended) = (last.count.saturating_add(1), None);
                let wish = StartWishedPin {
                    owner: self.request.owner.clone(),
                    hash: hash.clone(),
                    job: job.clone(),
                };
                self.running.push(Box::pin(async move {
                    let _turn = turns.acquire().await;
                    (index, Box::pin(start(args, pin, wish)).await)
                }));
            }
        }
        Ok(done)
    }

    /// Takes the outcome of a start.
    fn note(&mut self, index: usize, outcome: Result<String, String>) -> Result<(), ExitError> {
        if let Ok(line) = &outcome {
            print::line(line)?;
        }
        let last = self.starts.entry(index).or_default();
        (last.ended, last.fault) = (Some(Instant::now()), outcome.err());
        Ok(())
    }

    /// Why pins could not be started.
    fn faults(&self) -> impl Iterator<Item = String> {
        self.starts.values().filter_map(|it| it.fault.clone())
    }
}

/// Waits until the kubelet replaces a link that the chart names, as it does when a mounted Secret changes.
async fn secret_changed() {
    let Some(links) = env::var_os("DFNODE_SECRET_LINKS") else {
        return pending().await;
    };
    let targets = || -> Vec<_> {
        env::split_paths(&links)
            .map(|link| fs::read_link(link).ok())
            .collect()
    };
    let first = targets();
    while targets() == first {
        sleep(SECRET_INTERVAL).await;
    }
}

/// Starts a pin, and returns the line for the user.
async fn start(
    args: &ApplyArgs,
    pin: &StartJobArgs,
    wish: StartWishedPin,
) -> Result<String, String> {
    let starting = async {
        let steer = DaemonClient::new(&args.data_dir, &args.key, false).await?;
        let wrap = |job| StartWishedPin {
            job,
            ..wish.clone()
        };
        jobs::submit::<StartWishedPin>(&steer, pin, &wish.job, wrap).await
    };
    let why = match timeout(START_TIMEOUT, Box::pin(starting)).await {
        Ok(Ok((job, _))) => return Ok(format!("started {}", progress::heading(&job))),
        Ok(Err(failure)) => format!("{:#}", failure.error),
        Err(_) => format!(
            "it has not begun within {}",
            humantime::format_duration(START_TIMEOUT)
        ),
    };
    let name = format!("{}: ", name_of(pin));
    Err(format!(
        "cannot pin {name}{}",
        why.trim_start_matches(&name)
    ))
}

/// The name of a pin, without a login or a query.
fn name_of(pin: &StartJobArgs) -> String {
    let target = pin.names.concat().parse::<Target>();
    target.map_or_default(|it| it.to_string())
}
