//! `dfnode exec`: runs a program with the variables that make it use this host's node.

mod ca_bundle;
mod child;
mod embedded_node;
pub(crate) mod env_command;
pub(crate) mod summary;
pub(crate) mod variables;

use std::path::Path;
use std::time::Duration;

use dfnode_node::get::Role;
use dfnode_proxy::{ShowTools, ShowUsage, ToolsView, Usage};
use tokio::net::TcpStream;
use tokio::time::timeout;

use self::embedded_node::SharedNodeGuard;
use self::variables::EnvPlan;
use crate::args::{DataDirArgs, ExecArgs};
use crate::exit::{Exit, ExitError};
use crate::find_node::SearchScope;
use crate::{client, print, wait_for_daemon};

/// How long a node may take to answer before the program runs without it.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs the program, and ends this process as that one ended.
pub(crate) async fn command(args: &ExecArgs) -> Result<Exit, ExitError> {
    ca_bundle::hide_copied_secrets();
    let mut data_dir = DataDirArgs {
        data: args.node.data.clone(),
    };
    let config = args.node.config.as_deref();
    let mut view = ask_node(&data_dir, config).await;
    let mut own = None;
    if view.is_err() && !has_daemon(&data_dir, config).await {
        match Box::pin(SharedNodeGuard::start(&args.node)).await {
            Ok(Some(node)) => {
                data_dir.data = Some(node.folder().to_owned());
                view = ask_node(&data_dir, config).await;
                own = Some(node);
            }
            Ok(None) => {}
            Err(failure) => view = Err(format!("no node could start: {:#}", failure.error)),
        }
    }
    let (proxy, mut plan) =
        match view.and_then(|it| Ok((it.proxy, EnvPlan::for_this_process(&it)?))) {
            Ok(planned) => planned,
            Err(why) => {
                print::note(format!("dfnode: nothing is shared, because {why}"));
                if let Some(node) = own {
                    Box::pin(node.stop()).await;
                }
                child::replace_this_process(&args.command)
            }
        };
    for limit in &plan.limits {
        print::note(format!("dfnode: {limit}"));
    }
    let before = usage(&data_dir, config).await;
    let ending = if let Some(node) = &mut own {
        let folder = node.folder().display().to_string();
        plan.variables.push(("DFNODE_DATA", folder));
        tokio::select! {
            // The port is reserved before the program starts.
            biased;
            never = Box::pin(node.keep_running(proxy)) => match never {},
            ending = child::run(&args.command, &plan.variables) => ending,
        }
    } else {
        child::run(&args.command, &plan.variables).await
    };
    if !args.quiet {
        let lines = match before.zip(usage(&data_dir, config).await) {
            Some((before, after)) => summary::lines(&after.since(&before)),
            None => vec!["the node has stopped answering; see `dfnode doctor`".to_owned()],
        };
        for line in lines {
            print::note(format!("dfnode: {line}"));
        }
    }
    if let Some(node) = own {
        Box::pin(node.serve_others(ending.is_success(), args.quiet)).await;
        Box::pin(node.stop()).await;
    }
    ending.repeat()
}

/// Whether a daemon runs here, even one that does not answer.
async fn has_daemon(data_dir: &DataDirArgs, config: Option<&Path>) -> bool {
    let asking = async {
        let (_, mut client) = client::node_of(data_dir, config).await.ok()?;
        Some(client.status().await.ok()?.role)
    };
    let role = timeout(NODE_TIMEOUT, asking).await;
    matches!(role, Ok(Some(Role::Daemon)) | Err(_))
}

/// Returns what the node's proxy offers, or why it cannot be used.
async fn ask_node(data_dir: &DataDirArgs, config: Option<&Path>) -> Result<ToolsView, String> {
    if let Ok(search) = SearchScope::of(data_dir.data.as_deref(), config) {
        wait_for_daemon::wait(&search).await;
    }
    let asking = async {
        let node = client::node_of(data_dir, config).await;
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

async fn usage(data_dir: &DataDirArgs, config: Option<&Path>) -> Option<Usage> {
    let asking = async {
        let (_, mut client) = client::node_of(data_dir, config).await.ok()?;
        client.call(&ShowUsage::default()).await.ok()?.ok()
    };
    timeout(NODE_TIMEOUT, asking).await.ok()?
}
