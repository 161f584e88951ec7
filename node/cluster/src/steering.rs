//! Starts and stops the steering of one daemon.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_node::hooks::Api;
use dfnode_node::identity::{Identity, IdentityError};
use dfnode_node::ops::Principal;
use dfnode_node::{Handle, Warning};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::actor::Actor;
use crate::api::Routes;
use crate::commands::settings::{self, ClusterSettings};
use crate::commands::{self, blocks};
use crate::context::{Config, NodeSigner, Shared};
use crate::jobs::{self, Jobs};
use crate::members::roster;
use crate::record::audit::Audit;
use crate::record::saved::Saved;
use crate::record::sync;
use crate::view::{self, View};

/// The pause between two writes of the record's file.
const SAVE_PAUSE: Duration = Duration::from_secs(1);
/// How long a stop waits for the disk.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The steering of a running daemon. Dropping it stops it.
pub struct Steering {
    shared: Arc<Shared>,
    changes: watch::Receiver<()>,
    settings: ClusterSettings,
    /// The node serves the routes while this lives.
    _api: Arc<dyn Api>,
}

impl Steering {
    /// Starts beside a node that was given the [policy](Saved::policy) of `saved`.
    ///
    /// # Errors
    /// If the node's key cannot be read again.
    pub async fn start(saved: Saved, config: Config, node: Handle) -> Result<Self, IdentityError> {
        let Saved {
            data,
            record,
            file,
            zone,
            ..
        } = saved;
        let settings = settings::in_effect(&record, &zone);
        let shared = Arc::new(Shared {
            identity: NodeSigner(Identity::load_or_create(&data)?),
            node,
            config: watch::Sender::new(config),
            record: Mutex::new(record),
            changes: watch::Sender::new(()),
            roster: watch::Sender::default(),
            jobs: Jobs::default(),
            offers: crate::shares::Offers::default(),
            publishing: tokio::sync::Mutex::default(),
            removals: Mutex::default(),
            audit: Audit::new(&data),
            view: View::load(&data),
            file,
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        });
        roster::start(&shared, &data).await;
        crate::members::log::start(&shared);
        jobs::start(&shared);
        crate::shares::start(&shared);
        sync::start(&shared);
        view::start(&shared);
        commands::offer_all(&shared);
        shared.spawn(blocks::enforce(Arc::clone(&shared)));
        shared.spawn(save_changes(
            Arc::clone(&shared),
            shared.changes.subscribe(),
        ));
        let api: Arc<dyn Api> = Arc::new(Routes::new(Arc::clone(&shared)));
        shared.node.hooks().serve_api(&api);
        Ok(Self {
            changes: shared.changes.subscribe(),
            shared,
            settings,
            _api: api,
        })
    }

    /// Applies the host's changed settings.
    pub fn update(&self, config: Config) {
        let shared = &self.shared;
        shared
            .node
            .hooks()
            .policy()
            .set_removals_need_role(!config.admins.is_empty());
        shared
            .record()
            .set_admins(unix_millis(), config.admins.clone());
        shared.config.send_replace(config);
        shared.changes.send_replace(());
    }

    /// Waits until the cluster's settings for this host change, and returns them.
    ///
    /// # Cancel safety
    /// Dropping the future loses no change.
    pub async fn changed_settings(&mut self) -> ClusterSettings {
        loop {
            // This cannot fail, because `shared` has the sender.
            let _ = self.changes.changed().await;
            let roster = self.shared.roster();
            let settings = settings::in_effect(&self.shared.record(), roster.own_zone());
            if settings != self.settings {
                self.settings.clone_from(&settings);
                return settings;
            }
        }
    }

    /// Returns a function that lists this host's problems with pins and with the record.
    pub fn warnings(&self) -> impl Fn(Principal) -> Vec<Warning> + Send + Sync + 'static + use<> {
        let shared = Arc::downgrade(&self.shared);
        move |who| {
            let all = |shared: Arc<Shared>| {
                let sight = Actor::local(who, None).sight(&shared);
                [shared.jobs.warnings(sight), sync::warnings(&shared)].concat()
            };
            shared.upgrade().map(all).unwrap_or_default()
        }
    }

    /// Ends all jobs' work on this host, and saves the record and the history of traffic.
    pub async fn stop(self) {
        self.shared.stop.cancel();
        self.shared.tasks.close();
        let stopping = async {
            self.shared.tasks.wait().await;
            self.shared.save().await;
            view::save(&self.shared).await;
        };
        let _ = timeout(STOP_TIMEOUT, stopping).await;
    }
}

impl Drop for Steering {
    fn drop(&mut self) {
        self.shared.stop.cancel();
    }
}

impl fmt::Debug for Steering {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Steering(…)")
    }
}

async fn save_changes(shared: Arc<Shared>, mut changes: watch::Receiver<()>) {
    loop {
        shared.save().await;
        sleep(SAVE_PAUSE).await;
        tokio::select! {
            _ = changes.changed() => {}
            () = shared.audit.has_lines() => {}
        }
    }
}
