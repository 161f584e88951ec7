//! What follows from a node's options.

use std::collections::BTreeSet;
use std::path::PathBuf;

use dfnode_cluster::PublicKey;
use dfnode_node::{Config, OutagePulls, Settings};
use dfnode_proxy::Tools;

use super::NodeArgs;
use super::folder::FolderOrOff;
use crate::config::absolute;

impl NodeArgs {
    /// The keys that `dfnode reload` applies. All others need a restart.
    pub(crate) const LIVE: &[&str] = &[
        "join",
        "join-file",
        "no-compression",
        "total-limit",
        "local-limit",
        "child-limit",
        "cache-size",
        "keep-free",
        "cache-ttl",
        "drain-timeout",
        "max-age",
        "registry",
        "proxy-rule",
        "hub-upstream",
        "modelscope-upstream",
        "store",
        "packages",
        "outage-pulls",
        "log-level",
        "shared-mount",
        "source",
        "host-name",
        "label",
        "admin-key",
        "api-upstream",
    ];

    /// The defaults that follow neither from the host nor from the library, for `dfnode config print`.
    pub(crate) fn constant_defaults() -> Self {
        Self {
            no_mdns: Some(false),
            no_hard_links: Some(false),
            open: Some(false),
            no_compression: Some(false),
            standard_tls: Some(false),
            packages: Some(false),
            outage_pulls: Some(OutagePulls::default()),
            containerd_root: Some(FolderOrOff::of_containerd()),
            ..Self::default()
        }
    }

    /// The root folder of the containerd whose layers the node offers.
    pub(crate) fn containerd_root(&self) -> Option<PathBuf> {
        let named = self.containerd_root.clone();
        named.unwrap_or_else(FolderOrOff::of_containerd).0
    }

    /// The keys of the admins.
    pub(crate) fn admins(&self) -> BTreeSet<PublicKey> {
        self.admin_key.iter().copied().collect()
    }

    /// What the proxy shares besides images.
    pub(crate) fn tools(&self) -> Tools {
        let mut tools = Tools::default();
        tools.hub.clone_from(&self.hub_upstream);
        tools.modelscope.clone_from(&self.modelscope_upstream);
        tools.stores.clone_from(&self.store);
        tools.packages = self.packages == Some(true);
        tools
    }

    /// Returns the live settings of a node with these values. `config` carries those that it has fields for.
    pub(crate) fn live(&self, config: &Config) -> Settings {
        let mut settings = Settings::of(config);
        settings.set_compresses(self.no_compression != Some(true));
        settings.set_writes_outputs(self.no_hard_links != Some(true));
        settings.set_shrinks_to_floor(self.keep_free.is_some());
        settings.set_outage_pulls(self.outage_pulls.unwrap_or_default());
        settings.set_source_keys(self.source.clone());
        settings.set_shared_mounts(
            self.shared_mount
                .iter()
                .map(|mount| absolute(mount))
                .collect(),
        );
        settings
    }
}
