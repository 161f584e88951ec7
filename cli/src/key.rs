//! `dfnode key`.

use dfnode_daemon::key;
use dfnode_node::cluster_key::Token;

use crate::args::KeyCommand;
use crate::exit::{Exit, ExitError};
use crate::print;

/// `dfnode key …`.
pub(crate) fn command(command: KeyCommand) -> Result<Exit, ExitError> {
    match command {
        KeyCommand::New => print::line(Token::generate()),
        KeyCommand::Show(args) => {
            print::line(key::find(args.cluster_key, args.data.as_deref())?.current())
        }
    }
}
