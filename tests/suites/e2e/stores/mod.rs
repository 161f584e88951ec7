//! Object stores, hubs, files, helpers and folders.

mod beside_hub;
mod conformance;
mod folders;
mod hubs;
mod logins;
mod outputs;
mod users;
mod volumes;

use dfnode_tests::lab::{Lab, Shape, Turn, share_turn};
use dfnode_tests::stores::has_tools;

/// A lab of `hosts` hosts, unless the test lacks something.
fn lab(hosts: usize) -> Option<(Lab, Turn)> {
    let turn = share_turn(&["python3", "setpriv"]).filter(|_| has_tools())?;
    Some((Lab::new(hosts, Shape::Unshaped, Shape::Unshaped), turn))
}
