//! Keeps a file that its source has refused from coming back during an outage.

use std::time::Duration;

use dfnode_content::upstream::Client;
use dfnode_http::ResponseClass;
use dfnode_node::get::{Fetch, GetRequest, RemoveRequest, TaskName};

use crate::serve::download::open;
use crate::serve::range::RequestedRange;
use crate::shared::ProxyContext;

/// Handles the refusal of `get`, which has no login.
pub(super) async fn withdraw(shared: &ProxyContext, get: &GetRequest) {
    let what = TaskName::Url {
        url: get.url.clone(),
        filter: Vec::new(),
        tag: String::new(),
    };
    let hooks = shared.node.hooks();
    hooks.note_refusal(get.clone().into()).await;
    let Some((task, store)) = hooks.task_of(what.clone()).await.zip(hooks.store()) else {
        return;
    };
    let is_held = store.ids_of(task).any(|id| store.is_held(id));
    if is_held || store.has_any(task) {
        // The refusal holds for pins and for other hosts if the node gets it without this client's headers too.
        let mut plain = get.clone();
        (plain.headers, plain.max_age) = (Vec::new(), Some(Duration::ZERO));
        drop(open(shared, plain, RequestedRange::From(0, Some(0))).await);
    } else {
        let plain = Fetch::from(get.clone()).with_allowlist(shared.client.allowlist.clone());
        hooks.confirm_refusal(plain, ResponseClass::Denied).await;
    }
    if !is_held {
        let request = RemoveRequest {
            what,
            cluster: false,
        };
        // Most such files were never cached.
        let _ = shared.node.remove(Client::CALLER, request).await;
    }
}
