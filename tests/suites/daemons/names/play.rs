//! Plays the steps of a story, and keeps the ledger.

use std::collections::BTreeSet;
use std::time::Duration;

use dfnode_tests::wait::wait_until;

use super::content::{Files, Part, STALL_BYTES};
use super::judge;
use super::ledger::{Kept, Ledger, Loaded, Sight, Version};
use super::story::{Call, HOSTS, Job, Kind, Step, Story};
use super::world::{Verdict, World, eventually};

/// Long enough for hosts to find each other again.
const PATIENCE: Duration = Duration::from_secs(100);

pub(super) struct Player<'a> {
    world: &'a World,
    ledger: Ledger,
    /// The pins that were ended or replaced.
    ended: BTreeSet<u64>,
    due: usize,
}

impl<'a> Player<'a> {
    /// Returns the number of answers that were due.
    pub(super) fn play(world: &'a World, story: &Story) -> Verdict<usize> {
        let mut player = Self {
            world,
            ledger: Ledger::default(),
            ended: BTreeSet::new(),
            due: 0,
        };
        for host in 0..HOSTS {
            world.start(host);
        }
        player.wait_for_members()?;
        for step in &story.steps {
            world.note_step(if let Step::Move(files) = step {
                format!("Move {} to {files:?}", player.ledger.named.len())
            } else {
                format!("{step:?}")
            });
            player.step(step)?;
        }
        Ok(player.due)
    }

    fn step(&mut self, step: &Step) -> Verdict {
        let world = self.world;
        let nodes = &world.cluster.nodes;
        match *step {
            Step::Move(ref files) => self.publish(files),
            Step::Load(call) => self.load(call)?,
            Step::Pin(job) => self.pin(job)?,
            Step::Preheat(job) => {
                self.ledger.preheat = Some(self.start("preheat --wait", job)?);
                self.wait_for_jobs()?;
            }
            Step::BrokenPin(job) => self.break_pin(job)?,
            Step::Unpin(host) => self.unpin(host)?,
            Step::Remove(host) => self.remove(host, "")?,
            Step::RemoveEverywhere(host) => self.remove(host, "--cluster")?,
            Step::Restart(host) => self.restart(host)?,
            Step::Crash(host) => {
                self.ledger.unsettle(host);
                nodes[host].kill();
                world.start(host);
                self.wait_for_members()?;
                self.wait_for_jobs()?;
            }
            Step::Replace(host) => self.replace(host)?,
            Step::Clock(host, seconds) => nodes[host].set_clock(seconds),
            Step::CutOff(host) if world.program.is_none() => {
                nodes[host].cut_off();
                self.leave(host, false)?;
            }
            Step::Stop(host) | Step::CutOff(host) => {
                nodes[host].stop();
                self.leave(host, true)?;
            }
            Step::Return => self.come_back()?,
            Step::Fail(status) => world.fail(status),
            Step::Judge(part) => {
                self.due += judge::outage(world, &self.ledger, part)?;
                world.recover();
            }
        }
        Ok(())
    }

    fn publish(&mut self, files: &Files) {
        let earlier = self.ledger.named.iter().find(|it| it.files == *files);
        let id = self
            .world
            .publish(files, earlier.and_then(|it| it.id.as_deref()));
        self.ledger.named.push(Version {
            files: files.clone(),
            id,
        });
    }

    fn load(&mut self, call: Call) -> Verdict {
        if !self.ledger.is_running(call.host) {
            return Ok(());
        }
        let output = self.world.output(call.host);
        judge::load(self.world, &self.ledger, call, &output)?;
        self.ledger
            .see(call.host, Sight::Loaded(call.client, call.part));
        if self.world.kind == Kind::Folder {
            self.ledger.replace_files(call);
        }
        // Without clocks, nothing orders what hosts have seen while they were apart.
        if self.ledger.away.is_none() {
            let at = self.ledger.now();
            self.ledger.loads.push(Loaded {
                call,
                at,
                output,
                is_cached: true,
            });
        }
        Ok(())
    }

    fn start(&mut self, command: &str, job: Job) -> Verdict<Kept> {
        self.ledger.unsettle(job.asker);
        self.ledger.had_filtered_job |= job.part != Part::All;
        let hosts = job
            .holder
            .map_or_else(|| "all".to_owned(), |it| format!("host-{it}"));
        let line = format!(
            "{command} {} {} --hosts {hosts}",
            self.world.name(),
            job.part.flags()
        );
        Ok(Kept {
            id: self.world.json(job.asker, &line)?["id"].as_u64().unwrap(),
            job,
            at: self.ledger.now(),
            unknown_to: self.ledger.away,
            holders: job
                .holder
                .map_or_else(|| (0..HOSTS).collect(), |it| [it].into()),
        })
    }

    fn pin(&mut self, job: Job) -> Verdict {
        let pin = self.start("pin --wait", job)?;
        let is_replaced = |it: &mut Kept| it.job.part == job.part && it.job.holder == job.holder;
        let replaced = self.ledger.pins.extract_if(.., is_replaced);
        self.ended.extend(replaced.map(|it| it.id));
        self.ledger.pins.push(pin);
        self.wait_for_jobs()
    }

    fn break_pin(&mut self, job: Job) -> Verdict {
        let source = &self.world.cluster.source;
        source.registry.stall_after(STALL_BYTES);
        source.hub.stall_after(STALL_BYTES);
        source.store.stall_after(STALL_BYTES);
        self.start("pin", job)?;
        wait_until("the request for the weights", || {
            source.registry.has_stalled() || source.hub.has_stalled() || source.store.has_stalled()
        });
        let asker = &self.world.cluster.nodes[job.asker];
        asker.stop();
        // Without its saved request the job cannot go on, like one that needs a login.
        drop(std::fs::remove_dir_all(asker.data().join("reading")));
        self.world.start(job.asker);
        self.wait_for_members()?;
        self.world.recover();
        Ok(())
    }

    fn unpin(&mut self, host: usize) -> Verdict {
        if self.ledger.pins.is_empty() {
            return Ok(());
        }
        let id = self.ledger.pins.remove(0).id;
        self.world.json(host, &format!("unpin {id}"))?;
        self.ended.insert(id);
        self.wait_for_jobs()
    }

    /// The command fails if the host has nothing to remove.
    fn remove(&mut self, host: usize, flags: &str) -> Verdict {
        self.ledger.unsettle(host);
        self.world
            .run(host, &format!("rm {} {flags}", self.world.name()))?;
        Ok(())
    }

    fn restart(&self, host: usize) -> Verdict {
        self.world.cluster.nodes[host].stop();
        self.world.start(host);
        self.wait_for_members()
    }

    /// A host that alone holds a job only restarts.
    fn replace(&mut self, host: usize) -> Verdict {
        let ledger = &mut self.ledger;
        let mut jobs = ledger.pins.iter().chain(&ledger.preheat);
        if jobs.any(|it| it.job.holder == Some(host)) {
            return self.restart(host);
        }
        ledger.see(host, Sight::Own(host));
        ledger.loads.retain(|it| it.call.host != host);
        // A preheat on all hosts is no longer ready, because it does not follow new ones.
        ledger.preheat.take_if(|it| it.job.holder.is_none());
        let node = &self.world.cluster.nodes[host];
        node.stop();
        std::fs::remove_dir_all(node.data()).unwrap();
        self.world.start(host);
        self.wait_for_members()?;
        self.wait_for_jobs()
    }

    fn leave(&mut self, host: usize, is_stopped: bool) -> Verdict {
        self.ledger.away = Some(host);
        self.ledger.is_away_stopped = is_stopped;
        self.wait_for_members()
    }

    fn come_back(&mut self) -> Verdict {
        let ledger = &mut self.ledger;
        let host = ledger.away.take().unwrap();
        if ledger.is_away_stopped {
            self.world.start(host);
        } else {
            self.world.cluster.nodes[host].reconnect();
        }
        ledger.see(host, Sight::Own(host));
        for kept in ledger.pins.iter_mut().chain(&mut ledger.preheat) {
            kept.unknown_to = None;
        }
        self.wait_for_members()?;
        self.wait_for_jobs()
    }

    /// Waits until each host counts as alive exactly those that it can reach.
    fn wait_for_members(&self) -> Verdict {
        for host in (0..HOSTS).filter(|it| self.ledger.is_running(*it)) {
            let reachable = (0..HOSTS)
                .filter(|it| self.ledger.are_together(host, *it))
                .count();
            eventually(PATIENCE, || {
                let hosts = self.world.json(host, "hosts")?;
                let alive = hosts
                    .as_array()
                    .unwrap()
                    .iter()
                    .filter(|it| it["state"] == "alive");
                Ok((alive.count() != reachable).then(|| format!("apart: host-{host} has {hosts}")))
            })?;
        }
        Ok(())
    }

    /// Waits until the hosts that are not away know which jobs there are.
    fn wait_for_jobs(&self) -> Verdict {
        let Ledger {
            pins,
            preheat,
            away,
            ..
        } = &self.ledger;
        for host in (0..HOSTS).filter(|it| Some(*it) != *away) {
            eventually(PATIENCE, || {
                let jobs = self.world.json(host, "jobs")?;
                let find = |id: u64| jobs.as_array().unwrap().iter().find(|it| it["id"] == id);
                let newest = preheat.as_ref().or_else(|| pins.last());
                let is_known = |kept: &Kept| {
                    let is_out_of_reach = away.is_some() && kept.unknown_to.is_none();
                    find(kept.id).is_some_and(|it| it["state"] == "ready" || is_out_of_reach)
                };
                if !newest.is_none_or(is_known) || self.ended.iter().any(|id| find(*id).is_some()) {
                    return Ok(Some(format!("other jobs: host-{host} lists {jobs}")));
                }
                match pins.iter().find(|it| find(it.id).is_none()) {
                    Some(pin) => Err(format!(
                        "a pin is gone: host-{host} does not list {:?}",
                        pin.job
                    )),
                    None => Ok(None),
                }
            })?;
        }
        Ok(())
    }
}
