//! What the source has named, and what the commands have acknowledged. A *move* is an index of [`Ledger::named`].

use std::collections::BTreeSet;

use super::content::{Files, Part};
use super::story::{Call, Client, HOSTS, Job};

pub(super) struct Version {
    pub(super) files: Files,
    /// The digest or the commit.
    pub(super) id: Option<String>,
}

/// A pin or a preheat that has become ready.
pub(super) struct Kept {
    pub(super) id: u64,
    pub(super) job: Job,
    pub(super) at: usize,
    /// The host that was away then, until it returns.
    pub(super) unknown_to: Option<usize>,
    /// The hosts whose caches still have its files.
    pub(super) holders: BTreeSet<usize>,
}

/// A download while no host was away.
pub(super) struct Loaded {
    pub(super) call: Call,
    pub(super) at: usize,
    pub(super) output: String,
    /// Whether its host's cache still has its files.
    pub(super) is_cached: bool,
}

/// How a host's knowledge of a move may differ from that of others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sight {
    Loaded(Client, Part),
    /// This host has made a job, has missed one, or may have forgotten something.
    Own(usize),
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) named: Vec<Version>,
    /// The pins that have not ended, oldest first.
    pub(super) pins: Vec<Kept>,
    /// These two have only what came after the last job, removal or crash.
    pub(super) preheat: Option<Kept>,
    pub(super) loads: Vec<Loaded>,
    pub(super) sights: [BTreeSet<(usize, Sight)>; HOSTS],
    /// With such a job, `has` speaks only of its files.
    pub(super) had_filtered_job: bool,
    pub(super) away: Option<usize>,
    pub(super) is_away_stopped: bool,
}

impl Ledger {
    pub(super) const fn now(&self) -> usize {
        self.named.len() - 1
    }

    pub(super) fn is_running(&self, host: usize) -> bool {
        self.away != Some(host) || !self.is_away_stopped
    }

    pub(super) fn are_together(&self, one: usize, other: usize) -> bool {
        (self.away == Some(one)) == (self.away == Some(other))
    }

    pub(super) fn see(&mut self, host: usize, sight: Sight) {
        let now = self.now();
        self.sights[host].insert((now, sight));
    }

    /// Notes an event on `host` after which only pins promise anything.
    pub(super) fn unsettle(&mut self, host: usize) {
        self.see(host, Sight::Own(host));
        self.preheat = None;
        self.loads.clear();
    }

    /// Notes a download of a folder. A cache keeps only the newest version of a URL, unless a pin holds another.
    pub(super) fn replace_files(&mut self, call: Call) {
        let new = call.part.of(&self.named[self.now()].files);
        let is_replaced = |part: Part, at: usize| {
            let old = part.of(&self.named[at].files);
            old.iter()
                .any(|(path, it)| new.get(path).is_some_and(|new| new != it))
        };
        for load in &mut self.loads {
            if load.call.host == call.host && is_replaced(load.call.part, load.at) {
                load.is_cached = false;
            }
        }
        if let Some(preheat) = &mut self.preheat
            && is_replaced(preheat.job.part, preheat.at)
        {
            preheat.holders.remove(&call.host);
        }
    }

    /// The last move at which the source named these files.
    pub(super) fn last_move_of(&self, part: Part, files: &Files) -> Option<usize> {
        self.named
            .iter()
            .rposition(|it| part.of(&it.files) == *files)
    }

    /// The move of the latest pin that has the call's files within its host's reach.
    pub(super) fn pinned(&self, call: Call) -> Option<usize> {
        Some(self.pins.iter().rfind(|it| self.serves(it, call))?.at)
    }

    /// The latest move whose files the call is sure to find.
    pub(super) fn due(&self, call: Call) -> Option<usize> {
        let mut due = self.pinned(call);
        if let Some(preheat) = &self.preheat
            && self.serves(preheat, call)
        {
            due = due.max(Some(preheat.at));
        }
        for Loaded {
            call: earlier,
            at,
            is_cached,
            ..
        } in &self.loads
        {
            if *is_cached
                && earlier.host == call.host
                && earlier.client == call.client
                && earlier.part.covers(call.part)
            {
                due = due.max(Some(*at));
            }
        }
        due
    }

    fn serves(&self, kept: &Kept, call: Call) -> bool {
        kept.job.part.covers(call.part)
            && kept.unknown_to != Some(call.host)
            && kept
                .holders
                .iter()
                .any(|it| self.are_together(*it, call.host))
    }

    /// Whether two hosts have seen the same since the pin that serves them.
    pub(super) fn know_the_same(&self, call: Call, other: usize) -> bool {
        let pinned = self.pinned(call);
        let mut differences = self.sights[call.host].symmetric_difference(&self.sights[other]);
        self.are_together(call.host, other) && differences.all(|(at, _)| Some(*at) <= pinned)
    }
}
