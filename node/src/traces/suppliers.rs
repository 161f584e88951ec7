//! Follows a traced download to the members that supplied it, and from the first of them towards the source.

use std::cmp::Reverse;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use dfnode_base::ambient::Clock;
use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::TaskId;
use dfnode_transport::requests;
use futures::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{sleep_until, timeout};

use super::{DROPPED, Flow, Sampler, Span, SpanKind, TraceParent, Tracer};
use crate::Handle;
use crate::driver::Command;
use crate::ops::{Call, OpError, Operation, Operations, Principal, Right};

/// The limits on spans that wait for the exporter, and on requests that wait to be sent.
const MAX_WAITING_SPANS: usize = 4096;
const MAX_WAITING_INQUIRIES: usize = 1024;
/// The limit on requests under way, which share the members' capacity with all other requests.
const MAX_ASKING: usize = 2;
/// The limit on the suppliers that a downloading node asks.
const MAX_SUPPLIERS: usize = 8;
/// The limit on the nodes in the trace of one download.
const MAX_NODES: usize = 12;
/// The limit on one node's spans for reads of the source.
const MAX_READS: usize = 32;
/// The pause before a request, in which the acknowledgement of the last block reaches its sender.
const DELAY: Duration = Duration::from_millis(250);
/// How long a request may take.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a member for the spans of what it sent to the asker. Other releases read this JSON.
#[derive(Debug, Serialize, Deserialize)]
struct TraceUploads {
    task: TaskId,
    parent: TraceParent,
    /// How long ago the download began.
    age_ms: u64,
    /// The nodes that the trace already has, if the member is to ask its own main supplier.
    known: Option<Vec<PeerId>>,
}

impl Operation for TraceUploads {
    const NAME: &'static str = "trace-uploads";
    const RIGHT: Right = Right::Member;
    type Reply = ();
}

/// A request that is yet to be sent.
#[derive(Debug)]
pub(super) struct Inquiry {
    to: PeerId,
    began: Now,
    due: Now,
    request: TraceUploads,
}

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
    node.ops
        .offer(|node, who, request: TraceUploads| async move {
            if let (Some(tracer), Principal::Peer(asker)) = (node.traces.0.get(), who) {
                tracer.answer(asker, node.news.names.host(&asker), request);
            }
            Ok(())
        });
    tokio::spawn(send_all(Arc::downgrade(&node.ops), node.me, waiting));
    receiver
}

impl Tracer {
    /// Makes the spans of this node's reads of the source below `span`, and asks its suppliers for theirs. `known` is
    /// `None` on the downloading node.
    pub(super) fn inquire(
        &self,
        task: TaskId,
        span: &Span,
        (began, ended): (Now, Now),
        known: Option<Vec<PeerId>>,
    ) {
        let flows = self.activity().between(task, began, ended);
        let reads = flows.iter().filter(|it| matches!(it.0, Flow::Source(_)));
        for (_, moved) in reads.take(MAX_READS) {
            let times = (moved.first.max(began), moved.last.min(ended));
            let mut read = Span::new(Some(span.id), ("read source", SpanKind::Client), times);
            read.attributes.push(("dfnode.bytes", json!(moved.bytes)));
            read.error.clone_from(&moved.failure);
            self.emit(read);
        }
        let most = if known.is_some() { 1 } else { MAX_SUPPLIERS };
        let mut known = known.unwrap_or_default();
        let mut suppliers = Vec::new();
        for (flow, moved) in &flows {
            if let Flow::From(peer) = flow
                && !known.contains(peer)
            {
                suppliers.push((Reverse(moved.bytes), *peer));
            }
        }
        suppliers.sort_unstable();
        suppliers.truncate(most.min(MAX_NODES.saturating_sub(known.len() + 1)));
        known.extend(suppliers.iter().map(|(_, peer)| *peer));
        // Only the main supplier goes on, so that no node is asked twice.
        let mut known = Some(known);
        for (_, to) in suppliers {
            let request = TraceUploads {
                task,
                parent: span.id,
                age_ms: 0,
                known: known.take(),
            };
            let due = ended + DELAY;
            let inquiry = Inquiry {
                to,
                began,
                due,
                request,
            };
            if self.inquiries.try_send(inquiry).is_err() {
                self.metrics.add(DROPPED, &[], 1);
            }
        }
    }

    fn answer(&self, asker: PeerId, name: String, request: TraceUploads) {
        let now = Clock::now();
        let before = |at: Now, age: Duration| {
            let age = u64::try_from(age.as_micros()).unwrap_or(u64::MAX);
            Now::from_micros(at.as_micros().saturating_sub(age))
        };
        // This is late by the time that the request took.
        let began = before(now, Duration::from_millis(request.age_ms));
        let earliest = before(began, ASK_TIMEOUT);
        let mut flows = self.activity().between(request.task, earliest, now);
        let Some(sent) = flows.remove(&Flow::To(asker)) else {
            return;
        };
        let what = ("send blocks", SpanKind::Server);
        let mut span = Span::new(Some(request.parent), what, (sent.first, sent.last));
        span.attributes.extend([
            ("client.address", name.into()),
            ("dfnode.task", json!(request.task.short())),
            ("dfnode.bytes", json!(sent.bytes)),
        ]);
        // A full list ends the search here.
        let known = request.known.unwrap_or_else(|| vec![asker; MAX_NODES]);
        let times = (began.min(sent.first), sent.last);
        self.inquire(request.task, &span, times, Some(known));
        self.emit(span);
    }
}

/// Sends the requests until the node is gone.
async fn send_all(node: Weak<Operations>, me: PeerId, mut waiting: mpsc::Receiver<Inquiry>) {
    let inquiries = stream::poll_fn(|context| waiting.poll_recv(context));
    let ask = |inquiry| {
        let asking = Box::pin(send(Weak::clone(&node), me, inquiry));
        // A member that is down, too old or does not trace adds nothing.
        async move { drop(asking.await) }
    };
    inquiries.for_each_concurrent(MAX_ASKING, ask).await;
}

async fn send(node: Weak<Operations>, me: PeerId, inquiry: Inquiry) -> Result<(), OpError> {
    let Inquiry {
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
    let asking = requests::ask::<Result<(), OpError>>(&transport, to, &[], &call);
    drop(timeout(ASK_TIMEOUT, Box::pin(asking)).await);
    Ok(())
}
