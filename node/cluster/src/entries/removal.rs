//! The entries that remove a file from every host.

use dfnode_node::hooks::RemoveCopies;
use dfnode_record::Entry;
use serde::{Deserialize, Serialize};

pub(crate) const PREFIX: &str = "removal/";

#[derive(Serialize, Deserialize)]
pub(crate) struct Removal {
    pub(crate) name: String,
    pub(crate) copies: RemoveCopies,
}

pub(super) fn describe(entry: &Entry) -> Option<String> {
    Some(format!("removed {}", entry.value::<Removal>()?.name))
}
