//! The check before an uninstallation. Without the driver, a pod with one of its volumes could never end.

use anyhow::ensure;
use dfnode_daemon::kubernetes::Api;

use super::api_lists::{items, metadata, page};

/// How many pods the message names.
const MAX_NAMED: usize = 20;

/// Fails if a pod that has not ended has a volume of `driver`.
pub(super) async fn check(api: &Api, driver: &str) -> anyhow::Result<()> {
    let (mut users, mut next) = (Vec::new(), String::new());
    loop {
        let query = [
            (
                "fieldSelector",
                "status.phase!=Succeeded,status.phase!=Failed",
            ),
            ("limit", "200"),
            ("continue", next.as_str()),
        ];
        let pods = page(api, "pods", &query).await?;
        for pod in items(&pods["items"]) {
            if items(&pod["spec"]["volumes"]).any(|it| it["csi"]["driver"] == driver) {
                users.push(format!(
                    "{}/{}",
                    metadata(pod, "namespace"),
                    metadata(pod, "name")
                ));
            }
        }
        metadata(&pods, "continue").clone_into(&mut next);
        if next.is_empty() || users.len() > MAX_NAMED {
            break;
        }
    }
    let more = if users.len() > MAX_NAMED {
        " and more"
    } else {
        ""
    };
    users.truncate(MAX_NAMED);
    ensure!(
        users.is_empty(),
        "only the driver {driver} can unmount the volumes of these pods: {}{more}; delete them, and uninstall again",
        users.join(", ")
    );
    Ok(())
}
