//! Plays one story with real commands and requests, and has the ledger judge each call.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, thread};

use dfnode_tests::wait::wait_until;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::ledger::{Case, Ledger, Pinned, Tally};
use super::story::{Call, KEPT, Pin, Round, Step, Story, Way};
use super::world::World;
use crate::fixture::HubAnswer;
use crate::outages::kept::{run, with_token};

/// How long a note may take to reach a host.
const NOTE_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What a call has brought.
#[derive(Default)]
struct Received {
    /// A listing brings no content.
    files: BTreeMap<&'static str, Option<Vec<u8>>>,
    errors: Vec<String>,
}

pub(super) struct Player<'a> {
    world: &'a World,
    seed: u64,
    story: Story,
    commit: String,
    ledger: Ledger,
    has_ended: bool,
    tally: Mutex<Tally>,
    log: Mutex<Vec<(Instant, String)>>,
    violations: Mutex<Vec<String>>,
}

impl<'a> Player<'a> {
    pub(super) fn new(world: &'a World, seed: u64) -> Self {
        let (cluster, story) = (&world.cluster, Story::new(seed));
        let files: Vec<_> = story.files.iter().map(|it| (*it.0, &it.1[..])).collect();
        let commit = cluster.source.hub.commit(&story.repository, &files);
        Self {
            world,
            seed,
            story,
            commit,
            ledger: Ledger::default(),
            has_ended: false,
            tally: Mutex::default(),
            log: Mutex::default(),
            violations: Mutex::default(),
        }
    }

    pub(super) fn repository(&self) -> &str {
        &self.story.repository
    }

    /// Plays a round's steps while the hub answers. A history ends with the round of its first violation.
    pub(super) fn use_hub(&mut self) {
        self.ledger.outage = None;
        if !self.violations.get_mut().is_empty() {
            self.has_ended = true;
            return;
        }
        for step in self.story.steps() {
            self.note(format!("{step:?}"));
            match step {
                Step::Permit(permissions) => {
                    self.ledger.permissions = permissions.clone();
                    self.ledger.begin_step(None);
                    self.world
                        .cluster
                        .source
                        .hub
                        .set_permissions(&self.story.repository, permissions);
                }
                Step::Call(call) => {
                    self.ledger.begin_step(Some(call.token));
                    self.check(&call);
                }
                Step::Pin(pin) => self.pin(pin),
                Step::Unpin => self.unpin(),
            }
        }
    }

    /// Makes an outage's calls. A `get` that fails takes seconds, so each runs beside the others.
    pub(super) fn probe(&mut self, round: Round) {
        if self.has_ended {
            return;
        }
        self.note(format!("{round:?}"));
        (self.ledger.outage, self.ledger.leaps) = (Some(round.outage), round.leaps);
        for (restarted, restarts) in self.ledger.restarted.iter_mut().zip(round.restarts) {
            if restarts {
                *restarted = Some(Instant::now());
            }
        }
        let (calls, player) = (self.story.probes(), &*self);
        thread::scope(|scope| {
            for call in calls.iter().filter(|it| it.way.is_get()) {
                scope.spawn(move || player.check(call));
            }
            for call in calls.iter().filter(|it| !it.way.is_get()) {
                if player.violations.lock().is_empty() {
                    player.check(call);
                }
            }
        });
    }

    pub(super) fn outcome(self) -> Result<Tally, String> {
        let answers = self.answers();
        let (mut report, mut log) = (self.violations.into_inner(), self.log.into_inner());
        if report.is_empty() {
            return Ok(self.tally.into_inner());
        }
        for answer in answers {
            let HubAnswer { host, token, .. } = &answer;
            let verb = if answer.is_grant { "gives" } else { "refuses" };
            let file = answer.file.as_deref().unwrap_or("a listing");
            log.push((
                answer.at,
                format!("    the hub {verb} {file} to {token:?} on host {host}"),
            ));
        }
        log.sort();
        log.dedup_by(|next, last| next.1 == last.1);
        let lengths: BTreeMap<_, _> = self
            .story
            .files
            .iter()
            .map(|it| (it.0, it.1.len()))
            .collect();
        report.push(format!("  {} has {lengths:?}", self.story.repository));
        report.extend(
            log.iter()
                .map(|(at, line)| format!("{:7.2} {line}", (*at - log[0].0).as_secs_f64())),
        );
        Err(report.join("\n"))
    }

    fn note(&self, line: String) {
        self.log.lock().push((Instant::now(), line));
    }

    fn report(&self, violation: &str, errors: &str) {
        self.note(format!("VIOLATION {violation}: {errors:?}"));
        let (seed, kind, outage) = (self.seed, self.story.kind, self.ledger.outage);
        self.violations.lock().push(format!(
            "DFNODE_ACCESS_SEED={seed}, {kind:?}, outage {outage:?}: {violation}"
        ));
    }

    fn answers(&self) -> Vec<HubAnswer> {
        self.world
            .cluster
            .source
            .hub
            .answers(&self.story.repository)
    }

    fn url(&self) -> String {
        format!("hf://{}", self.story.repository)
    }

    fn pin(&mut self, pin: Pin) {
        let step = self.ledger.steps.len();
        self.ledger.begin_step(Some(pin.token));
        let (url, keep) = (self.url(), format!("--keep-access={}s", KEPT.as_secs()));
        let mut args = vec!["pin", &url, "--hosts=all", "--wait"];
        args.extend(pin.keeps_access.then_some(keep.as_str()));
        if pin.files.len() < self.story.files.len() {
            args.extend(pin.files.iter().flat_map(|it| ["--include", *it]));
        }
        let done = run(&self.world.cluster.nodes[pin.host], pin.token, &args);
        if done.code != Some(0) {
            self.report("a reader's pin has failed", &(done.stdout + &done.stderr));
        }
        self.ledger.pinned = Some(Pinned { pin, step });
    }

    fn unpin(&mut self) {
        let (url, host) = (self.url(), self.ledger.pinned.take().unwrap().pin.host);
        let done = self.world.cluster.nodes[host].run(&["unpin", &url]);
        if done.code != Some(0) {
            return self.report("unpin has failed", &done.stderr);
        }
        for node in &self.world.cluster.nodes {
            wait_until("the pin's end", || !node.ok(&["jobs"]).contains(&url));
        }
        self.ledger.unpinned = Some(Instant::now());
    }

    /// Makes a call, and repeats it while only a late note could explain its result.
    fn check(&self, call: &Call) {
        let first = Instant::now();
        loop {
            let began = Instant::now();
            let received = match call.way {
                Way::GetFile | Way::GetFiltered | Way::GetWhole => self.get(call),
                Way::Proxy | Way::ProxyAfterHead => self.fetch(call),
                Way::Listing => self.list(call),
            };
            let answers = self.answers();
            let case = Case {
                ledger: &self.ledger,
                answers: &answers,
                call,
                began,
            };
            let mut broken = BTreeMap::new();
            for file in &call.files {
                let given = received.files.get(file);
                if matches!(given, Some(Some(bytes)) if *bytes != self.story.files[file]) {
                    self.report(&format!("wrong bytes of {file} in {call:?}"), "");
                }
                let Some(duty) = case.duty(file, given.is_some()) else {
                    continue;
                };
                if duty.is_to_give() != given.is_some() {
                    broken.insert(file, duty);
                }
                *self.tally.lock().entry(duty).or_default() += 1;
            }
            if broken.is_empty() {
                return;
            }
            if began - first > NOTE_TIMEOUT || !broken.values().all(|it| it.needs_note()) {
                return self.report(
                    &format!("{call:?} breaks {broken:?}"),
                    &received.errors.join(", "),
                );
            }
            thread::sleep(RETRY_PAUSE + first.elapsed() / 2);
        }
    }

    fn revision(&self, call: &Call) -> &str {
        if call.names_commit {
            &self.commit
        } else {
            "main"
        }
    }

    fn get(&self, call: &Call) -> Received {
        let node = &self.world.cluster.nodes[call.host];
        let folder = tempfile::tempdir_in(node.path("")).unwrap();
        let (mut url, mut output) = (self.url(), folder.path().to_owned());
        if call.names_commit {
            url = format!("{url}@{}", self.commit);
        }
        if call.way == Way::GetFile {
            url = format!("{url}/{}", call.files[0]);
            output.push(call.files[0]);
            fs::create_dir_all(output.parent().unwrap()).unwrap();
        }
        let mut args = vec!["get", &url, "-o", output.to_str().unwrap()];
        args.extend(call.is_fresh.then_some("--max-age=0"));
        if call.way == Way::GetFiltered {
            args.extend(call.files.iter().flat_map(|it| ["--include", *it]));
        }
        let errors = vec![run(node, call.token, &args).stderr];
        let read =
            |file: &&'static str| Some((*file, Some(fs::read(folder.path().join(file)).ok()?)));
        Received {
            files: call.files.iter().filter_map(read).collect(),
            errors,
        }
    }

    fn fetch(&self, call: &Call) -> Received {
        let (node, mut received) = (&self.world.cluster.nodes[call.host], Received::default());
        for &file in &call.files {
            let path = format!(
                "/hf/{}/resolve/{}/{file}",
                self.story.repository,
                self.revision(call)
            );
            if call.way == Way::ProxyAfterHead {
                with_token(call.token, |login| node.ask_proxy("HEAD", &path, login));
            }
            match with_token(call.token, |login| node.fetch(&path, login)) {
                Ok(bytes) => {
                    received.files.insert(file, Some(bytes));
                }
                Err(status) => received.errors.push(format!("{status} for {file}")),
            }
        }
        received
    }

    fn list(&self, call: &Call) -> Received {
        let (node, mut received) = (&self.world.cluster.nodes[call.host], Received::default());
        let name = &self.story.repository;
        let kind = if name.starts_with("datasets/") {
            ""
        } else {
            "models/"
        };
        for page in ["revision", "tree"] {
            let path = format!("/hf/api/{kind}{name}/{page}/{}", self.revision(call));
            let (_, text) = with_token(call.token, |login| node.through_proxy(&path, login));
            let named = call.files.iter().filter(|it| text.contains(**it));
            received.files.extend(named.map(|it| (*it, None)));
        }
        received
    }
}
