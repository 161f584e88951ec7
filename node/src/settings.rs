//! The settings that can change while a node runs.
//!
//! Code that reads its setting where it uses it, from `SharedHandles::settings` or [`Handle::settings`], follows every
//! change by itself. State that derives from a setting is updated where the driver handles `Command::SettingsChanged`.
//!
//! [`Handle::settings`]: crate::Handle::settings

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use dfnode_api::sources::SourceSettings;
use dfnode_base::limits::ByteRate;
use dfnode_credentials::NodeKey;
use dfnode_source::ConnectionCaps;
use dfnode_store::{DEFAULT_SHARE_SPACE, Portion, StoreConfig};
use dfnode_transport::discovery::JoinTarget;
use serde::de::{IntoDeserializer as _, value};
use serde::{Deserialize, Serialize};
use url::Url;

use crate::config::Config;

/// Which images the proxy serves from the cluster while their registry is down.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum OutagePulls {
    /// None.
    Off,
    /// Those that the registry gave without a login. A tag has the digest that this host last resolved.
    #[default]
    Public,
    /// Private ones too, to any client. A tag has the digest that any member last resolved.
    All,
}

impl FromStr for OutagePulls {
    type Err = value::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::deserialize(text.into_deserializer())
    }
}

/// Declares [`Settings`]. An entry reads `getter, setter: Type = value at the start;`.
macro_rules! settings {
    (|$config:ident| $($(#[$doc:meta])* $field:ident, $setter:ident: $kind:ty = $first:expr;)+) => {
        /// The settings that [`Handle::update`](crate::Handle::update) changes in a running node.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct Settings {
            $($field: $kind,)+
        }

        impl Settings {
            /// The settings with which a node of this configuration starts.
            pub fn of($config: &Config) -> Self {
                Self { $($field: $first,)+ }
            }

            $(
                $(#[$doc])*
                pub fn $field(&self) -> $kind {
                    Clone::clone(&self.$field)
                }

                #[doc = concat!("Sets [`", stringify!($field), "`](Self::", stringify!($field), ").")]
                pub fn $setter(&mut self, value: $kind) {
                    self.$field = value;
                }
            )+
        }
    };
}

settings! { |config|
    /// The rate limit for the whole node, in each direction.
    total_limit, set_total_limit: Option<ByteRate> = config.limits.total;
    /// The rate limit for each download whose caller sets none.
    task_limit, set_task_limit: Option<ByteRate> = config.limits.task;
    /// How long a validation by the source stays fresh, unless the caller overrides it.
    max_age, set_max_age: Duration = config.max_age;
    /// Whether blocks for peers are compressed where the link is the limit. Default: yes.
    compresses, set_compresses: bool = true;
    /// Which images the proxy serves while their registry is down.
    outage_pulls, set_outage_pulls: OutagePulls = OutagePulls::Public;
    /// The cache's limits. Unused files beyond them are evicted within seconds. The number of writers stays.
    store, set_store: StoreConfig = config.store.clone();
    /// Whether the cache also shrinks when other programs leave less than its floor free. Default: no.
    shrinks_to_floor, set_shrinks_to_floor: bool = false;
    /// The part of the disk for which a cache that shrinks evicts idle files, if that is more than its floor. Default: 0%.
    idle_floor, set_idle_floor: Portion = Portion::Percent(0);
    /// The part of the cache's space that users' shares may take. Default: 50%.
    share_space, set_share_space: Portion = DEFAULT_SHARE_SPACE;
    /// Whether a daemon writes large files straight into outputs, and keeps no copy of its own. Default: no.
    writes_outputs, set_writes_outputs: bool = false;
    /// The members to join. Removing one does not part the node from its cluster.
    join, set_join: Vec<JoinTarget> = config.join.clone();
    /// A file of members to join.
    join_file, set_join_file: Option<PathBuf> = config.join_file.clone();
    /// Whether every name at the upstream for `hf://` means Hugging Face's model. Default: no.
    hub_upstream_is_mirror, set_hub_upstream_is_mirror: bool = false;
    /// Whether every name at the upstream for `modelscope://` means ModelScope's model. Default: no.
    modelscope_upstream_is_mirror, set_modelscope_upstream_is_mirror: bool = false;
    /// The node's own keys for stores and hubs, by name. Default: none.
    source_keys, set_source_keys: BTreeMap<String, NodeKey> = BTreeMap::new();
    /// The mounts that are the same on every host, so that their files are shared. Default: none.
    shared_mounts, set_shared_mounts: Vec<PathBuf> = Vec::new();
    /// The folders of stores and hubs whose files all have the same readers. Each URL is normalized, and ends in `/`. Default: none.
    same_readers, set_same_readers: Vec<Url> = Vec::new();
}

impl Settings {
    pub(crate) fn connection_caps(&self) -> Option<ConnectionCaps> {
        let mut tables: Vec<_> = self.source_keys().into_values().collect();
        tables.retain(|it| it.connections.is_some());
        if tables.is_empty() {
            return None;
        }
        let cap_of = move |url: &Url| tables.iter().filter_map(|it| it.connections_for(url)).min();
        Some(Box::new(cap_of))
    }

    pub(crate) fn of_sources(&self) -> SourceSettings {
        SourceSettings {
            keys: self.source_keys(),
            shared_mounts: self.shared_mounts(),
            max_age: self.max_age,
            hub_upstream_is_mirror: self.hub_upstream_is_mirror,
            modelscope_upstream_is_mirror: self.modelscope_upstream_is_mirror,
        }
    }
}
