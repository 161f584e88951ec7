//! Follows a traced download to the members that supplied it, and from the first of them towards the source.

use std::cmp::Reverse;
use std::time::Duration;

use dfnode_base::ambient::Clock;
use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::TaskId;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{ByteRoute, DROPPED, Span, SpanKind, TraceParent, Tracer};

/// The limit on the suppliers that a downloading node asks.
const MAX_SUPPLIERS: usize = 8;
/// The limit on the nodes in the trace of one download.
const MAX_NODES: usize = 12;
/// The limit on one node's spans for reads of the source.
const MAX_READS: usize = 32;
/// The pause before a request, in which the acknowledgement of the last block reaches its sender.
const DELAY: Duration = Duration::from_millis(250);
/// How long a request may take.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a member for the spans of what it sent to the asker. Other releases read this JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RequestUploadSpans {
    task: TaskId,
    parent: TraceParent,
    /// How long ago the download began.
    pub(super) age_ms: u64,
    /// The nodes that the trace already has, if the member is to ask its own main supplier.
    pub(super) known: Option<Vec<PeerId>>,
}

/// A request that is yet to be sent.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) to: PeerId,
    pub(super) began: Now,
    pub(super) due: Now,
    pub(super) request: RequestUploadSpans,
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
        let flows = self.activity.lock().between(task, began, ended);
        let reads = flows
            .iter()
            .filter(|it| matches!(it.0, ByteRoute::Source(_)));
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
            if let ByteRoute::From(peer) = flow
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
            let request = RequestUploadSpans {
                task,
                parent: span.id,
                age_ms: 0,
                known: known.take(),
            };
            let due = ended + DELAY;
            let inquiry = PendingRequest {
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

    pub(super) fn answer(&self, asker: PeerId, name: String, request: RequestUploadSpans) {
        let now = Clock::now();
        let before = |at: Now, age: Duration| {
            let age = u64::try_from(age.as_micros()).unwrap_or(u64::MAX);
            Now::from_micros(at.as_micros().saturating_sub(age))
        };
        // This is late by the time that the request took.
        let began = before(now, Duration::from_millis(request.age_ms));
        let earliest = before(began, ASK_TIMEOUT);
        let mut flows = self.activity.lock().between(request.task, earliest, now);
        let Some(sent) = flows.remove(&ByteRoute::To(asker)) else {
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
