//! What the view says about one host.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::sanitized_text::{Text, add};
use crate::traffic::Rates;

/// One cache, or the sum of several.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cache {
    /// Its size.
    pub bytes: u64,
    /// Its quota.
    pub limit: u64,
    /// The files that it holds or waits for.
    pub files: u64,
}

impl Cache {
    pub(crate) const fn merge(&mut self, other: Self) {
        add(&mut self.bytes, other.bytes);
        add(&mut self.limit, other.limit);
        add(&mut self.files, other.files);
    }
}

/// What only the host itself knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Load {
    /// How long its node has run.
    pub uptime_seconds: u64,
    /// Its cache.
    pub cache: Cache,
    /// Its running downloads.
    pub downloads: u64,
    /// The blocks that it is sending.
    pub uploads: u64,
    /// Its traffic.
    pub rates: Rates,
    /// The problems that it reports.
    pub problems: u64,
}

/// How a host is.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum HostState {
    /// It has stopped answering gossip within 15 minutes, without saying that it leaves.
    Down,
    /// It runs an older release, or only the node of a download.
    TooOld,
    /// It is a member, but did not answer in time.
    Silent,
    /// It is a member.
    Alive,
}

impl HostState {
    /// The word that JSON has for it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::TooOld => "too-old",
            Self::Silent => "silent",
            Self::Alive => "alive",
        }
    }
}

/// A host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Host {
    /// Its name, or its address if it is too old to have one.
    pub name: Text,
    /// Its id.
    pub peer: Text,
    /// Its first address.
    pub address: Text,
    /// Its zone.
    pub zone: Text,
    /// Its labels.
    pub labels: BTreeMap<Text, Text>,
    /// The version of its node.
    pub version: Option<Text>,
    /// How it is.
    pub state: HostState,
    /// When it went down.
    pub down_since_unix_ms: Option<u64>,
    /// What it said, if it answered.
    pub load: Option<Load>,
}

impl Host {
    /// Its labels, each as `KEY=VALUE`, with commas between them.
    pub fn label_list(&self) -> String {
        let labels = self.labels.iter();
        let labels: Vec<_> = labels
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        labels.join(",")
    }

    /// Whether its name, address, zone, labels, version or state contain `search`.
    pub fn matches(&self, search: &str) -> bool {
        let has_it = |text: &Text| text.matches(search);
        let mut texts = [&self.name, &self.address, &self.zone]
            .into_iter()
            .chain(&self.version);
        texts.any(has_it)
            || has_it(&self.state.as_str().into())
            || has_it(&self.label_list().into())
    }
}

/// The hosts by their state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostCounts {
    /// All of them.
    pub total: u64,
    /// Those that answered.
    pub alive: u64,
    /// Those that stopped answering gossip within 15 minutes.
    pub down: u64,
    /// The members that did not answer in time.
    pub silent: u64,
    /// The members that run an older release, or only the node of a download.
    pub too_old: u64,
    /// The members by the version of their node.
    pub versions: BTreeMap<Text, u64>,
}
