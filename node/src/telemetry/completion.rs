//! The one place where a finished download is recorded: in the metrics, the journal and the log, and as a span.

use std::sync::{Arc, Weak};

use dfnode_api::get::{
    Caller, DownloadResult, Fetch, GetError, Outcome, SourcePolicy, TraceParent,
};
use dfnode_base::metrics::{Metric, Metrics};
use dfnode_http::Incident;
use dfnode_source::Redacted;
use serde_json::json;
use tracing::{debug, info, warn};

use crate::ops::HandlerContext;
use crate::telemetry::display_names::shorten;
use crate::telemetry::journal::DownloadTicket;

const DURATION: Metric = Metric::new(
    "download_duration_seconds",
    "Time from a local caller's request to its end",
);
const DURATION_BY_SIZE: Metric = Metric::new(
    "download_duration_by_size_seconds",
    "Time that successful downloads took, by their size",
);
const FIRST_BYTE: Metric = Metric::new(
    "download_first_byte_seconds",
    "Time from a local caller's request to its first verified bytes",
);
const FAILURES: Metric = Metric::new("download_failures", "Downloads that ended with an error");

const DURATION_BUCKETS: &[f64] = &[0.01, 0.05, 0.25, 1.0, 2.5, 10.0, 30.0, 120.0, 600.0, 3600.0];
const FIRST_BYTE_BUCKETS: &[f64] = &[
    0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 120.0,
];
/// The classes of size, each with its largest member.
const SIZES: [(u64, &str); 5] = [
    (1 << 20, "0-1MiB"),
    (100 << 20, "1-100MiB"),
    (1 << 30, "100MiB-1GiB"),
    (10 << 30, "1-10GiB"),
    (u64::MAX, "over-10GiB"),
];

/// What is known about a download from its start.
pub(crate) struct DownloadStart {
    caller: Caller,
    /// The URL as the caller named it, without login and query.
    url: String,
    /// The number of its files, if it is a pack of the folder at that URL.
    packed_files: Option<usize>,
    /// What asked, unless that was a user: `proxy` or `job`.
    via: Option<&'static str>,
    is_background: bool,
    may_ask_source: bool,
    parent: Option<TraceParent>,
    ticket: DownloadTicket,
    metrics: Metrics,
    ops: Weak<HandlerContext>,
}

impl DownloadStart {
    pub(crate) fn new(
        node: &Arc<HandlerContext>,
        caller: Caller,
        request: &Fetch,
        ticket: DownloadTicket,
    ) -> Self {
        let is_background = request.is_background();
        let via = request.is_for_proxy().then_some("proxy");
        Self {
            caller,
            url: shorten(&Redacted(&request.url)),
            packed_files: request.packed_files(),
            via: via.or_else(|| is_background.then_some("job")),
            is_background,
            may_ask_source: request.source != SourcePolicy::Never,
            parent: request.trace_parent(),
            ticket,
            metrics: node.metrics.clone(),
            ops: Arc::downgrade(node),
        }
    }

    /// Records the download. This may run in the event loop.
    pub(crate) fn finish(self, ending: &DownloadResult) {
        // The files of such a pack come one by one, so no download has failed.
        if self.packed_files.is_none() || !matches!(ending.outcome, Outcome::Failed(_)) {
            self.measure(ending);
        }
        let Some(node) = self.ops.upgrade() else {
            return;
        };
        node.news.journal.end(self.ticket, ending);
        // The proxy records its own requests to the source, and a digest needs no confirmation.
        let is_unconfirmed = ending.summary.is_unconfirmed();
        let has_asked = ending.summary.from_source > 0 || !ending.summary.digest_checked;
        if ending.outcome == Outcome::Done
            && self.may_ask_source
            && (is_unconfirmed || has_asked && self.via.is_none())
            && let Ok(url) = self.url.parse()
        {
            node.news
                .incidents
                .saw_source(&url, is_unconfirmed.then_some(""));
        }
        if !self.is_background && ending.outcome == Outcome::Failed(GetError::NoSpace) {
            node.news.incidents.add(Incident::NoRoom, "", "");
        }
        let user = || node.news.names.user(self.caller.uid);
        let user = self.via.is_none().then(user);
        self.log(&node, ending, user.as_deref());
        self.trace(&node, ending, user.as_deref());
    }

    fn measure(&self, ending: &DownloadResult) {
        let (metrics, seconds) = (&self.metrics, ending.duration.as_secs_f64());
        let outcome = [("outcome", ending.outcome.label())];
        metrics.observe(DURATION, DURATION_BUCKETS, &outcome, seconds);
        if let Outcome::Failed(error) = &ending.outcome {
            metrics.add(FAILURES, &[("reason", error.reason())], 1);
        }
        // A job is slow on purpose.
        if self.is_background {
            return;
        }
        if let Some((waited, origin)) = ending.first_byte {
            let origin = [("origin", origin)];
            metrics.observe(
                FIRST_BYTE,
                FIRST_BYTE_BUCKETS,
                &origin,
                waited.as_secs_f64(),
            );
        }
        let class = SIZES.iter().find(|(most, _)| ending.summary.bytes <= *most);
        if let (Outcome::Done, Some(&(_, size))) = (&ending.outcome, class) {
            metrics.observe(
                DURATION_BY_SIZE,
                DURATION_BUCKETS,
                &[("size", size)],
                seconds,
            );
        }
    }

    fn log(&self, node: &HandlerContext, ending: &DownloadResult, user: Option<&str>) {
        let summary = &ending.summary;
        macro_rules! log {
            ($level:ident, $error:expr, $message:literal) => {
                $level!(
                    url = %self.url,
                    files = self.packed_files,
                    error = $error,
                    user = user.map(tracing::field::display),
                    via = self.via.map(tracing::field::display),
                    seconds = (ending.duration.as_secs_f64() * 1000.0).round() / 1000.0,
                    bytes = summary.bytes,
                    from_peers = summary.from_peers,
                    from_source = summary.from_source,
                    from_parent = (ending.from_parent > 0).then_some(ending.from_parent),
                    from_cache = summary.from_cache,
                    task = ending.task.map(|task| tracing::field::display(task.short())),
                    $message
                )
            };
        }
        let no_error = None::<&str>;
        match &ending.outcome {
            Outcome::Done if summary.is_unconfirmed() => {
                log!(
                    warn,
                    no_error,
                    "download done, but the source did not confirm the version"
                );
            }
            Outcome::Done if node.news.bursts.count(&self.url, user, self.via, summary) => {
                log!(debug, no_error, "download done");
            }
            Outcome::Done => log!(info, no_error, "download done"),
            Outcome::Abandoned => log!(info, no_error, "download left by its caller"),
            Outcome::Failed(GetError::Cancelled) => log!(
                info,
                no_error,
                "download interrupted, because the node stops"
            ),
            Outcome::Failed(error) if self.packed_files.is_some() => log!(
                info,
                shorten(error),
                "these files cannot come together, and are asked for one by one"
            ),
            Outcome::Failed(error) => log!(warn, shorten(error), "download failed"),
        }
    }

    fn trace(&self, node: &HandlerContext, ending: &DownloadResult, user: Option<&str>) {
        let Some(mut span) = node.traces.begin_download(self.parent, ending) else {
            return;
        };
        let summary = &ending.summary;
        span.attributes.extend([
            ("url.full", json!(self.url)),
            ("user.name", json!(user)),
            ("dfnode.via", json!(self.via)),
            ("dfnode.outcome", json!(ending.outcome.label())),
            ("dfnode.bytes", json!(summary.bytes)),
            ("dfnode.from_peers", json!(summary.from_peers)),
            ("dfnode.from_source", json!(summary.from_source)),
            ("dfnode.from_cache", json!(summary.from_cache)),
        ]);
        if let Outcome::Failed(error) = &ending.outcome {
            span.attributes.push(("error.type", json!(error.reason())));
            span.error = Some(shorten(error));
        }
        node.traces.end_download(span, ending);
    }
}

/// Shows every reason with the count zero, because Prometheus sees no increase in a series that is new.
pub(crate) fn show_failures(metrics: &Metrics) {
    for reason in GetError::REASONS {
        metrics.add(FAILURES, &[("reason", reason)], 0);
    }
}
