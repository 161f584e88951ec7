//! Plays seeded histories of one name, and judges each answer by what happened, without a look at the numbers.
//!
//! `DFNODE_FULL=1` plays 100,000 of them.

use std::collections::{BTreeMap, BTreeSet};

use super::{Availability, JOB_STEP, VersionChooser, VersionClaim, lacking_of_usual, remembered};

const HOSTS: usize = 3;
const STEPS: usize = 50;
/// Sets of files are bits.
const ALL: usize = 0b111;

struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % limit
    }

    fn files(&mut self) -> usize {
        ALL.min(1 + self.below(2 * ALL))
    }
}

#[derive(Clone)]
struct Pin {
    claim: VersionClaim,
    step: usize,
}

#[derive(Default)]
struct Host {
    seen: Vec<VersionClaim>,
    /// The pins that it knows, by their files.
    pins: BTreeMap<usize, Pin>,
    cache: BTreeMap<String, usize>,
    is_cut_off: bool,
    /// What it has seen last, unless it has learned of a pin since.
    last: Option<String>,
}

#[derive(Default)]
struct World {
    hosts: [Host; HOSTS],
    pins: BTreeMap<usize, Pin>,
    /// The claim of the last job, which outlasts it.
    last_job: Option<VersionClaim>,
    /// The source's version at each step.
    source: Vec<String>,
}

impl World {
    fn reachable(&self, from: usize) -> Vec<&Host> {
        if self.hosts[from].is_cut_off {
            return vec![&self.hosts[from]];
        }
        self.hosts.iter().filter(|it| !it.is_cut_off).collect()
    }

    fn claims(&self, host: usize) -> Vec<VersionClaim> {
        let pins = self.hosts[host].pins.values().map(|it| it.claim.clone());
        pins.chain(self.hosts[host].seen.clone()).collect()
    }

    fn available(&self, from: usize, version: &str) -> usize {
        let mut files = 0;
        for host in self.reachable(from) {
            files |= host.cache.get(version).unwrap_or(&0);
        }
        for (pinned, pin) in &self.hosts[from].pins {
            if pin.claim.version == version {
                files |= pinned;
            }
        }
        files
    }

    fn answer(&self, host: usize, claims: &[VersionClaim], wanted: usize) -> Option<String> {
        let mut choice = VersionChooser::among(claims);
        while let Some(claim) = choice.open() {
            let lacking = wanted & !self.available(host, &claim.version);
            choice.tell(Some(lacking.count_ones() as usize));
        }
        Some(choice.meaning(String::new())?.version)
    }

    fn ask_source(&self, host: usize) -> VersionClaim {
        let mut known = self.claims(host);
        for other in self.reachable(host) {
            known.extend(other.seen.first().cloned());
        }
        if !self.hosts[host].is_cut_off {
            known.extend(self.last_job.clone());
        }
        VersionClaim::after(&known, self.source.last().unwrap())
    }

    fn load(&mut self, host: usize, files: usize) {
        let claim = self.ask_source(host);
        let mut claims = self.claims(host);
        let meant = self.answer(host, &claims, ALL);
        claims.push(claim.clone());
        let host = &mut self.hosts[host];
        host.seen = remembered(&claims, meant.as_deref());
        for claim in &mut host.seen {
            claim.is_pinned = false;
        }
        *host.cache.entry(claim.version.clone()).or_default() |= files;
        host.last = Some(claim.version);
    }

    fn step(&mut self, dice: &mut Dice, job_step: u64) {
        let step = self.source.len();
        self.source.push(match dice.below(6) {
            0 if step > 0 => self.source[dice.below(step)].clone(),
            1..4 if step > 0 => self.source[step - 1].clone(),
            _ => format!("{}-{step}", dice.below(10)),
        });
        let host = dice.below(HOSTS);
        match dice.below(12) {
            0 => self.hosts[host].is_cut_off ^= true,
            1 => drop(self.hosts[host].cache.pop_first()),
            2 => drop(self.pins.pop_first()),
            3 if !self.hosts[host].is_cut_off => {
                let mut claim = self.ask_source(host);
                claim.number += job_step;
                claim.is_pinned = true;
                self.last_job = Some(claim.clone());
                self.pins.insert(dice.files(), Pin { claim, step });
            }
            4..8 => self.load(host, 0),
            _ => self.load(host, dice.files()),
        }
        let newest = |pins: &BTreeMap<usize, Pin>| pins.values().map(|it| it.step).max();
        for host in self.hosts.iter_mut().filter(|it| !it.is_cut_off) {
            if self
                .pins
                .values()
                .any(|it| Some(it.step) > newest(&host.pins))
            {
                host.last = None;
            }
            host.pins.clone_from(&self.pins);
        }
    }

    /// Checks what `host` would answer if the source failed.
    fn judge(&self, host: usize, wanted: usize) -> Result<(), &'static str> {
        let mut claims = self.claims(host);
        let Some(got) = self.answer(host, &claims, wanted) else {
            return claims.is_empty().then_some(()).ok_or("no answer");
        };
        let is_whole = |version: &str| wanted & !self.available(host, version) == 0;
        let Host { pins, last, .. } = &self.hosts[host];
        let named_at = self
            .source
            .iter()
            .rposition(|it| *it == got)
            .ok_or("never named")?;
        if !pins.is_empty() && pins.values().all(|pin| named_at < pin.step) {
            return Err("older than the pin");
        }
        for pin in pins.values().filter(|it| is_whole(&it.claim.version)) {
            if named_at < pin.step {
                return Err("older than the pin");
            } else if !is_whole(&got) {
                return Err("not whole, although a pin is");
            }
        }
        if pins.is_empty() && !is_whole(&got) && claims.iter().any(|it| is_whole(&it.version)) {
            return Err("not whole, although a known version is");
        }
        if last
            .as_ref()
            .is_some_and(|last| is_whole(last) && *last != got)
        {
            return Err("not the version that was seen last");
        }
        claims.reverse();
        if self.answer(host, &claims, wanted) != Some(got) {
            return Err("another host that knows the same would differ");
        }
        Ok(())
    }
}

fn play(seed: u64, job_step: u64) -> Result<(), &'static str> {
    let mut dice = Dice(seed);
    let mut world = World::default();
    for _ in 0..STEPS {
        world.step(&mut dice, job_step);
        world.judge(dice.below(HOSTS), dice.files())?;
    }
    Ok(())
}

#[test]
fn every_history_keeps_the_promise() {
    let count = if dfnode_testkit::sizes::full() {
        100_000
    } else {
        1000
    };
    for seed in 0..count {
        assert_eq!(play(seed, JOB_STEP), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_judge_finds_an_overtaken_pin() {
    assert!((0..1000).any(|seed| play(seed, 1) == Err("older than the pin")));
}

#[test]
fn many_looks_push_out_no_whole_version() {
    let mut world = World::default();
    for step in 0..STEPS {
        world.source.push(step.to_string());
        world.load(0, if step == 1 { ALL } else { 0 });
    }
    assert_eq!(world.answer(0, &world.claims(0), ALL).unwrap(), "1");
}

#[test]
fn a_blocked_version_counts_only_if_all_are_blocked() {
    let claims = [("a", 1), ("b", 2), ("c", 3)].map(|(version, number)| VersionClaim {
        version: version.to_owned(),
        number,
        is_pinned: version == "b",
    });
    // Even a blocked pin rules out what came before it.
    for (blocked, meant) in [("b", "c"), ("c", "b"), ("bc", "c")] {
        let mut choice =
            VersionChooser::among(&claims).without(|version| blocked.contains(version));
        while choice.open().is_some() {
            choice.tell(Some(0));
        }
        let meaning = choice.meaning(String::new()).unwrap();
        assert_eq!(meaning.version, meant, "{blocked}");
        assert_eq!(meaning.may_be_outdated, meant == "b");
        assert_eq!(meaning.to_string().ends_with("c is blocked"), meant == "b");
    }
}

#[test]
fn a_client_wants_what_was_enough_before() {
    let paths = |text: &str| text.chars().map(String::from).collect::<BTreeSet<_>>();
    // Each version has its available, lacking and pinned files. Capitals are weights.
    for (later, earlier, expected) in [
        (("Wa", "b", ""), ("b", "Wa", "b"), 1),
        (("abc", "WX", ""), ("aW", "bcX", ""), 1),
        (("aW", "XY", ""), ("aW", "X", ""), 0),
        (("aW", "b", ""), ("aW", "", ""), 1),
        (("a", "XYZ", ""), ("aW", "X", ""), 2),
        (("a", "W", ""), ("a", "W", "aW"), 1),
    ] {
        let stocks = [later, earlier].map(|(available, lacking, pinned)| Availability {
            available: paths(available),
            lacking: paths(lacking),
            bytes: available
                .chars()
                .map(|it| if it.is_uppercase() { 100 } else { 1 })
                .sum(),
            pinned: paths(pinned),
        });
        assert_eq!(lacking_of_usual(&stocks), [expected, 0], "{later:?}");
    }
}
