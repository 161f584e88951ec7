//! Keeps a daemon's key in its data folder, so that a plain `dfnode run` returns to the same cluster.

use dfnode_node::Handle;
use dfnode_node::cluster_key::{ClusterKeys, KeyLookup, KeyOrigin};
use tracing::{info, warn};

use super::{Membership, lookup_of};
use crate::config::{Settings, read_file};

/// A key that a plain `dfnode run` would not find.
#[derive(Debug)]
pub(crate) struct KeyToSave {
    keys: ClusterKeys,
    plain: KeyLookup,
    replaces_another: bool,
}

impl KeyToSave {
    /// Returns the key to remember, if any. A key from the variable is never written to disk.
    pub(crate) fn of(membership: &Membership, settings: &Settings) -> Option<Self> {
        let Membership::Keyed(keys, KeyOrigin::File(_)) = membership else {
            return None;
        };
        let named = settings.values.cluster_key.as_ref()?;
        let usual_settings = || read_file(None).ok().flatten();
        if !settings.flags.is_isolated
            && usual_settings().is_some_and(|usual| usual.cluster_key.as_ref() == Some(named))
        {
            return None;
        }
        let mut plain = lookup_of(None, settings);
        plain.variable = None;
        let replaces_another = match plain.find() {
            Ok(Some((found, _))) if found == *keys => return None,
            Ok(None) => false,
            Ok(Some(_)) | Err(_) => true,
        };
        Some(Self {
            keys: keys.clone(),
            plain,
            replaces_another,
        })
    }

    /// Saves the key. It replaces another only when `node` has a peer, so that a failed join changes nothing.
    pub(crate) fn remember(self, node: Handle) {
        if !self.replaces_another {
            return self.save();
        }
        tokio::spawn(async move {
            node.joined().await;
            drop(tokio::task::spawn_blocking(move || self.save()).await);
        });
    }

    fn save(&self) {
        let data = self.plain.data.display();
        match self.plain.remember(&self.keys) {
            Ok(()) => info!(%data, "saved the cluster key, so later starts do not need to name it"),
            Err(error) => {
                warn!(%data, %error, "cannot remember the cluster key; name it at the next start too");
            }
        }
    }
}
