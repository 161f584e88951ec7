//! This daemon's part in the view of the whole cluster. [`dfnode_view`] has the summaries and the tree.
//!
//! - `gather` asks the members, and answers them. `queries` begins that for a command.
//! - `state` owns the history and the `cache` of lists and replies.
//! - `local` is this host's own summary, from its `inventory`, its `downloads` and its `history`.
//! - `problems` makes the list of problems, for which `clock` checks the time and `processor` the load.
//! - `names` says which image, model, share or folder a URL belongs to. `members` describes the roster's hosts.

mod cache;
mod clock;
mod downloads;
mod gather;
mod history;
mod inventory;
mod local;
pub(crate) mod members;
mod names;
mod packed;
pub(crate) mod problems;
mod processor;
mod queries;
mod shared_images;
mod sites;
mod state;

pub(crate) use self::gather::{SummaryRequest, summarize};
pub(crate) use self::queries::Viewer;
pub(crate) use self::state::View;
