//! Says which step of an engine's setup is missing, and stops saying so once it is done.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::intercept::host_trust::HostTrust;
use crate::intercept::rejections::STEP_MEMORY;
use crate::origin::Authority;

/// Maximum number of pairs of registry and user whose pulls without an authority are remembered.
const MAX_EARLY_PULLS: usize = 256;

/// When an engine of each user last pulled from each registry without an authority, and how the host last looked.
type EarlyPulls = BTreeMap<(Authority, u32), (Instant, HostTrust)>;

/// What one review leaves for the next.
#[derive(Default)]
pub(crate) struct SetupCheckState {
    /// When the last one began. It is locked while one runs.
    began: Arc<tokio::sync::Mutex<Option<Instant>>>,
    early_pulls: Mutex<EarlyPulls>,
}

impl SetupCheckState {
    /// Records a pull without an authority. A daemon that runs now cannot know the one that is made later.
    pub(crate) async fn note_early_pull(&self, host: &Authority, user: u32) {
        let key = (host.clone(), user);
        {
            let mut pulls = self.early_pulls.lock();
            if let Some((last, _)) = pulls.get_mut(&key) {
                *last = Instant::now();
                return;
            }
            if pulls.len() >= MAX_EARLY_PULLS {
                return;
            }
            pulls.insert(key.clone(), (Instant::now(), HostTrust::default()));
        }
        let reading = spawn_blocking(move || HostTrust::of_daemons(Path::new("/"), user));
        let trust = reading.await.unwrap_or_default();
        self.early_pulls
            .lock()
            .entry(key)
            .and_modify(|it| it.1 = trust);
    }

    /// Records that a client of `user` has accepted the certificate for `host`.
    pub(crate) fn note_request(&self, host: &Authority, user: u32) {
        self.early_pulls.lock().remove(&(host.clone(), user));
    }

    /// What the daemons of `user` that pulled without an authority still lack.
    fn next_steps(&self, user: u32, now: HostTrust) -> Vec<(Authority, Bypass)> {
        let mut steps = Vec::new();
        self.early_pulls
            .lock()
            .retain(|(host, owner), (last, trust)| {
                if *owner != user {
                    return true;
                }
                let before = std::mem::replace(trust, now);
                let is_missing = before.has_daemon()
                    && now.has_daemon()
                    && !now.has_mended(before)
                    && last.elapsed() < STEP_MEMORY;
                if is_missing {
                    steps.push((host.clone(), now.missing_step()));
                }
                is_missing
            });
        steps
    }
}

/// Looks at the host again, and updates the tunnelled engines and the list of losses. `shared` is the main listener's.
///
/// One review runs at a time, even if its caller gives up. It serves all callers that came before it began.
pub(crate) async fn review(shared: &Arc<ProxyContext>) {
    let came = Instant::now();
    let mut began = Arc::clone(&shared.reviews.began).lock_owned().await;
    if *began > Some(came) {
        return;
    }
    *began = Some(Instant::now());
    let shared = Arc::clone(shared);
    let reviewing = spawn_blocking(move || {
        review_blocking(&shared);
        drop(began);
    });
    let _ = reviewing.await;
}

fn review_blocking(shared: &ProxyContext) {
    let Some(leaves) = shared.leaves() else {
        return;
    };
    let mut users = shared.distrust.users_of_engines();
    users.extend(shared.reviews.early_pulls.lock().keys().map(|it| it.1));
    let mut missing = Vec::new();
    for user in users {
        let trust = HostTrust::read(Path::new("/"), user, leaves.ca().pem());
        shared.distrust.update(user, trust);
        missing.extend(shared.reviews.next_steps(user, trust));
    }
    missing.extend(shared.distrust.missing_steps());
    for (host, _) in &mut missing {
        *host = shared.client.hosts.public_name(host);
    }
    let steps = [
        Bypass::NoAuthority,
        Bypass::NotInstalled,
        Bypass::NotRestarted,
    ];
    shared
        .bypasses
        .end(|host, why| steps.contains(&why) && !missing.contains(&(host.clone(), why)));
    for (host, why) in missing {
        shared.bypasses.announce(&host, why);
    }
}
