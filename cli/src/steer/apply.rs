//! `dfnode apply`: has the node compare a file with the record, and starts the pins that are missing.

mod file;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use anyhow::anyhow;
use dfnode_base::backoff::Backoff;
use dfnode_cluster::commands::host::ListHosts;
use dfnode_cluster::commands::wishes::{Applied, Apply, StartWishedPin};
use dfnode_content::Target;
use futures::{StreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout};

use super::{jobs, located, progress};
use crate::args::{ApplyArgs, JobArgs};
use crate::client::{self, Steer};
use crate::exit::{Exit, Failure};
use crate::{print, signals};

/// The pauses of `--watch`, which begin anew after each change.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// The pause while the node does not answer, as during its upgrade.
const NODE_PAUSE: Duration = Duration::from_secs(2);
/// The pauses between two starts of one pin. Sources limit failed logins, and each start leaves an entry.
const RETRIES: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(15));
/// How many pins are started at once, and how long each source may take to list its files.
const MAX_STARTING: usize = 8;
const START_TIMEOUT: Duration = Duration::from_mins(10);
/// A node that is alone may still be joining for this long, and lack the cluster's record.
const JOIN_TIME: Duration = Duration::from_secs(20);

struct Applier<'a> {
    args: &'a ApplyArgs,
    request: Apply,
    pins: Vec<JobArgs>,
    /// The last start of each pin, by its position.
    starts: BTreeMap<usize, Start>,
}

struct Start {
    earlier: u32,
    ended: Instant,
    fault: Option<String>,
}

pub(super) async fn command(args: &ApplyArgs) -> Result<Exit, Failure> {
    let (mut request, pins) = file::read(&args.file).map_err(|it| Failure::new(Exit::Usage, it))?;
    if args.check {
        return print::line("the pins, blocks and settings are valid");
    }
    (request.is_dry_run, request.failing_pins) = (args.dry_run, args.watch.then_some(0));
    for (rule, _) in &mut request.blocks {
        *rule = Box::pin(located(rule.clone())).await;
    }
    let mut applier = Applier {
        args,
        request,
        pins,
        starts: BTreeMap::new(),
    };
    if args.watch {
        tokio::select! {
            () = signals::shutdown_requested() => return Ok(Exit::Ok),
            failed = Box::pin(applier.watch()) => match failed? {},
        }
    }
    let steer = Steer::new(&args.data_dir, &args.key, false).await?;
    let done = Box::pin(applier.apply(&steer)).await?;
    print::warnings(&done.warnings);
    if !done.faults.is_empty() {
        Err(anyhow!(done.faults.join("\n")).into())
    } else if done.changes.is_empty() {
        print::line("nothing has to change")
    } else if args.dry_run {
        Ok(Exit::Other)
    } else {
        Ok(Exit::Ok)
    }
}

impl Applier<'_> {
    /// Applies the file again and again, and prints each complaint once while it lasts.
    async fn watch(&mut self) -> Result<Infallible, Failure> {
        let (mut told, mut quiet_rounds) = (None::<BTreeSet<String>>, 0_u32);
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
            let faults = done.faults.iter().map(|it| format!("{it}; trying again"));
            let complaints: BTreeSet<_> = faults.chain(done.warnings).collect();
            quiet_rounds = quiet_rounds.saturating_add(1);
            if told.as_ref() != Some(&complaints) || !done.changes.is_empty() {
                print::warnings(complaints.difference(&told.unwrap_or_default()));
                if complaints.is_empty() {
                    print::line("all pins, blocks and settings are applied")?;
                }
                (quiet_rounds, pause) = (0, PAUSES.delay(0));
            }
            told = Some(complaints);
            sleep(pause).await;
        }
    }

    /// Finds the node, once that has had the time to join its cluster.
    async fn connect(&self) -> Result<Steer, Failure> {
        let found = client::node(&self.args.data_dir).await;
        let (_, mut client) = found.map_err(|_| anyhow!("this host's node does not answer"))?;
        let steer = Steer::new(&self.args.data_dir, &self.args.key, false).await?;
        if client.status().await?.uptime < JOIN_TIME {
            let hosts = steer.call(ListHosts {}).await?;
            if hosts.iter().filter(|host| host.state == "alive").count() < 2 {
                return Err(anyhow!(
                    "this host's node has just started, and knows no other host yet"
                )
                .into());
            }
        }
        Ok(steer)
    }

    /// Applies the file once, and prints the changes.
    async fn apply(&mut self, steer: &Steer) -> Result<Applied, Failure> {
        steer.check_trust()?;
        let mut done = steer.call(self.request.clone()).await?;
        done.missing.retain(|index| *index < self.pins.len());
        if self.args.dry_run {
            let names = done.missing.drain(..).map(|index| self.name(index));
            done.changes
                .extend(names.map(|name| format!("would pin {name}")));
        }
        for line in &done.changes {
            print::line(line)?;
        }
        let is_due = |it: &Start| it.ended.elapsed() >= RETRIES.delay(it.earlier);
        let due = done
            .missing
            .iter()
            .filter(|it| self.starts.get(*it).is_none_or(is_due));
        let starts = stream::iter(due).map(|index| Box::pin(self.start(steer, *index)));
        let outcomes: Vec<_> = starts.buffer_unordered(MAX_STARTING).collect().await;
        for (index, outcome) in outcomes {
            if let Ok(line) = &outcome {
                print::line(line)?;
                done.changes.push(line.clone());
            }
            let start = Start {
                earlier: self
                    .starts
                    .get(&index)
                    .map_or(0, |it| it.earlier.saturating_add(1)),
                ended: Instant::now(),
                fault: outcome.err(),
            };
            self.starts.insert(index, start);
        }
        let faults = done
            .missing
            .iter()
            .filter_map(|it| self.starts.get(it)?.fault.clone());
        let faults: Vec<_> = faults.collect();
        self.request.failing_pins = self.args.watch.then_some(faults.len() as u64);
        done.faults.extend(faults);
        Ok(done)
    }

    /// Starts a pin. Returns its position, and the line for the user.
    async fn start(&self, steer: &Steer, index: usize) -> (usize, Result<String, String>) {
        let (hash, pin) = &self.request.pins[index];
        let wrap = |job| StartWishedPin {
            owner: self.request.owner.clone(),
            hash: hash.clone(),
            job,
        };
        let starting =
            jobs::submit::<StartWishedPin>(steer, &self.pins[index], Some(pin.export), wrap);
        let why = match timeout(START_TIMEOUT, starting).await {
            Ok(Ok((job, _))) => return (index, Ok(format!("started {}", progress::heading(&job)))),
            Ok(Err(failure)) => format!("{:#}", failure.error),
            Err(_) => format!(
                "it has not begun within {}",
                humantime::format_duration(START_TIMEOUT)
            ),
        };
        let name = format!("{}: ", self.name(index));
        (
            index,
            Err(format!(
                "cannot pin {name}{}",
                why.trim_start_matches(&name)
            )),
        )
    }

    /// The name of a pin, without a login or a query.
    fn name(&self, index: usize) -> String {
        let target = self.pins[index].names.concat().parse::<Target>();
        target.map(|it| it.to_string()).unwrap_or_default()
    }
}
