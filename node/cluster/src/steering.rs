//! Starts and stops the steering of one daemon.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dfnode_node::identity::{Identity, IdentityError};
use dfnode_node::ops::Principal;
use dfnode_node::{Handle, Warning};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::child_clusters::ChildContext;
use crate::command_author::Actor;
use crate::context::{Config, Context};
use crate::entries::setting::{self, AppliedSetting, ClusterSettings, NotAppliedReason};
use crate::handler_state::HandlerState;
use crate::members::Members;
use crate::record::file_format::SavedRecord;
use crate::record::{self, RecordStore, sync};
use crate::view::{View, problems};
use crate::volumes::Volumes;
use crate::{commands, jobs, shares};

/// How long a stop waits for the disk.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The steering of a running daemon. Dropping it stops it.
pub struct Steering {
    cx: Arc<Context>,
    parts: Arc<HandlerState>,
    changes: watch::Receiver<()>,
    settings: ClusterSettings,
}

impl Steering {
    /// Starts beside a node that was given the [policy](SavedRecord::policy) of `saved`. `node_labels` are the host's labels in
    /// Kubernetes.
    ///
    /// # Errors
    /// If the node's key cannot be read again.
    #[dfnode_base::compiled_once]
    pub async fn start(
        saved: SavedRecord,
        config: Config,
        node_labels: BTreeMap<String, String>,
        node: Handle,
    ) -> Result<Self, IdentityError> {
        let (data, settings) = (saved.data.clone(), saved.settings());
        let identity = Identity::load_or_create(&data)?;
        let cx = Arc::new(Context {
            node,
            config: watch::Sender::new(config),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        });
        let members = Members::start(Arc::clone(&cx), &data, node_labels).await;
        let record = RecordStore::new(members, identity, saved);
        let (changes, jobs) = (record.subscribe(), jobs::start(&record, &data));
        record::start(&record);
        let parts = Arc::new(HandlerState {
            volumes: Volumes::start(&jobs, &data),
            shares: shares::start(&jobs, &data),
            view: View::start(&jobs, data),
            children: ChildContext::new(Arc::clone(&jobs)),
            jobs,
            record,
        });
        // The shares' upkeep must have seen the holds that the first plan ends.
        Box::pin(jobs::retention::start(&parts.jobs)).await;
        problems::offer_metrics(&parts.view);
        cx.node.offer_rows(commands::rows(&Arc::downgrade(&parts)));
        Ok(Self {
            cx,
            parts,
            changes,
            settings,
        })
    }

    /// Applies the host's changed settings.
    pub fn update(&self, config: Config) {
        self.parts.record.set_admins(config.admins.clone());
        self.cx.config.send_replace(config);
    }

    /// Notes that the host could not apply the last [changed settings](Self::changed_settings).
    pub fn report_unusable(&self, why: &str) {
        self.cx.config.send_modify(|config| {
            let before = std::mem::take(&mut config.followed);
            for setting in self.settings.values().cloned() {
                let obstacle = match before.iter().find(|it| it.setting == setting) {
                    Some(unchanged) => unchanged.obstacle.clone(),
                    None => Some(NotAppliedReason::Unusable {
                        why: why.to_owned(),
                    }),
                };
                config.followed.push(AppliedSetting { setting, obstacle });
            }
        });
    }

    /// Returns the channel that takes the host's changed labels in Kubernetes.
    pub fn node_labels(&self) -> watch::Sender<BTreeMap<String, String>> {
        self.parts.record.members.node_labels.clone()
    }

    /// Waits until the cluster's settings for this host change, and returns them.
    ///
    /// # Cancel safety
    /// Dropping the future loses no change.
    pub async fn changed_settings(&mut self) -> ClusterSettings {
        loop {
            // This cannot fail, because `parts` has the sender.
            let _ = self.changes.changed().await;
            let roster = self.parts.record.members.roster();
            let settings = setting::in_effect(&self.parts.record.lock(), roster.own_zone());
            if settings != self.settings {
                self.settings.clone_from(&settings);
                return settings;
            }
        }
    }

    /// Returns a function that lists this host's problems with pins and with the record.
    pub fn warnings(&self) -> impl Fn(Principal) -> Vec<Warning> + Send + Sync + 'static + use<> {
        let parts = Arc::downgrade(&self.parts);
        move |who| {
            let all = |parts: Arc<HandlerState>| {
                let sight = Actor::local(who, None).sight(&parts.record);
                [
                    parts.jobs.warnings(sight),
                    sync::warnings(&parts.record),
                    parts.record.unapplied.warnings(),
                ]
                .concat()
            };
            parts.upgrade().map_or_default(all)
        }
    }

    /// Ends all jobs' work on this host, and saves the record and the history of traffic. The holds stay.
    pub async fn stop(self) {
        self.cx.stop.cancel();
        self.cx.tasks.close();
        let stopping = async {
            self.cx.tasks.wait().await;
            // A failure is logged.
            let _ = self.parts.record.save().await;
            self.parts.view.history.save().await;
        };
        let _ = timeout(STOP_TIMEOUT, stopping).await;
    }
}

impl Drop for Steering {
    fn drop(&mut self) {
        self.cx.stop.cancel();
    }
}

impl fmt::Debug for Steering {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Steering(…)")
    }
}
