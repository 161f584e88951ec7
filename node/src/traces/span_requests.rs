//! Starts the tracing of a node, sends its requests for spans to members, and answers theirs.
//!
//! A member that gets `trace-uploads` makes a span below `parent` of what it has sent the asker lately. If `known`
//! lists the trace's nodes, it asks its own main supplier outside that list, up to twelve nodes in all.

use std::sync::{Arc, Weak};

use dfnode_base::ambient::Clock;
use dfnode_gossip::PeerId;
use dfnode_transport::requests;
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::{sleep_until, timeout};

use super::suppliers::{ASK_TIMEOUT, PendingRequest, RequestUploadSpans};
use super::{DROPPED, Sampler, Span, Tracer};
use crate::Handle;
use crate::driver::Command;
use crate::ops::{Call, HandlerContext, OpError, Operation as _, Principal};

/// The limits on spans that wait for the exporter, and on requests that wait to be sent.
const MAX_WAITING_SPANS: usize = 4096;
const MAX_WAITING_INQUIRIES: usize = 1024;
/// The limit on requests under way, which share the members' capacity with all other requests.
const MAX_ASKING: usize = 2;

/// Makes a node trace its downloads from now on, and returns its spans. Only the first call has an effect.
pub fn start(node: &Handle, sampler: Sampler) -> mpsc::Receiver<Span> {
    let (spans, receiver) = mpsc::channel(MAX_WAITING_SPANS);
    let (inquiries, waiting) = mpsc::channel(MAX_WAITING_INQUIRIES);
    node.metrics.add(DROPPED, &[], 0);
    let _ = node.ops.traces.0.set(Tracer {
        sampler,
        activity: Mutex::default(),
        spans,
        inquiries,
        metrics: node.metrics.clone(),
    });
    tokio::spawn(send_all(Arc::downgrade(&node.ops), node.me, waiting));
    receiver
}

/// A node that does not trace answers like a release that cannot.
pub(crate) async fn answer(
    node: Arc<HandlerContext>,
    who: Principal,
    request: RequestUploadSpans,
) -> Result<(), OpError> {
    let tracer = node.traces.0.get();
    let tracer = tracer.ok_or_else(|| OpError::too_old(RequestUploadSpans::NAME))?;
    if let Principal::Peer(asker) = who {
        tracer.answer(asker, node.news.names.host(&asker), request);
    }
    Ok(())
}

/// Sends the requests until the node is gone.
async fn send_all(
    node: Weak<HandlerContext>,
    me: PeerId,
    mut waiting: mpsc::Receiver<PendingRequest>,
) {
    let inquiries = stream::poll_fn(|context| waiting.poll_recv(context));
    let ask = |inquiry| {
        let asking = Box::pin(send(Weak::clone(&node), me, inquiry));
        // A member that is down, too old or does not trace adds nothing.
        async move { drop(asking.await) }
    };
    inquiries.for_each_concurrent(MAX_ASKING, ask).await;
}

async fn send(
    node: Weak<HandlerContext>,
    me: PeerId,
    inquiry: PendingRequest,
) -> Result<(), OpError> {
    let PendingRequest {
        to,
        began,
        due,
        mut request,
    } = inquiry;
    sleep_until(Clock::instant(due)).await;
    let node = node.upgrade().ok_or_else(OpError::stopping)?;
    let transport = node.ask_driver(Command::Transport).await?;
    request.age_ms = u64::try_from((Clock::now() - began).as_millis()).unwrap_or(u64::MAX);
    if let Some(known) = request.known.as_mut().filter(|known| !known.contains(&me)) {
        known.push(me);
    }
    let call = Call::of(&request)?;
    // The transport knows the address from which the blocks came.
    let asking = requests::ask::<Result<Value, OpError>>(&transport, to, &[], &call);
    drop(timeout(ASK_TIMEOUT, Box::pin(asking)).await);
    Ok(())
}
