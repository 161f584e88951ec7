//! The entries that remove something from every host.

use dfnode_node::internal_api::RemoveCopies;
use dfnode_record::Entry;
use serde::{Deserialize, Serialize};

pub(crate) const PREFIX: &str = "removal/";

#[derive(Serialize, Deserialize)]
pub(crate) struct Removal {
    pub(crate) name: String,
    /// Without this, `name` is a target that each host looks up. Release 2059bc71 ignores such an entry.
    pub(crate) copies: Option<RemoveCopies>,
}

pub(super) fn describe(entry: &Entry) -> Option<String> {
    let name = entry.value::<Removal>()?.name;
    Some(format!("asked all hosts to remove {name}"))
}
