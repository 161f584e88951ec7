//! `dfnode exec`: runs a program with the variables that make it use this host's node.

mod bundle;
mod child;
pub(crate) mod env;
pub(crate) mod summary;
pub(crate) mod variables;

use std::time::Duration;

use dfnode_proxy::{ShowTools, ShowUsage, ToolsView, Usage};
use tokio::net::TcpStream;
use tokio::time::timeout;

use self::variables::Plan;
use crate::args::{DataDirArgs, ExecArgs};
use crate::exit::{Exit, Failure};
use crate::{client, print};

/// How long a node may take to answer before the program runs without it.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs the program, and ends this process as that one ended.
pub(crate) async fn command(args: &ExecArgs) -> Result<Exit, Failure> {
    bundle::hide_copied_secrets();
    let plan = ask_node(&args.data_dir).await;
    let plan = match plan.and_then(|view| Plan::for_this_process(&view)) {
        Ok(plan) => plan,
        Err(why) => {
            print::note(format!("dfnode: nothing is shared, because {why}"));
            child::replace_this_process(&args.command)
        }
    };
    for limit in &plan.limits {
        print::note(format!("dfnode: {limit}"));
    }
    let before = usage(&args.data_dir).await;
    let ending = child::run(&args.command, &plan.variables).await;
    if !args.quiet {
        let lines = match before.zip(usage(&args.data_dir).await) {
            Some((before, after)) => summary::lines(&after.since(&before)),
            None => vec!["the node has stopped answering; see `dfnode doctor`".to_owned()],
        };
        for line in lines {
            print::note(format!("dfnode: {line}"));
        }
    }
    ending.repeat()
}

/// Returns what the node's proxy offers, or why it cannot be used.
async fn ask_node(data_dir: &DataDirArgs) -> Result<ToolsView, String> {
    let asking = async {
        let node = client::node(data_dir).await;
        let (_, mut client) = node.map_err(|failure| format!("{:#}", failure.error))?;
        let mut request = ShowTools::default();
        request.wants_authority = true;
        let view = client.call(&request).await.ok().and_then(Result::ok);
        let view = view.ok_or("the node has no proxy, or is too old; see `dfnode doctor`")?;
        // A container may have the node's socket, but not its network.
        match TcpStream::connect(view.proxy).await {
            Ok(_) => Ok(view),
            Err(error) => Err(format!(
                "the node's proxy at {} cannot be reached from here: {error}",
                view.proxy
            )),
        }
    };
    let silent = |_| Err("the node does not answer; see `dfnode doctor`".to_owned());
    timeout(NODE_TIMEOUT, asking).await.unwrap_or_else(silent)
}

async fn usage(data_dir: &DataDirArgs) -> Option<Usage> {
    let asking = async {
        let (_, mut client) = client::node(data_dir).await.ok()?;
        client.call(&ShowUsage::default()).await.ok()?.ok()
    };
    timeout(NODE_TIMEOUT, asking).await.ok()?
}
