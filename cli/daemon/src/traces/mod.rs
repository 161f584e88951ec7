//! Sends a daemon's spans to the OTLP receiver that the `OTEL_*` variables name.
//!
//! The node hands spans over through a bounded queue, so a slow or dead receiver loses spans and delays nothing.

mod otlp;
mod variables;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dfnode_node::Handle;
use dfnode_node::metrics::Metrics;
use dfnode_node::outbound::{DialConfig, Dialer, HttpClient, TlsTrust};
use dfnode_node::source::Redacted;
use dfnode_node::traces::{self, DROPPED, Span};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::Request;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use self::variables::ExporterConfig;

/// The limit on the spans in one request, and the pause after a request with fewer.
const MAX_BATCH: usize = 512;
const PAUSE: Duration = Duration::from_secs(1);
const MAX_REPLY_BYTES: usize = 64 * 1024;
/// The usual port of OTLP over gRPC.
const GRPC_PORT: u16 = 4317;

/// Starts tracing if the variables ask for it. They are often set for all programs of a host, so one that dfnode cannot
/// follow is only a warning.
pub(crate) fn start(node: &Handle, host_name: &str) {
    let variable = |name: &str| std::env::var(name).ok();
    let started = ExporterConfig::read(&variable, host_name).and_then(|export| {
        let Some(export) = export else { return Ok(()) };
        let dialer = Dialer::new(DialConfig {
            routes: Arc::clone(node.routes()),
            ..DialConfig::default()
        });
        let trust = TlsTrust::new(export.roots.as_ref().map(String::as_bytes))?;
        let client = HttpClient::new(Arc::new(dialer), trust);
        info!(url = %Redacted(&export.url), "sending traces");
        let spans = traces::start(node, export.sampler);
        tokio::spawn(send_all(export, client, spans, node.metrics().clone()));
        Ok(())
    });
    if let Err(error) = started {
        warn!("no traces are sent: {error:#}");
    }
}

async fn send_all(
    export: ExporterConfig,
    client: HttpClient,
    mut spans: mpsc::Receiver<Span>,
    metrics: Metrics,
) {
    let (mut batch, mut is_failing) = (Vec::new(), false);
    let url = Redacted(&export.url);
    while spans.recv_many(&mut batch, MAX_BATCH).await > 0 {
        let count = batch.len();
        let body = otlp::encode(&export.resource, std::mem::take(&mut batch));
        let sent = timeout(export.timeout, Box::pin(send(&export, &client, body))).await;
        let failure = sent.context("it does not answer in time").flatten().err();
        match (&failure, is_failing) {
            (Some(error), false) => {
                let is_grpc = export.url.port() == Some(GRPC_PORT);
                let advice = is_grpc
                    .then_some("dfnode does not speak gRPC; name the port for HTTP, usually 4318");
                warn!(%url, error = error.to_string(), advice, "the receiver of traces fails; dropping spans until it works");
            }
            (None, true) => info!(%url, "the receiver of traces works again"),
            (Some(_), true) | (None, false) => {}
        }
        is_failing = failure.is_some();
        if is_failing {
            metrics.add(DROPPED, &[], count as u64);
        }
        if is_failing || count < MAX_BATCH {
            sleep(PAUSE).await;
        }
    }
}

async fn send(export: &ExporterConfig, client: &HttpClient, body: Vec<u8>) -> anyhow::Result<()> {
    let body = Full::new(body.into()).map_err(|never| match never {});
    let mut request = Request::post(export.url.as_str()).body(body.boxed_unsync())?;
    let headers = request.headers_mut();
    headers.clone_from(&export.headers);
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("application/x-protobuf"),
    );
    let response = client.send(request).await?;
    let status = response.status();
    // The connection is used again only after its response has been read.
    drop(
        Limited::new(response.into_body(), MAX_REPLY_BYTES)
            .collect()
            .await,
    );
    ensure!(status.is_success(), "it answers with status {status}");
    Ok(())
}
