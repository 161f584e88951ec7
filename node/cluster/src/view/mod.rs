//! This daemon's part in the view of the whole cluster. [`dfnode_view`] has the summaries and the tree.
//!
//! - `scatter_gather` asks the members, and answers them. `queries` begins that for a command.
//! - `state` owns the history and the `cache` of lists and replies.
//! - `local_answer` is this host's own summary, from its `inventory`, its `downloads` and its `traffic_history`.
//! - `problems` makes the list of problems, for which `clock_skew` checks the time and `cpu_pressure` the load.
//! - `names` says which image, model, share or folder a URL belongs to. `members` describes the roster's hosts.

mod cache;
mod clock_skew;
mod cpu_pressure;
mod downloads;
mod far_apart;
mod inventory;
mod local_answer;
pub(crate) mod members;
mod names;
mod packed_files;
pub(crate) mod problems;
mod queries;
mod scatter_gather;
mod shared_images;
mod state;
mod traffic_history;

pub(crate) use self::queries::Viewer;
pub(crate) use self::scatter_gather::{SummaryRequest, summarize};
pub(crate) use self::state::View;
