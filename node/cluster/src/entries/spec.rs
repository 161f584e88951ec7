//! What an operator wants of a job: which content, and on which hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use dfnode_api::sources::RepositoryId;
use dfnode_node::store::ProtectedFrom;
use dfnode_record::Entry;
use dfnode_source::shared_image_names::shown;
use serde::{Deserialize, Serialize};

use super::share::Share;
use crate::error::printable;

/// What an operator wants. A preheater may set every field that the record's rule for that role does not refuse.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct Spec {
    /// The images, files and folders, without logins and queries.
    pub(crate) names: Vec<String>,
    /// Those of them that were typed without their revision or owner, as they were typed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) typed: Vec<String>,
    /// What else selects the content of each name. The last one stands for all further names. Release 2059bc71 writes none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) variants: Vec<ContentVariant>,
    /// The upstream hub's repositories instead of which it has taken the vendor's. Releases up to 0.5.0 write none.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) bypassed: BTreeSet<RepositoryId>,
    /// The flags that select files and platforms, in one spelling. Releases up to b56eb0df write none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) filters: String,
    pub(crate) is_pin: bool,
    /// Whether other clusters may have the files.
    pub(crate) is_exported: bool,
    /// For how long it keeps access to hubs' repositories. This is only shown; the pin's notes decide.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) keep_access_seconds: Option<u64>,
    /// Whether it is a pin that was made without any credential. Releases up to 0.3.0 do not say.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_public: bool,
    pub(crate) hosts: HostSelector,
    /// In milliseconds since 1970.
    pub(crate) created: u64,
    /// When the newest member was set up, if its clock puts that after `created`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) newest_member: Option<u64>,
    /// The signed ends of the pins that this one replaces. They enter the record once it is ready.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) ends: Vec<Arc<Entry>>,
    /// If `dfnode apply` has made this pin, the hash of what its file says about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) wish: Option<String>,
    /// Only a preheat is marked so. A pin is deleted.
    pub(crate) is_cancelled: bool,
    /// The user's share that this pin keeps. Then no operator has written it.
    #[serde(skip)]
    pub(crate) share: Option<Box<Share>>,
}

/// What selects the content of a name, although the name does not show it. Each field is a hash, or empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ContentVariant {
    /// The query without its signature, the version of an object, and the end of a long name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) rest: String,
    /// The server of a store or hub.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) endpoint: String,
    /// The headers and options that give the request a task of its own.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) request: String,
}

/// Which hosts hold the files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HostSelector {
    /// So many of the matching hosts, or all.
    pub(crate) count: Option<usize>,
    /// Whether the count is for each zone.
    pub(crate) is_per_zone: bool,
    pub(crate) names: BTreeSet<String>,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) zone: Option<String>,
}

impl Spec {
    /// What the job's files are safe from while it runs. A preheat promises nothing, so `rm` may remove them.
    pub(crate) const fn protection(&self) -> ProtectedFrom {
        if self.is_pin {
            ProtectedFrom::Removal
        } else {
            ProtectedFrom::Eviction
        }
    }

    /// Each name with its variant, if that is known.
    pub(crate) fn with_variants(&self) -> impl Iterator<Item = (&String, Option<&ContentVariant>)> {
        let variant = |at: usize| self.variants.get(at).or_else(|| self.variants.last());
        let names = self.names.iter().enumerate();
        names.map(move |(at, name)| (name, variant(at)))
    }

    /// Gives each name its variant.
    pub(crate) fn set_variants(&mut self, mut variants: Vec<ContentVariant>) {
        while matches!(&variants[..], [.., one, other] if one == other) {
            variants.pop();
        }
        self.variants = variants;
    }

    /// The first name, and the number of further ones.
    pub(crate) fn name(&self) -> String {
        match &self.names[..] {
            [] => String::new(),
            [first, rest @ ..] if rest.is_empty() || self.share.is_some() => shown(first),
            [first, rest @ ..] => format!("{} and {} more", shown(first), rest.len()),
        }
    }
}

impl fmt::Display for HostSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words = vec![match self.count {
            Some(1) => "1 host".to_owned(),
            Some(count) => format!("{count} hosts"),
            None if self.names.is_empty() => "all hosts".to_owned(),
            None => self.names.iter().cloned().collect::<Vec<_>>().join(","),
        }];
        words.extend(
            self.labels
                .iter()
                .map(|(key, value)| format!("with {key}={value}")),
        );
        words.extend(self.zone.iter().map(|zone| format!("in zone {zone}")));
        words.extend(self.is_per_zone.then(|| "in every zone".to_owned()));
        f.write_str(&printable(&words.join(" ")))
    }
}
