//! Says which step of an engine's setup is missing, and stops saying so once it is done.

use std::path::Path;

use tokio::task::spawn_blocking;

use crate::bypass::Bypass;
use crate::intercept::host_trust::HostTrust;
use crate::shared::ProxyContext;

/// Looks at the host again, and updates the tunnelled engines and the list of losses. `shared` is the main listener's.
pub(crate) async fn review(shared: &ProxyContext) {
    let Some(leaves) = shared.leaves() else {
        return;
    };
    for user in shared.distrust.users_of_engines() {
        let pem = leaves.ca().pem().to_owned();
        let reading = spawn_blocking(move || HostTrust::read(Path::new("/"), user, &pem));
        if let Ok(trust) = reading.await {
            shared.distrust.update(user, trust);
        }
    }
    let mut missing = shared.distrust.missing_steps();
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
