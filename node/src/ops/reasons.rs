//! Tells a caller why a store or hub has refused its request.

use std::sync::Arc;

use dfnode_api::get::Fetch;
use dfnode_api::principal::Principal;
use serde::{Deserialize, Serialize};

use super::dispatch::Operations;
use super::operation::OpError;

/// Asks for the source's own words about a request that has just failed. The source is not asked again.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShowReason {
    /// The request, with its credentials.
    pub request: Fetch,
    /// The status that it got.
    pub status: u16,
}

pub(super) async fn show(
    node: Arc<Operations>,
    who: Principal,
    ShowReason { request, status }: ShowReason,
) -> Result<Option<String>, OpError> {
    let uid = if let Principal::Owner(caller) | Principal::User(caller) = who {
        caller.uid
    } else {
        rustix::process::getuid().as_raw()
    };
    let settings = node.settings.borrow().of_sources();
    Ok(Box::pin(node.sources.reason(settings, uid, request, status)).await)
}
