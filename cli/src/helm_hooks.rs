//! `dfnode chart`: the work of the Helm chart that needs rights in Kubernetes, and so runs apart from the nodes.

mod api_lists;
mod uninstall_check;
mod untaint;
mod watch_position;

use dfnode_daemon::kubernetes::Api;

use crate::args::ChartCommand;
use crate::exit::{Exit, ExitError};

pub(crate) async fn command(command: ChartCommand) -> Result<Exit, ExitError> {
    let api = Api::of_pod()?;
    match command {
        ChartCommand::Untaint(args) => Box::pin(untaint::run(&api, &args)).await,
        ChartCommand::CheckVolumes { driver } => {
            Box::pin(uninstall_check::check(&api, &driver)).await?;
        }
    }
    Ok(Exit::Ok)
}
