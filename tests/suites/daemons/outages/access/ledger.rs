//! Judges calls by the hub's answers, and knows nothing of what the daemons remember.
//!
//! A caller may get a file on one of these grounds:
//!
//! - The hub has given it to that credential within an authorization's lifetime, and has not refused it to this host
//!   since. With `--max-age 0`, it must have done so during the call.
//! - The hub's latest anonymous answer gave it, and either the hub is down or an anonymous `get` has listed the file.
//! - The hub is down, a pin keeps access to the file, and the token was given it after its last refusal of any file.
//!
//! A caller must get a file if the hub is up and allows it. It must also get a pinned file during an outage, on the
//! second or third ground, with two exceptions. A file that was private when it was pinned need not become public. A
//! file that was public then need not earn a token the pin's listing.
//!
//! A grant under `gated: false` may count for all files, and the refusal of a listing does. Answers for different files
//! within one step have no order, because their requests run side by side. Hosts have no common clock, so a refusal may
//! also win over a grant that follows while its note is in transit. That never excuses giving a file.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::story::{Call, HOSTS, KEPT, LEAP, Outage, Pin, Way};
use crate::fixture::{HubAnswer, Permissions};

const AUTHORIZATION: Duration = Duration::from_mins(1);
const AUTHORIZATION_IN_OUTAGE: Duration = Duration::from_mins(10);
/// How much later than it was a refusal may seem to the other host.
const TRANSIT: Duration = Duration::from_secs(3);
/// The number of variants of [`Duty`].
pub(super) const DUTIES: usize = 5;

/// How many files each duty has concerned.
pub(super) type Tally = BTreeMap<Duty, usize>;

/// What the rule demands for one file of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Duty {
    Withhold,
    /// The caller was not told of the refusal on this host, so a note may still be on its way.
    WithholdOnceNoted,
    GiveToReader,
    GivePublicPin,
    GiveKeptPin,
}

impl Duty {
    pub(super) const fn is_to_give(self) -> bool {
        !matches!(self, Self::Withhold | Self::WithholdOnceNoted)
    }

    pub(super) const fn needs_note(self) -> bool {
        !matches!(self, Self::Withhold | Self::GiveToReader)
    }
}

/// The beginning of a step.
pub(super) struct Mark {
    pub(super) at: Instant,
    pub(super) token: Option<&'static str>,
    pub(super) leaps: u32,
    pub(super) permissions: Permissions,
}

pub(super) struct Pinned {
    pub(super) pin: Pin,
    pub(super) step: usize,
}

/// What has happened to a repository, apart from the hub's answers.
#[derive(Default)]
pub(super) struct Ledger {
    pub(super) steps: Vec<Mark>,
    pub(super) permissions: Permissions,
    pub(super) pinned: Option<Pinned>,
    pub(super) unpinned: Option<Instant>,
    pub(super) restarted: [Option<Instant>; HOSTS],
    pub(super) leaps: u32,
    pub(super) outage: Option<Outage>,
}

impl Ledger {
    pub(super) fn begin_step(&mut self, token: Option<&'static str>) {
        self.steps.push(Mark {
            at: Instant::now(),
            token,
            leaps: self.leaps,
            permissions: self.permissions.clone(),
        });
    }

    fn step_of(&self, answer: &HubAnswer) -> usize {
        self.steps.partition_point(|it| it.at <= answer.at) - 1
    }

    /// The last step over whose grants a refusal may win once it has travelled.
    fn reach_of(&self, refusal: &HubAnswer) -> usize {
        self.steps
            .partition_point(|it| it.at <= refusal.at + TRANSIT)
            - 1
    }

    fn is_within_kept_time(&self, step: usize) -> bool {
        LEAP * (self.leaps - self.steps[step].leaps) < KEPT
    }
}

/// A call that has ended.
pub(super) struct Case<'a> {
    pub(super) ledger: &'a Ledger,
    pub(super) answers: &'a [HubAnswer],
    pub(super) call: &'a Call,
    pub(super) began: Instant,
}

/// The refusals that count against a grant.
#[derive(Clone, Copy)]
enum Heard {
    /// Those that were passed on to a caller on this host.
    ByCaller,
    ByHost,
    Anywhere,
}

impl Case<'_> {
    /// Returns `None` if the caller may get the file, but need not. A daemon that has failed to ask the hub can have
    /// both a duty to give and one to withhold, and then the broken one is returned.
    pub(super) fn duty(&self, file: &str, was_given: bool) -> Option<Duty> {
        if self.call.way == Way::Listing {
            return (!self.may_list()).then_some(Duty::WithholdOnceNoted);
        }
        let (prohibition, promise) = (self.prohibition(file), self.promise(file));
        if was_given {
            prohibition.or(promise)
        } else {
            promise.or(prohibition)
        }
    }

    fn promise(&self, file: &str) -> Option<Duty> {
        let (ledger, token) = (self.ledger, self.call.token);

        if ledger.outage.is_none() {
            return ledger
                .permissions
                .allow(token, Some(file))
                .then_some(Duty::GiveToReader);
        }
        let pinned = ledger
            .pinned
            .as_ref()
            .filter(|it| it.pin.files.contains(&file))?;
        let last_grant = |token: &str| {
            let grants = self.grants(token, file).filter(|it| is_for(it, file));
            // A pin must find out about each of its files, whichever requests it makes.
            let is_by_pin = ["", pinned.pin.token].contains(&token)
                && ledger.steps[pinned.step]
                    .permissions
                    .allow(token, Some(file));
            grants
                .map(|it| ledger.step_of(it))
                .chain(is_by_pin.then_some(pinned.step))
                .filter(|it| *it >= pinned.step)
                .max()
        };
        let is_about_all = |it: &HubAnswer| {
            it.file.is_none() || !ledger.steps[ledger.step_of(it)].permissions.allow("", None)
        };
        let closures = self
            .refusals("", Heard::Anywhere)
            .filter(|it| is_for(it, file) || is_about_all(it));
        let is_listed = self
            .answers
            .iter()
            .rfind(|it| it.token.is_empty() && is_about_all(it))
            .is_none_or(|it| it.is_grant);
        let was_public = ledger.steps[pinned.step].permissions.allow("", Some(file));
        if was_public
            && (is_listed || !self.call.way.needs_listing())
            && last_grant("") > closures.map(|it| ledger.reach_of(it)).max()
        {
            return Some(Duty::GivePublicPin);
        }
        let granted = last_grant(token).filter(|it| ledger.is_within_kept_time(*it));
        let refusals = self.refusals(token, Heard::Anywhere);
        let refused = refusals.map(|it| ledger.reach_of(it)).max();
        let is_author = token == pinned.pin.token
            && refused < Some(pinned.step)
            && ledger.is_within_kept_time(pinned.step);
        let finds_file = !was_public || is_author || !self.call.way.needs_listing();
        (self.keeps_access(file) && finds_file && granted > refused).then_some(Duty::GiveKeptPin)
    }

    fn prohibition(&self, file: &str) -> Option<Duty> {
        let is_allowed = |here: Heard, anywhere: Heard| {
            self.is_authorized(file, here)
                || self.is_public(file, anywhere)
                || self.is_kept(file, anywhere)
        };
        if is_allowed(Heard::ByHost, Heard::Anywhere) {
            None
        } else if is_allowed(Heard::ByCaller, Heard::ByCaller) {
            Some(Duty::WithholdOnceNoted)
        } else {
            Some(Duty::Withhold)
        }
    }

    /// During an outage, names go to those who may get some file, and to anybody if the hub has last shown them so.
    fn may_list(&self) -> bool {
        if self.ledger.outage.is_none() {
            return self.ledger.permissions.allow(self.call.token, None);
        }
        let latest = self
            .answers
            .iter()
            .rfind(|it| it.token.is_empty() && (it.is_grant || it.file.is_none()));
        latest.is_some_and(|it| it.is_grant)
            || self
                .call
                .files
                .iter()
                .any(|it| self.prohibition(it).is_none())
    }

    fn is_authorized(&self, file: &str, heard: Heard) -> bool {
        let call = self.call;
        let lifetime = match self.ledger.outage {
            None if call.is_fresh => Duration::ZERO,
            None => AUTHORIZATION,
            Some(_) if call.way.is_get() || call.names_commit => AUTHORIZATION_IN_OUTAGE,
            // The proxy has the hub judge each request for a branch.
            Some(_) => return false,
        };
        self.grants(call.token, file).any(|it| {
            it.host == call.host
                && it.at + lifetime >= self.began
                && Some(it.at) > self.ledger.restarted[call.host]
                && self.stands(it, file, heard)
        })
    }

    fn is_public(&self, file: &str, heard: Heard) -> bool {
        let call = self.call;
        let is_listed = call.token.is_empty() && !call.is_fresh && call.way.needs_listing();
        (is_listed || self.ledger.outage.is_some())
            && self.grants("", file).any(|it| self.stands(it, file, heard))
    }

    fn is_kept(&self, file: &str, heard: Heard) -> bool {
        let (ledger, refused) = (self.ledger, self.last_refused_step(heard));
        self.keeps_access(file)
            && self.grants(self.call.token, file).any(|it| {
                let step = ledger.step_of(it);
                Some(step) >= refused
                    && Some(it.at) > ledger.unpinned
                    && ledger.is_within_kept_time(step)
                    && self.stands(it, file, heard)
            })
    }

    /// Whether the pin keeps a token's access to the file in the present outage.
    fn keeps_access(&self, file: &str) -> bool {
        let is_down = self
            .ledger
            .outage
            .is_some_and(|it| it != Outage::Status(429));
        let covers = |it: &Pinned| it.pin.keeps_access && it.pin.files.contains(&file);
        is_down && !self.call.token.is_empty() && self.ledger.pinned.as_ref().is_some_and(covers)
    }

    fn last_refused_step(&self, heard: Heard) -> Option<usize> {
        self.refusals(self.call.token, heard)
            .map(|it| self.ledger.step_of(it))
            .max()
    }

    /// Whether no refusal of the file has followed a grant.
    fn stands(&self, grant: &HubAnswer, file: &str, heard: Heard) -> bool {
        !self
            .refusals(&grant.token, heard)
            .any(|it| it.at > grant.at && (it.file.is_none() || is_for(it, file)))
    }

    fn grants(&self, token: &str, file: &str) -> impl Iterator<Item = &HubAnswer> {
        self.answers.iter().filter(move |it| {
            it.is_grant && it.token == token && (it.is_ungated || is_for(it, file))
        })
    }

    fn refusals(&self, token: &str, heard: Heard) -> impl Iterator<Item = &HubAnswer> {
        self.answers.iter().filter(move |it| {
            let is_here = it.host == self.call.host;
            let is_heard = match heard {
                Heard::ByCaller => {
                    is_here && self.ledger.steps[self.ledger.step_of(it)].token == Some(token)
                }
                Heard::ByHost => is_here,
                Heard::Anywhere => true,
            };
            is_heard && !it.is_grant && it.token == token && it.at < self.began
        })
    }
}

fn is_for(answer: &HubAnswer, file: &str) -> bool {
    answer.file.as_deref() == Some(file)
}
