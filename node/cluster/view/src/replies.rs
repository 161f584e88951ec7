//! The replies of the API, which the commands print with `--json`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::content::{Hidden, Item};
use crate::downloads::{Download, Run, State};
use crate::hosts::{Cache, Host, HostCounts};
use crate::problems::{Problem, Severity};
use crate::sanitized_text::Text;
use crate::traffic::{Rates, Savings, Traffic};

/// How a reply came about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Asked {
    /// The host that asked the others.
    pub host: Text,
    /// When it did.
    pub unix_ms: u64,
    /// How long that took.
    pub took_ms: u64,
    /// How long it gives the same reply again.
    pub refresh_ms: u64,
    /// The hosts that answered.
    pub answered: u64,
    /// The members that did not answer, or are too old.
    pub missing: u64,
    /// Whether the private names of all hosts are shown.
    pub sees_private: bool,
}

/// Whether the cluster works, and what it has saved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Overview {
    /// How the reply came about.
    pub asked: Asked,
    /// The severity of the worst problem.
    pub health: Severity,
    /// What is wrong, the worst first.
    pub problems: Vec<Problem>,
    /// The hosts.
    pub hosts: HostCounts,
    /// The sum of their caches.
    pub cache: Cache,
    /// The savings.
    pub savings: Savings,
    /// The traffic at present.
    pub rates: Rates,
    /// The history.
    pub traffic: Traffic,
    /// The running downloads of all hosts.
    pub running: u64,
    /// Those of them that the asker may not see.
    pub private: u64,
    /// The first downloads: running ones, then the latest.
    pub downloads: Vec<Download>,
}

/// A page of hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostList {
    /// How the reply came about.
    pub asked: Asked,
    /// The hosts that match.
    pub total: usize,
    /// How many of them come before this page.
    pub offset: usize,
    /// Those that are down or too old first, then by name.
    pub hosts: Vec<Host>,
}

/// A page of content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ContentList {
    /// How the reply came about.
    pub asked: Asked,
    /// The `after` of the next page.
    pub next: Option<Text>,
    /// What the asker may not see, whatever the search.
    pub private: Hidden,
    /// The rows, by name.
    pub content: Vec<Item>,
}

/// Running and recent downloads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DownloadList {
    /// How the reply came about.
    pub asked: Asked,
    /// The running downloads of all hosts.
    pub running: u64,
    /// Those of them that the asker may not see.
    pub private: u64,
    /// Whether further downloads match.
    pub more: bool,
    /// Running ones first, then the latest.
    pub downloads: Vec<Download>,
}

/// Another download that matches a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Other {
    /// Its id.
    pub id: Text,
    /// Its name.
    pub name: Text,
    /// The layer or manifest of an image.
    pub part: Option<Text>,
    /// How it stands.
    pub state: State,
}

/// One download on all hosts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Explained {
    /// How the reply came about.
    pub asked: Asked,
    /// The sum of the hosts.
    pub download: Download,
    /// The number of slices in a map.
    pub cells: usize,
    /// The copies of each slice on all hosts.
    pub copies: Vec<f64>,
    /// The hosts that have a part in it.
    pub host_count: u64,
    /// The first of them: the chosen one, then by state.
    pub hosts: Vec<Run>,
    /// Other downloads that match the name.
    pub others: Vec<Other>,
}
