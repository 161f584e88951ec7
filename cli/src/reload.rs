//! `dfnode reload`: asks the daemon to read its configuration file again.

use dfnode_daemon::reload::Reload;
use dfnode_node::get::Role;

use crate::args::ListArgs;
use crate::exit::{Exit, Failure};
use crate::{client, print};

/// `dfnode reload`.
pub(crate) async fn command(args: &ListArgs) -> Result<Exit, Failure> {
    let (_, mut client) = client::node(&args.data_dir).await?;
    if client.status().await?.role == Role::Embedded {
        let what = "this is the temporary node of a `dfnode get`; only a node started with `dfnode run` can reload its configuration";
        return Err(Failure::new(Exit::Other, anyhow::anyhow!(what)));
    }
    let changes = client.call(&Reload).await??.map_err(Failure::usage)?;
    if args.json {
        return print::json(&changes);
    }
    print::warnings(&changes.warnings);
    print::line(changes.lines().join("\n"))
}
