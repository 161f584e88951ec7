//! The node's part of `dfnode apply`: makes one owner's pins, blocks and settings those that a file lists.
//!
//! All state is in the record, so any host can do it, any number of times. The command starts the missing pins itself,
//! because it has the credentials.

mod blocks;
mod pins;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfnode_base::ambient::seed;
use dfnode_content::image::RegistryLogin;
use dfnode_node::WarningKind;
use dfnode_node::control::Service as _;
use dfnode_node::ops::Principal;
use dfnode_record::{Entry, Role};
use dfnode_view::counted;
use futures::future::join_all;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::pins::{DesiredPin, ExistingPin};
use super::block_scope::Scope;
use super::blocks::{AddBlock, new_scope};
use super::settings::{self, SetSetting};
use crate::command_author::Actor;
use crate::entries::block::{self, Block};
use crate::entries::{apply_marker, draft, job, setting};
use crate::error::{Error, printable};
use crate::jobs::lifecycle::copies_to_replace;
use crate::jobs::{JobView, Jobs, StartJob, check_hosts, start_job, views, without_version};
use crate::members::roster::is_word;
use crate::record::{RecordStore, sync};

/// The limit on an owner's name, which shares an entry's `via` with the host's.
const MAX_OWNER_BYTES: usize = 96;
/// How many members' records are pulled before anything changes.
const MAX_PULLED: usize = 3;

/// Adds and removes blocks and settings, ends pins, and says which pins are missing.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Apply {
    /// Whose entries these are.
    pub owner: String,
    /// Each pin without credentials, after a hash of all that the file says about it.
    pub pins: Vec<(String, StartJob)>,
    /// Each rule with its reason.
    pub blocks: Vec<(String, String)>,
    /// The logins with which registries are asked for the digests of blocked tags, by rule. Older daemons ignore them.
    #[schemars(skip)]
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub logins: BTreeMap<String, RegistryLogin>,
    /// The settings for all hosts.
    pub settings: BTreeMap<String, String>,
    /// Whether to change nothing.
    pub is_dry_run: bool,
    /// If the command keeps running, the number of pins that it could not start, for the list of problems.
    pub failing_pins: Option<u64>,
}

/// The reply to [`Apply`].
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Applied {
    /// What has changed, or would.
    pub changes: Vec<String>,
    /// Why changes have failed.
    pub faults: Vec<String>,
    /// Where the cluster differs from the file although nothing is to be done.
    pub warnings: Vec<String>,
    /// The positions of the pins that have to be started.
    pub missing: Vec<usize>,
}

/// Starts a pin that [`Applied`] calls missing.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StartWishedPin {
    /// As in [`Apply`].
    pub owner: String,
    /// Its hash there.
    pub hash: String,
    /// The pin, with credentials.
    pub job: StartJob,
}

enum Change {
    Block(AddBlock),
    Unblock(String),
    Set(SetSetting),
    /// Deletes the entry with this key.
    Delete(String),
    /// Ends the pin with this id and description.
    Unpin(u32, String),
}

/// The planned changes, each with its description for the user, and the reply so far.
#[derive(Default)]
struct Plan {
    changes: Vec<(String, Change)>,
    reply: Applied,
    /// What the list of problems says about the command.
    causes: Vec<String>,
}

impl Apply {
    /// Finds a mistake that needs no cluster to be seen. Returns the warnings about harmful settings.
    ///
    /// # Errors
    /// With a message for the user.
    pub fn check(
        &self,
        check_setting: impl Fn(&str, &str) -> Result<Option<String>, String>,
    ) -> Result<Vec<String>, String> {
        check_owner(&self.owner)?;
        for (number, (_, pin)) in (1..).zip(&self.pins) {
            pin.spec().map_err(|why| format!("pin {number}: {why}"))?;
        }
        for (number, (rule, _)) in (1..).zip(&self.blocks) {
            new_scope(rule).map_err(|why| format!("block {number}: {why}"))?;
        }
        let mut risks = Vec::new();
        for (key, value) in &self.settings {
            let risk = check_setting(key, value)?;
            risks.extend(
                risk.map(|it| format!("{key}: {it}; correct the file or the chart's values")),
            );
        }
        Ok(risks)
    }

    fn owns(&self, entry: &Entry) -> bool {
        apply_marker::of(&entry.body) == Some(self.owner.as_str())
    }
}

fn check_owner(owner: &str) -> Result<(), String> {
    let is_valid = is_word(owner) && owner.len() <= MAX_OWNER_BYTES;
    is_valid
        .then_some(())
        .ok_or_else(|| format!("the owner has 1 to {MAX_OWNER_BYTES} letters, digits and `.-_/`"))
}

pub(crate) async fn start_pin(
    jobs: Arc<Jobs>,
    actor: Actor,
    request: StartWishedPin,
) -> Result<JobView, Error> {
    let StartWishedPin {
        owner,
        hash,
        mut job,
    } = request;
    check_owner(&owner).map_err(Error::Invalid)?;
    (job.pin, job.wish) = (true, Some(hash));
    Box::pin(start_job(jobs, actor.for_owner(&owner), job)).await
}

pub(crate) async fn apply(jobs: Arc<Jobs>, actor: Actor, request: Apply) -> Result<Applied, Error> {
    let (record, check) = (&jobs.record, jobs.cx.config.borrow().check_setting);
    let risks = request.check(check).map_err(Error::Invalid)?;
    let is_reported = request.failing_pins.is_some()
        && (actor.is_root() || actor.require(record, Role::Operator, "apply").is_ok());
    let report = |causes| {
        if is_reported {
            record.unapplied.report(&request.owner, causes);
        }
    };
    let mut plan = Plan::of(&jobs, &request).await?;
    if !(request.is_dry_run || plan.changes.is_empty() && plan.reply.missing.is_empty()) {
        let allowed = actor.require(record, Role::Operator, "apply");
        allowed.inspect_err(|_| report(vec!["lacks an operator's key".to_owned()]))?;
        catch_up(record).await?;
        plan = Plan::of(&jobs, &request).await?;
    }
    let Plan {
        changes,
        mut reply,
        mut causes,
    } = plan;
    let actor = actor.for_owner(&request.owner);
    reply.warnings.extend(risks);
    if request.is_dry_run && !reply.missing.is_empty() {
        Box::pin(record.members.await_newcomers()).await;
        let roster = record.members.roster();
        for index in std::mem::take(&mut reply.missing) {
            let spec = request.pins[index].1.spec().map_err(Error::Invalid)?;
            match check_hosts(&jobs, &actor, &spec, &roster) {
                Ok(()) => reply.missing.push(index),
                Err(why) => reply
                    .faults
                    .push(format!("cannot pin {}: {why}", spec.name())),
            }
        }
    }
    let mut lacks_block = false;
    for (what, change) in changes {
        if request.is_dry_run {
            reply.changes.push(format!("would {what}"));
            continue;
        }
        if lacks_block && matches!(change, Change::Unblock(_)) {
            continue;
        }
        let is_block = matches!(change, Change::Block(_));
        match Box::pin(change.make(record, actor.clone(), &request.owner)).await {
            Ok(lines) => reply.changes.extend(lines),
            Err(error) => {
                lacks_block |= is_block;
                reply.faults.push(format!("cannot {what}: {error}"));
            }
        }
    }
    jobs.refresh();
    let failing = request
        .failing_pins
        .unwrap_or(0)
        .min(reply.missing.len() as u64);
    for (verb, count, noun) in [
        ("start", failing, "pin"),
        ("make", reply.faults.len() as u64, "change"),
    ] {
        causes.extend((count > 0).then(|| format!("cannot {verb} {}", counted(count, noun))));
    }
    report(causes);
    Ok(reply)
}

/// Pulls the record, because a new host would otherwise overwrite what people have made.
async fn catch_up(record: &Arc<RecordStore>) -> Result<(), Error> {
    let mut others = record.members.roster().others();
    others.sort_by_cached_key(|_| seed());
    others.truncate(MAX_PULLED);
    let pulls: Vec<_> = others
        .iter()
        .map(|peer| sync::pull_all(record, *peer))
        .collect();
    let warnings = record.cx.node.warnings_for(Principal::Viewer).await;
    let is_only_host = others.is_empty() && warnings.iter().all(|it| it.kind != WarningKind::Join);
    if is_only_host || join_all(pulls).await.contains(&true) {
        return Ok(());
    }
    Err(Error::Failed("cannot get the current pins, blocks and settings from any other host, so nothing was changed; `dfnode doctor` tests the network".to_owned()))
}

impl Plan {
    async fn of(jobs: &Jobs, request: &Apply) -> Result<Self, Error> {
        let mut plan = Self::default();
        plan.add_pins(jobs, request).await?;
        plan.add_settings(&jobs.record, request)?;
        plan.add_blocks(&jobs.record, request)?;
        Ok(plan)
    }

    async fn add_pins(&mut self, jobs: &Jobs, request: &Apply) -> Result<(), Error> {
        jobs.refresh();
        let mut own: Vec<_> = jobs.all().values().cloned().collect();
        own.retain(|job| job.spec.wish.is_some() && request.owns(&job.entries[0]));
        own.sort_by_key(|job| job.spec.created);
        let views = Box::pin(views(jobs, own.clone())).await;
        let bare = |name: &String| without_version(name);
        let made = own.iter().zip(&views).map(|(job, view)| ExistingPin {
            id: job.id,
            hash: job.spec.wish.as_deref().unwrap_or_default(),
            names: job
                .spec
                .names
                .iter()
                .chain(&job.spec.typed)
                .map(bare)
                .collect(),
            state: view.state,
            ready: view.ready,
            needed: copies_to_replace(view),
        });
        let mut wished = Vec::new();
        for (hash, pin) in &request.pins {
            let names = pin
                .spec()
                .map_err(Error::Invalid)?
                .names
                .iter()
                .map(bare)
                .collect();
            wished.push(DesiredPin { hash, names });
        }
        let plan = pins::plan(&wished, &made.collect::<Vec<_>>());
        for (job, view) in own.iter().zip(&views) {
            let pin = format!("pin {} of {} on {}", job.id, job.spec.name(), view.place);
            if plan.end.contains(&job.id) {
                self.changes
                    .push((format!("end {pin}"), Change::Unpin(job.id, pin)));
            } else if plan.waiting.contains(&job.id) {
                self.reply.warnings.push(format!(
                    "{pin} is kept until its replacement is ready; `dfnode apply` removes it the next time it runs after that"
                ));
            } else if let Some(error) = &view.error {
                self.reply.warnings.push(format!("{pin}: {error}"));
            }
        }
        self.reply.missing = plan.start;
        Ok(())
    }

    /// Warns if the `foreign` entry belongs to another file. What this file lists then ends when the other file drops
    /// it.
    fn warn_of_owner(&mut self, foreign: &Entry, what: &str) {
        if let Some(other) = apply_marker::of(&foreign.body) {
            self.reply.warnings.push(printable(&format!(
                "{what} belongs to the file of {other}, and ends when that file drops it; apply this file again then"
            )));
        }
    }

    fn add_settings(&mut self, record: &RecordStore, request: &Apply) -> Result<(), Error> {
        let record = record.lock();
        for (key, value) in &request.settings {
            let stored = setting::key_of(key, None)?;
            let foreign = record.newest(&stored).filter(|it| !request.owns(it));
            if let Some((entry, other)) = foreign.and_then(|it| Some((it, it.value::<String>()?))) {
                if other == *value {
                    self.warn_of_owner(entry, &format!("the setting {key}"));
                } else {
                    self.causes
                        .push(format!("leaves {key} as somebody else has set it"));
                    // The chart's pod watches, and its probe is a dry run. A person's setting must not fail a rollout.
                    let complaints = if request.is_dry_run || request.failing_pins.is_some() {
                        &mut self.reply.warnings
                    } else {
                        &mut self.reply.faults
                    };
                    complaints.push(format!(
                        "{key} stays {}, as somebody else has set it; after `dfnode config unset --cluster {key}`, {value} can be applied",
                        printable(&other)
                    ));
                }
            } else if record
                .get(&stored)
                .and_then(|it| it.value::<String>())
                .as_ref()
                != Some(value)
            {
                let set = SetSetting {
                    key: key.clone(),
                    value: value.clone(),
                    zone: None,
                };
                self.changes
                    .push((format!("set {key}={value}"), Change::Set(set)));
            }
        }
        for unlisted in setting::all(&record).filter(|it| !request.settings.contains_key(&it.key)) {
            if let Ok(stored) = setting::key_of(&unlisted.key, unlisted.zone.as_deref())
                && record.get(&stored).is_some_and(|it| request.owns(it))
            {
                self.changes
                    .push((format!("unset {}", unlisted.key), Change::Delete(stored)));
            }
        }
        Ok(())
    }

    /// New blocks come first, so that content which moves from one rule to another stays blocked.
    fn add_blocks(&mut self, record: &RecordStore, request: &Apply) -> Result<(), Error> {
        let record = record.lock();
        let mut planned = BTreeSet::new();
        for (name, reason) in &request.blocks {
            let rule = Scope::of(name)?.rule;
            let is_made = blocks::is_made(&record, &request.owner, &rule, reason);
            if planned.insert(rule.clone()) && !is_made {
                let add = AddBlock {
                    rule: name.clone(),
                    reason: reason.clone(),
                    login: request.logins.get(name).cloned(),
                };
                self.changes
                    .push((format!("block {rule}"), Change::Block(add)));
            }
        }
        for (entry, Block { rule, .. }) in block::entries(&record) {
            if request.owns(entry) && planned.insert(rule.clone()) {
                self.changes
                    .push((format!("unblock {rule}"), Change::Unblock(rule)));
            }
        }
        Ok(())
    }
}

impl Change {
    /// Returns the lines for the user.
    async fn make(
        self,
        record: &Arc<RecordStore>,
        actor: Actor,
        owner: &str,
    ) -> Result<Vec<String>, Error> {
        let entries = match self {
            Self::Block(request) => return blocks::add(record, actor, owner, request).await,
            Self::Set(request) => {
                let done = settings::set(Arc::clone(record), actor, request).await?;
                let warning = Vec::from_iter(done.warning.map(|it| {
                    format!("warning: {it}; correct the file or the chart's values first")
                }));
                return Ok([vec![done.written.what], done.notes, warning].concat());
            }
            Self::Unblock(rule) => return blocks::end(record, actor, owner, rule).await,
            Self::Unpin(id, pin) => {
                let end = draft(job::key_of(id), None::<&()>)?;
                actor.write(record, vec![end]).await?;
                return Ok(vec![format!("ended {pin}")]);
            }
            Self::Delete(key) => actor.write(record, vec![draft(key, None::<&()>)?]).await?,
        };
        Ok(entries
            .iter()
            .map(|it| crate::entries::describe(it))
            .collect())
    }
}
