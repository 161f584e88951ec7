//! The spans of a download across nodes. They are made after it has ended, so they never delay it.
//!
//! The downloading node makes the span `download`. It then names that span to the members that sent it the most, and
//! each adds what it did for the task meanwhile. A node that does not trace keeps nothing and refuses the request.
//!
//! This module is internal to dfnode and has no stable interface.

mod activity;
mod span_requests;
mod suppliers;

use std::sync::OnceLock;

use dfnode_api::get::DownloadResult;
pub use dfnode_api::get::TraceParent;
use dfnode_base::metrics::{Metric, Metrics};
use dfnode_gossip::Now;
use dfnode_tracker::{SourceFailure, TaskId};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::mpsc;

pub(crate) use self::activity::ByteRoute;
use self::activity::{Activity, FlowTotals};
pub(crate) use self::span_requests::answer;
pub use self::span_requests::start;
use self::suppliers::PendingRequest;
pub(crate) use self::suppliers::RequestUploadSpans;
use crate::telemetry::display_names::shorten;

/// Counts the spans that no receiver got.
pub const DROPPED: Metric = Metric::new(
    "trace_spans_dropped",
    "Spans that did not fit the queue, or that the receiver did not take",
);

/// A finished span.
#[derive(Debug, Clone)]
pub struct Span {
    /// Its trace and its own id.
    pub id: TraceParent,
    /// The id of its parent.
    pub parent: Option<[u8; 8]>,
    /// What was done.
    pub name: &'static str,
    /// For whom.
    pub kind: SpanKind,
    /// Its start, on the node's clock.
    pub began: Now,
    /// Its end.
    pub ended: Now,
    /// Texts and whole numbers. A null is left out.
    pub attributes: Vec<(&'static str, Value)>,
    /// Why it failed.
    pub error: Option<String>,
}

/// The side that a node takes in a span, with the number that OTLP gives it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpanKind {
    /// Neither side.
    Internal = 1,
    /// It serves a caller or a member.
    Server = 2,
    /// It asks the source.
    Client = 3,
}

/// Chooses the downloads that are traced.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sampler {
    /// The share of traces, from 0 to 1.
    pub ratio: f64,
    /// Whether a client's own decision counts instead.
    pub follows_parent: bool,
}

/// A node's part in traces. It does nothing until [`start`].
#[derive(Debug, Default)]
pub(crate) struct OptionalTracer(OnceLock<Tracer>);

#[derive(Debug)]
struct Tracer {
    sampler: Sampler,
    activity: Mutex<Activity>,
    spans: mpsc::Sender<Span>,
    inquiries: mpsc::Sender<PendingRequest>,
    metrics: Metrics,
}

impl Span {
    fn new(
        parent: Option<TraceParent>,
        (name, kind): (&'static str, SpanKind),
        (began, ended): (Now, Now),
    ) -> Self {
        Self {
            id: TraceParent::below(parent),
            parent: parent.map(|parent| parent.span),
            name,
            kind,
            began,
            ended,
            attributes: Vec::new(),
            error: None,
        }
    }
}

impl Sampler {
    fn takes(self, parent: Option<TraceParent>, trace: [u8; 16]) -> bool {
        if let Some(parent) = parent.filter(|_| self.follows_parent) {
            return parent.is_sampled;
        }
        // The last seven bytes of an id are random, and all nodes decide alike about one trace.
        let place = u32::from_be_bytes([trace[9], trace[10], trace[11], trace[12]]);
        f64::from(place) < self.ratio * (f64::from(u32::MAX) + 1.0)
    }
}

impl OptionalTracer {
    /// Notes that `bytes` of a task have moved. Zero marks the start or the end of a transfer.
    pub(crate) fn note(&self, now: Now, task: TaskId, flow: ByteRoute, bytes: u64) {
        self.add(now, task, flow, bytes, None);
    }

    /// Notes the end of a read of the source.
    pub(crate) fn note_end(&self, now: Now, task: TaskId, lease: u64, why: Option<&SourceFailure>) {
        self.add(now, task, ByteRoute::Source(lease), 0, why);
    }

    fn add(
        &self,
        now: Now,
        task: TaskId,
        flow: ByteRoute,
        bytes: u64,
        why: Option<&SourceFailure>,
    ) {
        if let Some(tracer) = self.0.get() {
            let moved = FlowTotals {
                first: now,
                last: now,
                bytes,
                failure: why.map(shorten),
            };
            tracer.activity.lock().add(task, flow, moved);
        }
    }

    /// The span of a download, if it is traced.
    pub(crate) fn begin_download(
        &self,
        parent: Option<TraceParent>,
        it: &DownloadResult,
    ) -> Option<Span> {
        let (sampler, times) = (self.0.get()?.sampler, (it.began, it.began + it.duration));
        let mut span = Span::new(parent, ("download", SpanKind::Server), times);
        let task = it.task.map(|task| task.short());
        span.attributes.push(("dfnode.task", json!(task)));
        sampler.takes(parent, span.id.trace).then_some(span)
    }

    /// Emits the span of a download that has ended, adds its child spans, and asks the suppliers for theirs.
    pub(crate) fn end_download(&self, span: Span, ending: &DownloadResult) {
        let Some(tracer) = self.0.get() else { return };
        if let Some((waited, origin)) = ending.first_byte {
            let (what, began) = (("wait for first byte", SpanKind::Internal), span.began);
            let mut wait = Span::new(Some(span.id), what, (began, began + waited));
            wait.attributes.push(("dfnode.origin", json!(origin)));
            tracer.emit(wait);
        }
        if let Some(task) = ending.task {
            tracer.inquire(task, &span, (span.began, span.ended), None);
        }
        tracer.emit(span);
    }
}

impl Tracer {
    fn emit(&self, span: Span) {
        if self.spans.try_send(span).is_err() {
            self.metrics.add(DROPPED, &[], 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parent_or_the_ratio_decides() {
        let unsampled = TraceParent {
            is_sampled: false,
            ..TraceParent::below(None)
        };
        for (ratio, follows_parent, parent, byte, expected) in [
            (1.0, true, None, 0xff, true),
            (0.0, true, None, 0, false),
            (0.5, true, None, 0x7f, true),
            (0.5, true, None, 0x80, false),
            (1.0, true, Some(unsampled), 0, false),
            (1.0, false, Some(unsampled), 0, true),
            (0.0, true, Some(TraceParent::below(None)), 0, true),
        ] {
            let sampler = Sampler {
                ratio,
                follows_parent,
            };
            assert_eq!(sampler.takes(parent, [byte; 16]), expected, "{sampler:?}");
        }
    }
}
