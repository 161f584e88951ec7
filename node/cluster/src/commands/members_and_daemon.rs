//! The commands that look at the members, or concern only the asked host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfnode_node::control::Service as _;
use dfnode_node::ops::Principal;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::command_author::Actor;
use crate::error::Error;
use crate::record::RecordStore;
use crate::record::audit::AuditLine;
use crate::view::members;

/// The state of a host that has left for good. Only the report of a removal names such a host.
pub(super) const GONE: &str = "gone";

/// Lists the members, and those that stopped answering within 15 minutes.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListHosts {
    /// Also those that went within a day, for the report of a removal. Release 0.3.0 refuses this, and lists them anyway.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(skip)]
    pub with_departed: bool,
}

/// A member.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct HostView {
    /// Its name, or its address if it is too old to have one.
    pub name: String,
    /// Its id.
    pub peer: String,
    /// Its first address.
    pub address: String,
    /// Its zone.
    pub zone: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// `alive`, `down`, or `too-old` to obey.
    pub state: String,
}

/// Reads the last thousand lines of this host's audit log.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadAudit {}

/// Runs this host's test of the network and the disk.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RunCheckup {}

/// Makes this host read its configuration file again.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Reload {}

/// Stops this host's node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Stop {}

pub(crate) async fn list(
    record: Arc<RecordStore>,
    _: Actor,
    request: ListHosts,
) -> Result<Vec<HostView>, Error> {
    let mut hosts = all(&record);
    if !request.with_departed {
        let roster = record.members.roster();
        let shown = roster
            .all()
            .filter(|it| it.down_since.is_none() || it.is_missed());
        let shown: BTreeSet<_> = shown.map(|it| it.member.peer.to_string()).collect();
        hosts.retain(|it| shown.contains(&it.peer));
    }
    Ok(hosts)
}

pub(super) fn all(record: &RecordStore) -> Vec<HostView> {
    let roster = record.members.roster();
    let views = roster.all().map(|host| HostView {
        name: host.name(),
        peer: host.member.peer.to_string(),
        address: host.address(),
        zone: host.member.labels.zone.to_string(),
        labels: host.labels(),
        state: match (&host.card, host.down_since) {
            (_, Some(_)) if host.has_left_for_good() => GONE,
            (_, Some(_)) => "down",
            (Some(_), None) => "alive",
            (None, None) => "too-old",
        }
        .to_owned(),
    });
    let mut views: Vec<_> = views.collect();
    // A host that was rebuilt is listed only with its new identity.
    let absent = members::absent(&roster);
    let absent: BTreeSet<&str> = absent.iter().map(|it| &*it.peer).collect();
    views.retain(|it| {
        !matches!(it.state.as_str(), "down" | GONE) || absent.contains(it.peer.as_str())
    });
    views.sort_by(|one, other| one.name.cmp(&other.name));
    views
}

pub(crate) async fn audit(
    record: Arc<RecordStore>,
    _: Actor,
    _: ReadAudit,
) -> Result<Vec<AuditLine>, Error> {
    Ok(record.audit.read().await)
}

pub(crate) async fn checkup(
    record: Arc<RecordStore>,
    _: Actor,
    _: RunCheckup,
) -> Result<Value, Error> {
    perform(&record, "checkup").await
}

pub(crate) async fn reload(
    record: Arc<RecordStore>,
    actor: Actor,
    _: Reload,
) -> Result<Value, Error> {
    actor.log(&record, "reloaded this host's configuration");
    let outcome: Result<Value, String> = serde_json::from_value(perform(&record, "reload").await?)?;
    outcome.map_err(Error::Failed)
}

pub(crate) async fn stop(record: Arc<RecordStore>, actor: Actor, _: Stop) -> Result<Value, Error> {
    actor.log(&record, "stopped this host's node");
    record.audit.flush().await;
    perform(&record, "stop").await
}

/// Runs one of the node's operations that take no request.
async fn perform(record: &RecordStore, name: &str) -> Result<Value, Error> {
    let call = serde_json::from_value(json!({"name": name, "request": null}))?;
    Ok(record.cx.node.perform(Principal::Program, call).await?)
}
