//! Brings a new setting to the hosts that it is for, and asks each whether it has taken effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::blocking::spawn_blocking;
use dfnode_node::ops::{OpError, Principal};
use dfnode_node::store::disk_bytes;
use dfnode_record::Entry;
use dfnode_view::{Names, Text, counted};
use futures::{FutureExt as _, StreamExt as _, stream};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::removal_fanout::take;
use crate::entries::setting::{in_effect, parts_of, place};
use crate::members::roster::Host;
use crate::record::RecordStore;
use crate::view::{View, members};

/// How long a host waits for its daemon to apply a setting.
const APPLY_TIMEOUT: Duration = Duration::from_secs(8);
/// How long the asking host waits for all hosts.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit on the hosts that are asked at once.
const MAX_ASKED: usize = 64;

/// Gives a member the entry of a setting.
#[derive(Serialize, Deserialize)]
pub(crate) struct ObeySetting(Arc<Entry>);

/// What a setting does on one host.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HostEffect {
    /// Why it is not known to be in effect, as the end of a sentence about the host.
    exception: Option<Text>,
    /// Whether it leaves the cache no room on the host's disk.
    leaves_no_room: bool,
}

/// Where a setting has taken effect.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SettingEffect {
    /// The number of hosts that it is for.
    pub hosts: u64,
    /// The number of those that have confirmed that they use the value.
    pub applied: u64,
    /// The others, by their reasons.
    pub exceptions: Vec<SettingException>,
}

/// Hosts that have not confirmed a setting.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SettingException {
    /// The hosts.
    pub hosts: Names,
    /// The reason, as the end of a sentence about one of them.
    pub why: Text,
}

impl SettingEffect {
    /// The count, and a line for each exception.
    pub(super) fn lines(&self) -> Vec<String> {
        let first = match self.hosts {
            0 => {
                "in effect on 0 hosts, because none is in that zone; `dfnode hosts` lists the zones"
                    .to_owned()
            }
            all => format!("in effect on {} of {}", self.applied, counted(all, "host")),
        };
        let others = self
            .exceptions
            .iter()
            .map(|SettingException { hosts, why }| {
                let each = if hosts.count > 1 { "each " } else { "" };
                format!("  {}: {each}{why}", hosts.list(usize::MAX))
            });
        [first].into_iter().chain(others).collect()
    }
}

/// Asks the hosts of `zone`, or all. Also returns those on which the value leaves the cache no room.
pub(super) async fn ask_all(
    record: &RecordStore,
    entry: &Arc<Entry>,
    zone: Option<&str>,
) -> (SettingEffect, Names) {
    let (roster, deadline) = (record.members.roster(), Instant::now() + ASK_TIMEOUT);
    // A host that was rebuilt counts only with its new identity.
    let down = members::down(&roster, &[]).into_iter();
    let down: BTreeSet<_> = down.map(|it| it.peer.to_string()).collect();
    let mut asks = Vec::new();
    for host in roster.all() {
        let counts = host.down_since.is_none() || down.contains(&host.member.peer.to_string());
        if counts && zone.is_none_or(|zone| zone == host.member.labels.zone.as_str()) {
            asks.push(
                async move { (host.name(), ask(record, host, entry, deadline).await) }.boxed(),
            );
        }
    }
    let replies = stream::iter(asks)
        .buffer_unordered(MAX_ASKED)
        .collect::<Vec<_>>()
        .boxed();
    let (mut effect, mut without_room) = (SettingEffect::default(), Names::default());
    let mut alike = BTreeMap::<Text, Names>::new();
    for (name, reply) in replies.await {
        let host = Names::of(name.into());
        effect.hosts += 1;
        if let Some(why) = reply.exception {
            alike.entry(why).or_default().merge(host);
            continue;
        }
        effect.applied += 1;
        if reply.leaves_no_room {
            without_room.merge(host);
        }
    }
    effect.exceptions = alike
        .into_iter()
        .map(|(why, hosts)| SettingException { hosts, why })
        .collect();
    (effect, without_room)
}

async fn ask(
    record: &RecordStore,
    host: &Host,
    entry: &Arc<Entry>,
    deadline: Instant,
) -> HostEffect {
    let why = match &host.card {
        None => {
            "runs a dfnode that is too old for cluster settings, runs no daemon, or has only just joined"
        }
        Some(_) if host.down_since.is_some() => "is down, and gets the setting when it returns",
        Some(card) if card.record_format.is_none() => {
            "is too old to say whether it uses the value; `dfnode config print` there shows it"
        }
        Some(_) => {
            let left = deadline.saturating_duration_since(Instant::now());
            let request = ObeySetting(Arc::clone(entry));
            if let Some(reply) = record.members.ask(host, request, left).await {
                return reply;
            }
            "did not answer in time, and gets the setting once it can be reached"
        }
    };
    HostEffect {
        exception: Some(why.into()),
        leaves_no_room: false,
    }
}

pub(crate) async fn obey(
    view: Arc<View>,
    who: Principal,
    ObeySetting(entry): ObeySetting,
) -> Result<HostEffect, OpError> {
    let (key, _) = parts_of(&entry).ok_or_else(|| OpError::failed("that is no setting"))?;
    let outcome = timeout(APPLY_TIMEOUT, apply(&view.record, who, &entry, key)).await;
    let outcome = outcome.unwrap_or_else(|_| Err("is still applying it".to_owned()));
    Ok(HostEffect {
        leaves_no_room: key == "keep-free" && has_no_room(&view).await,
        exception: outcome.err().map(Text::from),
    })
}

/// Returns once the daemon uses the entry's value for `key`, or with the reason why it does not.
async fn apply(
    record: &RecordStore,
    who: Principal,
    entry: &Arc<Entry>,
    key: &str,
) -> Result<(), String> {
    take(record, who, entry)?;
    let (mut config, roster) = (record.cx.config.subscribe(), record.members.roster());
    let zone = parts_of(entry).and_then(|(_, zone)| zone);
    loop {
        let current = in_effect(&record.lock(), roster.own_zone()).remove(key);
        let current = match current {
            Some(it) if entry.value::<String>().as_ref() == Some(&it.value) => it,
            Some(it) if zone.is_none() && it.zone.is_some() => {
                return Err(format!(
                    "has the value {} {}, which takes precedence",
                    it.value,
                    place(it.zone)
                ));
            }
            Some(_) | None => return Err("knows a later change of this setting".to_owned()),
        };
        let followed = config.borrow_and_update().followed.clone();
        if let Some(followed) = followed.into_iter().find(|it| it.setting == current) {
            return followed.obstacle.map_or(Ok(()), |it| Err(it.to_string()));
        }
        // This cannot fail, because `record` has the sender.
        let _ = config.changed().await;
    }
}

/// Whether the disk would have too little free space even without the cache.
async fn has_no_room(view: &View) -> bool {
    let (node, data) = (&view.record.cx.node, view.data.clone());
    let cached = node.status().await.cache_bytes;
    let floor = node.settings().store().free_floor_bytes;
    let disk = spawn_blocking(move || disk_bytes(&data)).await;
    matches!(disk, Ok(Ok((_, free))) if free.saturating_add(cached) <= floor)
}
