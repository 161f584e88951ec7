//! Decides whether a command waits out a rate limit, and words that for the user.

use dfnode_node::get::GetError;
use dfnode_source::{Pause, is_web};
use url::Url;

use crate::exit::Failure;

/// The pause to wait out after `failure`, which is added to `count`. The clients of stores and hubs wait for minutes, but
/// curl does not.
pub(super) fn next(url: &Url, failure: &Failure, count: &mut u32) -> Option<Pause> {
    let pause = failure.error.downcast_ref::<GetError>()?.pause()?;
    *count += 1;
    (*count <= Pause::MAX_IN_A_ROW && !is_web(url)).then_some(pause)
}

pub(super) fn message(pause: Pause) -> String {
    format!("the source {pause}; waiting for its rate limit, then trying again")
}
