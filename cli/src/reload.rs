//! `dfnode reload`: asks the daemon to read its configuration file again.

use dfnode_daemon::reload::ReloadRequest;
use dfnode_node::get::Role;

use crate::args::NodeCommandArgs;
use crate::exit::{Exit, ExitError};
use crate::{client, print};

/// `dfnode reload`.
pub(crate) async fn command(args: &NodeCommandArgs) -> Result<Exit, ExitError> {
    let (_, mut client) = client::node(&args.data_dir).await?;
    if client.status().await?.role == Role::Embedded {
        let what = "this is the temporary node of a `dfnode get`; only a node started with `dfnode run` can reload its configuration";
        return Err(ExitError::new(Exit::Other, anyhow::anyhow!(what)));
    }
    let reloaded = client.call(&ReloadRequest).await??;
    let changes = reloaded.map_err(with_advice).map_err(ExitError::usage)?;
    if args.json {
        return print::json(&changes);
    }
    print::warnings(&changes.warnings);
    print::line(changes.lines().join("\n"))
}

/// Only the service's own reload has a step that runs as root.
fn with_advice(mut error: String) -> String {
    if error.contains("/etc/dfnode/") && error.contains("Permission denied") {
        error.push_str("; if the node is systemd's service, run `systemctl reload dfnode`, which gives it access to new files in /etc/dfnode");
    }
    error
}
