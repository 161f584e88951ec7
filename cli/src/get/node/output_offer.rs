//! Offers the node a file that is there already: a right output for its peers, or a draft in which to go on.
//!
//! The node verifies the file by itself. An offer never fails the command, and a node of an older release takes none.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use dfnode_node::Handle;
use dfnode_node::control::{Client, ClientError};
use dfnode_node::get::{Caller, Fetch, GetError, SourcePolicy};
use dfnode_node::ops::{OfferOutput, Principal};
use dfnode_source::caller_source::FILE_SCHEME;
use dfnode_source::share::is_share;
use dfnode_source::{check_scheme, is_web};
use dfnode_store::outside::UntrustedFd;
use rustix::fs::{Mode, OFlags, open};

use super::NodeCall;
use crate::get::context::CommandContext;

/// A smaller output is not worth a descriptor and two requests to its source.
const MIN_OUTPUT_BYTES: u64 = 1024 * 1024;

/// Finds the node. The offer itself comes afterwards, so that other files need not wait for the hashing.
struct ConnectCall(Fetch);

enum NodeConnection {
    InProcess(Handle, Caller),
    OverSocket(Client),
}

impl NodeCall for ConnectCall {
    type Reply = NodeConnection;

    fn request(&self) -> &Fetch {
        &self.0
    }

    async fn in_process(&self, node: &Handle, caller: Caller) -> Result<NodeConnection, GetError> {
        Ok(NodeConnection::InProcess(node.clone(), caller))
    }

    async fn over_socket(&self, client: Client) -> Result<NodeConnection, ClientError> {
        Ok(NodeConnection::OverSocket(client))
    }
}

/// Offers the output at `path`, which is what `request` would download. `digest` is the one that it was found to have.
pub(in crate::get) async fn output(
    shared: &CommandContext,
    request: &Fetch,
    path: &Path,
    digest: Option<String>,
) {
    if path.metadata().is_ok_and(|it| it.len() >= MIN_OUTPUT_BYTES)
        && can_be_shared(request)
        && shared.finder.lock().await.has_node().await
        && let Ok(opened) = shared.preparer.open(request.clone()).await
    {
        offer(shared, opened.request, path, digest, false).await;
    }
}

/// Offers the draft at `path` for an opened request. Returns whether the download can go on in it.
pub(in crate::get) async fn draft(shared: &CommandContext, request: &Fetch, path: &Path) -> bool {
    can_be_shared(request) && offer(shared, request.clone(), path, None, true).await == Some(true)
}

fn can_be_shared(request: &Fetch) -> bool {
    let url = &request.url;
    let is_server =
        is_web(url) || check_scheme(url).is_ok() && url.scheme() != FILE_SCHEME && !is_share(url);
    is_server && request.source == SourcePolicy::Auto && request.range.is_none()
}

async fn offer(
    shared: &CommandContext,
    request: Fetch,
    path: &Path,
    digest: Option<String>,
    is_draft: bool,
) -> Option<bool> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(open(path, flags, Mode::empty()).ok()?);
    let duplicate = || Some(UntrustedFd::from(OwnedFd::from(file.try_clone().ok()?)));
    // A request with a descriptor goes to no node that another user may have planted.
    let node_request = ConnectCall(request.clone().with_descriptor(duplicate()?, None));
    let node = shared.finder.lock().await.run(&node_request).await.ok()?;
    drop(node_request);
    let mut offer = OfferOutput {
        request,
        digest,
        is_draft,
        file: None,
    };
    match node {
        NodeConnection::InProcess(node, caller) => {
            offer.file = duplicate().map(Arc::new);
            node.call(Principal::Owner(caller), offer).await.ok()
        }
        NodeConnection::OverSocket(mut client) => {
            client.call_with(&offer, Some(&file)).await.ok()?.ok()
        }
    }
}
