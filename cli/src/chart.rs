//! `dfnode chart`: the work of the Helm chart that needs rights in Kubernetes, and so runs apart from the nodes.

mod lists;
mod untaint;
mod volumes;
mod watch;

use dfnode_daemon::kubernetes::Api;

use crate::args::ChartCommand;
use crate::exit::{Exit, ExitError};

pub(crate) async fn command(command: ChartCommand) -> Result<Exit, ExitError> {
    let api = Api::of_pod()?;
    match command {
        ChartCommand::Untaint(args) => Box::pin(untaint::run(&api, &args)).await,
        ChartCommand::CheckVolumes { driver } => Box::pin(volumes::check(&api, &driver)).await?,
    }
    Ok(Exit::Ok)
}
