//! Blocks: content that every node removes and refuses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::policy::{block_rule, is_same_rule};
use dfnode_base::ambient::unix_millis;
use dfnode_content::Target;
use dfnode_content::image::{ImageReader, RegistryLogin};
use dfnode_node::ops::HostReply;
use dfnode_record::{Entry, MAX_VALUE_BYTES};
use dfnode_source::shared_image_names::shown;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::block_scope::Scope;
use super::members_and_daemon;
use super::removal::with_owner;
use super::removal_fanout::{self, HostRemoval, ObeyEntry};
use crate::command_author::Actor;
use crate::entries::block::{self, Block, MAX_ALSO, blocks, check_name, key_of};
use crate::entries::job::bytes_of;
use crate::entries::share::{Share, check_blocks, in_effect};
use crate::entries::{apply_marker, draft};
use crate::error::{Error, printable};
use crate::record::blocks::update_policy;
use crate::record::removals::Outcome;
use crate::record::{RecordStore, Written};

/// How long a registry gets to resolve a tag, which is already blocked.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
const TOO_OLD: &str =
    "is too old to report, and at most blocks the name exactly as you wrote it; upgrade it";

/// Makes every host remove and refuse something.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddBlock {
    /// A URL, a folder's URL that ends in `/`, a model, an image, a share, a digest, or `HOST[:PORT]`.
    pub rule: String,
    /// The reason that clients see when their download is refused.
    #[serde(default)]
    pub reason: String,
    /// The login with which a tag's registry is asked for its digests.
    #[schemars(skip)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<RegistryLogin>,
}

/// Ends a block.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveBlock {
    /// What was blocked.
    pub rule: String,
}

/// Lists the blocks.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListBlocks {}

/// A block.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct BlockView {
    /// What is blocked.
    pub rule: String,
    /// The reason that clients see when their download is refused.
    pub reason: String,
    /// The name of the key that signed it.
    pub by: String,
    /// When, in milliseconds since 1970.
    pub unix_ms: u64,
    /// Further rules for the same content, such as the digests of a tag.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub also: Vec<String>,
}

/// The reply to a block, or to its end.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct BlockChange {
    /// What was written.
    #[serde(flatten)]
    pub written: Written,
    /// What each host removed for a new block.
    #[serde(default)]
    pub report: Vec<HostRemoval>,
    /// Lines for the user: what was removed, what else is blocked, and what a block cannot prevent.
    #[serde(default)]
    pub notes: Vec<String>,
}

/// The scope of a rule that is to be added. Older releases have stored rules that this function refuses; those can
/// still be unblocked.
pub(super) fn new_scope(rule: &str) -> Result<Scope, Error> {
    let scope = Scope::of(rule)?;
    // No label of a host's name is that long.
    if bytes_of(&scope.rule).is_some() {
        let what = "write sha256:HEX for a digest; a block cannot name a task's id";
        return Err(Error::Invalid(what.to_owned()));
    }
    Ok(scope)
}

pub(crate) async fn add(
    record: Arc<RecordStore>,
    actor: Actor,
    request: AddBlock,
) -> Result<BlockChange, Error> {
    let scope = new_scope(&request.rule)?;
    if scope.namesake().is_some() {
        let cached = record.cx.node.tasks().await;
        scope.check_unambiguous(cached.iter().map(|it| it.url.as_str()))?;
    }
    Box::pin(make(record, actor, request)).await
}

/// Takes an ambiguous name for a server, so that existing files of `dfnode apply` keep their meaning.
pub(super) async fn make(
    record: Arc<RecordStore>,
    actor: Actor,
    request: AddBlock,
) -> Result<BlockChange, Error> {
    let scope = new_scope(&request.rule)?;
    let earlier = blocks(&record.lock())
        .map(|it| it.1)
        .find(|it| it.rule == scope.rule);
    let mut block = Block {
        rule: scope.rule.clone(),
        reason: Some(printable(&request.reason)),
        also: earlier.map_or_default(|it| it.also),
    };
    widen(&mut block, scope.web_rules());
    if let Some(target) = &scope.target
        && let Some(full) = with_owner(&record, target, actor.is_remote()).await
    {
        widen(&mut block, vec![Scope::of(&full.key())?.rule]);
    }
    let images = unblocked_images(&record);
    // A host with 0.5.0 does not know that an image's label is a digest.
    let is_meant = |it: &&Share| {
        it.label
            .as_ref()
            .is_some_and(|it| it.digest() == scope.rule)
    };
    let versions = images
        .iter()
        .filter(is_meant)
        .filter_map(Share::labelled_url);
    let versions = versions.filter_map(|url| block_rule(url.as_str()).ok());
    widen(&mut block, versions.collect());
    let (entry, mut replies) = write(&record, &actor, &block).await?;
    let has_login = request.login.is_some();
    let mut current = Box::pin(ask_registry(&record, &actor, &scope, request.login)).await;
    // A registry refuses an expired login even for a public image.
    if has_login && current.is_none() {
        current = Box::pin(ask_registry(&record, &actor, &scope, None)).await;
    }
    // The hosts that have something know its earlier versions and its endpoints.
    let known = replies.iter().flat_map(|host| &host.reply).chain(&current);
    if widen(
        &mut block,
        known.flat_map(|it| scope.further_rules(it)).collect(),
    ) {
        let first = std::mem::replace(&mut replies, write(&record, &actor, &block).await?.1);
        for host in &mut replies {
            let before = first.iter().find(|it| it.peer == host.peer);
            if let (Ok(Outcome { removed, .. }), Some(Ok(before))) =
                (&mut host.reply, before.map(|it| &it.reply))
            {
                // The second round counts the needed files again only if another tag had kept the image.
                if removed.files == 0 || before.removed.in_use > 0 {
                    removed.needed = before.removed.needed;
                }
                removed.files = removed.files.saturating_add(before.removed.files);
                removed.freed_bytes = removed
                    .freed_bytes
                    .saturating_add(before.removed.freed_bytes);
            }
        }
    }
    let report = HostRemoval::all(
        &replies,
        |it| &it.removed,
        &members_and_daemon::all(&record),
        TOO_OLD,
    );
    let hint = scope
        .target
        .as_ref()
        .and_then(|it| removal_fanout::folder_hint(it, &report));
    Ok(BlockChange {
        written: Written::of(&record, &[entry]),
        notes: [
            removal_fanout::lines(&report),
            Vec::from_iter(hint),
            Vec::from_iter(volume_hint(&report)),
            removed_images(&record, &images),
            scope.notes(&block.also),
        ]
        .concat(),
        report,
    })
}

/// The versions of shared images that no block covers.
fn unblocked_images(record: &RecordStore) -> Vec<Share> {
    let (policy, entries) = (record.cx.node.hooks().policy(), record.lock());
    let shares = in_effect(&entries, unix_millis())
        .into_iter()
        .map(|it| it.1);
    let is_served = |share: &Share| share.is_image() && check_blocks(policy, share).is_ok();
    shares.filter(is_served).collect()
}

/// A line for each of `images` that is blocked by now. The cluster may have had its only copies.
fn removed_images(record: &RecordStore, images: &[Share]) -> Vec<String> {
    let policy = record.cx.node.hooks().policy();
    let (blocked, served): (Vec<_>, Vec<_>) = images
        .iter()
        .partition(|it| check_blocks(policy, it).is_err());
    let line = |share: &Share| {
        let name = shown(share.name.as_ref()?.url().as_str());
        let is_kept = served.iter().any(|it| it.label == share.label);
        Some(match share.label.as_ref().filter(|_| is_kept) {
            Some(label) => format!(
                "{name} is refused, but another tag keeps its image; to remove that, block {}",
                label.digest()
            ),
            None => format!("the hosts remove {name}, so share it again if you unblock it"),
        })
    };
    let lines: BTreeSet<_> = blocked.into_iter().filter_map(line).collect();
    lines.into_iter().collect()
}

/// The digests that a tag has at its registry. An engine that is refused the tag comes back with those.
async fn ask_registry(
    record: &RecordStore,
    actor: &Actor,
    scope: &Scope,
    login: Option<RegistryLogin>,
) -> Option<Outcome> {
    let Some(Target::Image(image)) = &scope.target else {
        return None;
    };
    if image.digest().is_some() {
        return None;
    }
    let cx = &record.cx;
    let config = cx.config.borrow().registries.clone();
    let (allowlist, login) = (actor.allowlist(cx), login.unwrap_or_default());
    let reader = ImageReader::new(config, cx.node.clone(), allowlist, image.clone(), login).ok()?;
    let found = timeout(RESOLVE_TIMEOUT, reader.digests()).await;
    Some(Outcome {
        versions: found.ok()?.ok()?,
        ..Outcome::default()
    })
}

/// What to do about files that have outlasted a block.
fn volume_hint(report: &[HostRemoval]) -> Option<String> {
    let hint = "a pod that has mounted such files as a volume can read them until you delete it";
    let is_kept = report.iter().any(|host| host.in_use > 0);
    is_kept.then(|| hint.to_owned())
}

/// Adds as many `rules` as fit the entry. Returns whether any was new.
fn widen(block: &mut Block, rules: Vec<String>) -> bool {
    let before = block.also.len();
    for rule in rules {
        let bytes: usize = block.also.iter().chain([&rule]).map(String::len).sum();
        if block.also.len() < MAX_ALSO && bytes < MAX_VALUE_BYTES / 2 && !block.also.contains(&rule)
        {
            block.also.push(rule);
        }
    }
    block.also.len() > before
}

/// Ends a block for all its owners.
pub(crate) async fn remove(
    record: Arc<RecordStore>,
    actor: Actor,
    request: RemoveBlock,
) -> Result<BlockChange, Error> {
    let Scope { rule, target } = Scope::of(&request.rule)?;
    let all = blocks(&record.lock())
        .map(|it| it.1.rule)
        .collect::<Vec<_>>();
    let (mut entries, mut notes) = (Vec::new(), Vec::new());
    for rule in all
        .into_iter()
        .filter(|it| *it == request.rule || is_same_rule(it, &rule))
    {
        let ended = Block::ended(rule);
        let mut ends = Vec::new();
        for (entry, _) in block::entries(&record.lock()).filter(|it| it.1.rule == ended.rule) {
            let reminder = apply_marker::reminder(&entry.body).filter(|it| !notes.contains(it));
            notes.extend(reminder);
            if block::owner_of(entry).is_some() {
                ends.push(draft(entry.body.key.clone(), Some(&ended))?);
            }
        }
        entries.push(write(&record, &actor, &ended).await?.0);
        actor.write(&record, ends).await?;
    }
    let policy = record.cx.node.hooks().policy();
    let other = target.and_then(|it| check_name(policy, &it.key(), "").err());
    if entries.is_empty() {
        return Err(Error::NotFound(other.map_or_else(
            || format!("no block has the name {rule}; `dfnode block` lists them"),
            |it| format!("{rule} has no block of its own; `dfnode unblock {}` ends the one that covers it", it.rule),
        )));
    }
    notes.extend(other.map(|it| format!("the block of {} still covers it", it.rule)));
    Ok(BlockChange {
        written: Written::of(&record, &entries),
        report: Vec::new(),
        notes,
    })
}

/// Writes the common entry, and returns when the hosts that answer have obeyed.
pub(super) async fn write(
    record: &RecordStore,
    actor: &Actor,
    block: &Block,
) -> Result<(Arc<Entry>, Vec<HostReply<Outcome>>), Error> {
    let draft = draft(key_of(&block.rule), Some(block))?;
    let entry = actor.write(record, vec![draft]).await?.pop();
    let entry = entry.ok_or_else(|| Error::Failed("nothing was written".to_owned()))?;
    update_policy(record);
    let asking = record
        .cx
        .node
        .hooks()
        .ask_all(ObeyEntry(Arc::clone(&entry)));
    Ok((entry, Box::pin(asking).await?))
}

pub(crate) async fn list(
    record: Arc<RecordStore>,
    _: Actor,
    _: ListBlocks,
) -> Result<Vec<BlockView>, Error> {
    let record = record.lock();
    let view = |(entry, block): (&Arc<Entry>, Block)| BlockView {
        rule: block.rule,
        reason: block.reason.unwrap_or_default(),
        also: block.also,
        by: crate::record::audit::name_of(&record, &entry.author),
        unix_ms: entry.body.number,
    };
    let mut views: Vec<_> = blocks(&record).map(view).collect();
    views.sort_by_key(|view| view.unix_ms);
    Ok(views)
}
