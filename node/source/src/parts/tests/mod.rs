//! A model of a server, from which the tests below read on a simulated clock.

mod failures;
mod memory;
mod throughput;
mod trials;

use std::future::pending;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use dfnode_tracker::{Digest, SourceFailure, SourceHead};
use futures::future::join_all;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::StatusCode;
use tokio::time::{sleep_until, timeout};

use super::*;
use crate::control::{AnsweredBy, RequestOutcome, ResponseMeter, ServerControllers, Urgency};
use crate::http::NO_PLACE;
use crate::response::failure::{of_status, transient};
use crate::{ContentName, HeadAt, Patience, SourceRequest};

const MB: u64 = 1_000_000;
const GB: u64 = 1000 * MB;
const WEB: &str = "https://example.org/file";
const LAYER: &str = "https://example.org/v2/app/blobs/layer";
/// A layer that the registry gives without a redirect.
const DIRECT_LAYER: &str = "https://example.org/v2/app/blobs/direct";
const PRESIGNED: &str = "https://example.org/bucket/file?signature=1";
const STORE: &str = "s3://bucket/file";
/// The content repeats with this period.
const PERIOD: u64 = 251;
static CONTENT: LazyLock<Bytes> =
    LazyLock::new(|| (0..251).collect::<Vec<u8>>().repeat(20_000).into());

/// What the server knows when it judges a request.
struct Asked {
    role: RequestKind,
    number: u64,
    open: u64,
    seconds: u64,
    millis: u64,
    /// The age of the redirect target that an extra part uses.
    target_seconds: u64,
}

enum Fault {
    Fails(SourceFailure),
    NoHead,
    FallsSilent,
    Crawls,
    /// The connection has left slow start early, and has a twentieth of the rate.
    Lags,
    /// It has a third of the rate.
    Trails,
    /// It has half of the rate until a further request is made, which looks like that request's gain.
    Recovers,
    Breaks,
    /// The response breaks after so many milliseconds.
    BreaksAfter(u64),
    /// The head comes at once, and the body when a cache has fetched all bytes before it, at so many times the rate.
    ColdCache(u64),
    /// The body begins so many milliseconds after the head.
    Late(u64),
}

#[derive(Clone, Copy)]
struct Scene {
    url: &'static str,
    files: u64,
    bytes: u64,
    /// The bytes per second of one response, of the link, and of each receiver.
    rate: u64,
    link: u64,
    receiver: Option<u64>,
    /// The receiver takes all that comes once it has so many bytes.
    slow_bytes: u64,
    /// The number of other connections that share the link.
    rivals: u64,
    memory: u64,
    latency: Duration,
    has_slow_start: bool,
    /// The server sends so many chunks at once, and then pauses to keep its rate.
    burst: u64,
    /// The chunks that fit into a socket that is not read.
    socket_chunks: usize,
    /// The bytes that may be sent twice, in thousandths.
    waste: u64,
    fault: fn(&Asked) -> Option<Fault>,
}

const PACED: Scene = Scene {
    url: WEB,
    files: 1,
    bytes: 400 * MB,
    rate: 2 * MB,
    link: 25 * GB,
    receiver: None,
    slow_bytes: u64::MAX,
    rivals: 0,
    memory: 2 * GB,
    latency: Duration::from_millis(30),
    has_slow_start: false,
    burst: 1,
    socket_chunks: 1,
    waste: 25,
    fault: |_| None,
};

#[derive(Debug, Default)]
struct Counts {
    open: AtomicU64,
    requests: AtomicU64,
    redirects: AtomicU64,
    redirected_at: AtomicU64,
    cuts: AtomicU64,
    sent: AtomicU64,
    delivered: AtomicU64,
    most_held: AtomicU64,
    most_open: AtomicU64,
    first_millis: AtomicU64,
}

/// Counts a response as open, and as cut if it is dropped with bytes left.
struct Open(Arc<Counts>, Range<u64>);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
        self.0.cuts.fetch_add((!self.1.is_empty()).into(), Relaxed);
    }
}

fn time_for(bytes: u64, rate: u64) -> Duration {
    Duration::from_nanos(bytes * 1_000_000_000 / rate)
}

fn sink(events: mpsc::Sender<SourceEvent>, flow: Option<ResponseMeter>) -> Sink {
    Sink {
        events,
        stalls: None,
        redirects: Arc::default(),
        limits: Vec::new(),
        patience: Patience::default(),
        flow,
    }
}

impl Scene {
    /// Returns the head of the response, and the fault of its body.
    async fn head(self, asked: Asked) -> (hyper::Response<dfnode_http::Body>, Option<Fault>) {
        sleep(self.latency).await;
        let fault = (self.fault)(&asked);
        let (status, pause) = match &fault {
            Some(Fault::NoHead) => pending().await,
            Some(Fault::Fails(SourceFailure::Busy {
                status,
                retry_after_ms,
            })) => (*status, Some(retry_after_ms / 1000).filter(|it| *it > 0)),
            Some(Fault::Fails(SourceFailure::Transient { .. })) => (502, None),
            Some(Fault::Fails(_)) => (403, None),
            _ => (206, None),
        };
        // This body keeps the request's place, and is read only to show a break.
        let body = futures::stream::iter([Err("the connection was reset".into())]);
        let mut response = hyper::Response::new(StreamBody::new(body).boxed_unsync());
        *response.status_mut() = StatusCode::from_u16(status).unwrap();
        let pause = pause.map(|it| (hyper::header::RETRY_AFTER, it.into()));
        response.headers_mut().extend(pause);
        (response, fault)
    }

    async fn respond(
        self,
        gate: Gate,
        ask: impl Fn() -> (Asked, Open),
        sink: Sink,
    ) -> Result<(), ReadError> {
        let attempt = || async {
            let (asked, open) = ask();
            (self.head(asked).await, open)
        };
        let reply: fn(&mut ((_, _), _)) -> RequestOutcome<'_> =
            |it| RequestOutcome::Response(&mut it.0.0, AnsweredBy::Origin);
        let Some(((response, fault), mut open)) = gate.send(attempt, reply).await else {
            return sink.emit(SourceEvent::End(Err(NO_PLACE))).await;
        };
        if !response.status().is_success() {
            let failure = of_status(response.status(), response.headers(), "");
            return sink.emit(SourceEvent::End(Err(failure))).await;
        }
        let Open(counts, rest) = &mut open;
        let head = HeadAt {
            head: SourceHead::default(),
            offset: rest.start,
            is_chosen: false,
        };
        sink.emit(SourceEvent::Head(head)).await?;
        let wait = match fault {
            Some(Fault::ColdCache(times)) => time_for(rest.start, times * self.rate),
            Some(Fault::Late(millis)) => Duration::from_millis(millis),
            _ => Duration::ZERO,
        };
        let patience = gate.server().range_patience();
        if wait > patience {
            sleep(patience).await;
            gate.server().note_late_range(patience);
            sleep(wait.saturating_sub(patience)).await;
        } else if !wait.is_zero() {
            sleep(wait).await;
        }
        let (began, mut due, mut chunks) = (Instant::now(), Instant::now(), 0);
        while !rest.is_empty() {
            let own = if matches!(fault, Some(Fault::Crawls)) {
                self.rate / 200
            } else if matches!(fault, Some(Fault::Lags)) {
                self.rate / 20
            } else if matches!(fault, Some(Fault::Trails)) {
                self.rate / 3
            } else if matches!(fault, Some(Fault::Recovers)) && counts.requests.load(Relaxed) == 1 {
                self.rate / 2
            } else {
                // TCP's slow start doubles ten packets with each round trip.
                let rounds = began.elapsed().as_millis() / self.latency.as_millis();
                let window = 14_000 << rounds.min(30);
                let slow = window * 1000 / u64::try_from(self.latency.as_millis()).unwrap();
                if self.has_slow_start {
                    slow.min(self.rate)
                } else {
                    self.rate
                }
            };
            let bytes = (own.min(self.link / self.files) / 25).min(rest.end - rest.start);
            let rate = own.min(self.link / (counts.open.load(Relaxed) + self.rivals));
            due = due.max(Instant::now() - Duration::from_millis(1)) + time_for(bytes, rate);
            if chunks % self.burst == 0 {
                sleep_until(due).await;
            } else {
                sleep(Duration::from_millis(1)).await;
            }
            chunks += 1;
            let [at, length] =
                [rest.start % PERIOD, bytes].map(|it| usize::try_from(it).unwrap_or(0));
            rest.start += bytes;
            let waiting = counts.sent.fetch_add(bytes, Relaxed) - counts.delivered.load(Relaxed);
            counts.most_held.fetch_max(waiting, Relaxed);
            sink.deliver(CONTENT.slice(at..at + length)).await?;
            match fault {
                Some(Fault::FallsSilent) => pending().await,
                Some(Fault::BreaksAfter(millis))
                    if began.elapsed().as_millis() >= millis.into() =>
                {
                    let error = response.into_body().collect().await.unwrap_err();
                    let failure = transient(error.to_string());
                    return sink.emit(SourceEvent::End(Err(failure))).await;
                }
                Some(
                    Fault::Crawls
                    | Fault::Lags
                    | Fault::Trails
                    | Fault::Recovers
                    | Fault::ColdCache(_)
                    | Fault::Late(_)
                    | Fault::BreaksAfter(_),
                )
                | None => {}
                Some(_) => break,
            }
        }
        Ok(())
    }

    /// Reads one file until it is complete or the read fails.
    async fn try_read_file(
        self,
        servers: &ServerControllers,
        counts: &Arc<Counts>,
    ) -> Result<u64, ReadError> {
        let request = ReadRequest::from(SourceRequest {
            url: self.url.parse().unwrap(),
            headers: Vec::new(),
            extent: Extent::Probe,
            from: 0,
            plain: false,
            cacert: None,
            content: matches!(self.url, LAYER | DIRECT_LAYER)
                .then(|| ContentName::new(Digest::Sha256([0; 32]), &LAYER.parse().unwrap())),
            limits: Vec::new(),
        });
        let (began, server) = (Instant::now(), servers.of(&request.what.url));
        if matches!(self.url, LAYER | STORE | PRESIGNED) {
            server.note_store();
        }
        let gate = |urgency| Gate::new(Arc::clone(&server), &[], usize::MAX, urgency);
        let ask = |range: Range<u64>, role: RequestKind| {
            let counts = Arc::clone(counts);
            let arrive = move || {
                let seconds = began.elapsed().as_secs();
                if role != RequestKind::Extra {
                    counts.redirects.fetch_add(1, Relaxed);
                    counts.redirected_at.store(seconds, Relaxed);
                }
                let asked = Asked {
                    role,
                    number: counts.requests.fetch_add(1, Relaxed),
                    open: counts.open.fetch_add(1, Relaxed),
                    seconds,
                    millis: began.elapsed().as_millis().try_into().unwrap(),
                    target_seconds: seconds - counts.redirected_at.load(Relaxed),
                };
                counts.most_open.fetch_max(asked.open + 1, Relaxed);
                (asked, Open(Arc::clone(&counts), range.clone()))
            };
            let (sender, events) = mpsc::channel(self.socket_chunks);
            let sink = sink(sender, Some(ResponseMeter::new(Arc::clone(&server))));
            let mut request = request.clone();
            request.role = role;
            let task = tokio::spawn(self.respond(gate(request.urgency()), arrive, sink));
            SourceRead {
                events,
                peeked: None,
                redirects: Arc::default(),
                task: task.abort_handle(),
            }
        };
        let resources = ReadResources {
            memory_bytes: self.memory,
            connections: MAX_CONNECTIONS,
        };
        let plan = ParallelRead::new(
            &ask,
            &request,
            0..self.bytes,
            ReservationGuard::take(gate(Urgency::Optional), resources),
        );
        let (sender, mut events) = mpsc::channel(1);
        let receiving = async {
            let mut at = 0;
            while let Some(event) = events.recv().await {
                let SourceEvent::Bytes(bytes) = event else {
                    continue;
                };
                assert_eq!(u64::from(bytes[0]), at % PERIOD);
                at += bytes.len() as u64;
                counts.delivered.fetch_add(bytes.len() as u64, Relaxed);
                if let Some(rate) = self.receiver.filter(|_| at < self.slow_bytes) {
                    sleep(time_for(bytes.len() as u64, rate)).await;
                }
            }
            at
        };
        let (result, received) =
            tokio::join!(async { plan.run(&sink(sender, None)).await }, receiving);
        result.map(|_| received)
    }

    async fn read_file(self, servers: &ServerControllers, counts: &Arc<Counts>) {
        let began = Instant::now();
        let received = self.try_read_file(servers, counts).await.ok();
        assert_eq!(received, Some(self.bytes), "{counts:?}");
        let millis = began.elapsed().as_millis().try_into().unwrap();
        let _ = counts
            .first_millis
            .compare_exchange(0, millis, Relaxed, Relaxed);
    }

    /// Returns the bytes per second of all files together.
    #[expect(clippy::print_stdout, reason = "`--nocapture` shows the figures")]
    async fn play(self) -> (u64, Arc<Counts>) {
        let (servers, counts, began) = (
            Arc::<ServerControllers>::default(),
            Arc::<Counts>::default(),
            Instant::now(),
        );
        let reads = (0..self.files).map(|_| {
            let (servers, counts) = (Arc::clone(&servers), Arc::clone(&counts));
            tokio::spawn(async move { self.read_file(&servers, &counts).await })
        });
        for read in timeout(Duration::from_mins(10), join_all(reads))
            .await
            .unwrap()
        {
            read.unwrap();
        }
        let (all, millis) = (self.files * self.bytes, began.elapsed().as_millis());
        let rate = all * 1000 / u64::try_from(millis).unwrap();
        println!(
            "{} x {}: {} MB/s in {millis} ms, {counts:?}",
            self.files,
            self.url,
            rate / MB
        );
        assert!(counts.sent.load(Relaxed) <= all + all * self.waste / 1000);
        (rate, counts)
    }
}
