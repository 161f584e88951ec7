//! Tells a caller why a store or hub has refused its request.

use std::sync::Arc;

use dfnode_api::get::Fetch;
use dfnode_api::principal::Principal;
use serde::{Deserialize, Serialize};

use super::handler_context::HandlerContext;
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
    node: Arc<HandlerContext>,
    who: Principal,
    ShowReason { request, status }: ShowReason,
) -> Result<Option<String>, OpError> {
    let uid = if let Principal::Owner(caller) | Principal::User(caller) = who {
        caller.uid
    } else {
        rustix::process::getuid().as_raw()
    };
    let settings = node.settings.borrow().of_sources();
    Ok(node.sources.reason(settings, uid, request, status).await)
}

/// Asks to which upstream hub the node sends a request without its credentials, if to any.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShowUpstreamHub {
    /// The request. Only its URL counts.
    pub request: Fetch,
}

pub(super) async fn upstream_hub(
    node: Arc<HandlerContext>,
    _: Principal,
    ShowUpstreamHub { request }: ShowUpstreamHub,
) -> Result<Option<String>, OpError> {
    let settings = node.settings.borrow().of_sources();
    Ok(node.sources.upstream_hub(&settings, &request.url).await)
}
