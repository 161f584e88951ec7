//! Reads from a model of a server, on a simulated clock.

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
const REFUSED: SourceFailure = SourceFailure::Refused { status: 403 };
const LONG_PAUSE: SourceFailure = SourceFailure::Busy {
    status: 429,
    retry_after_ms: 30_000,
};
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
            })) => (*status, Some(retry_after_ms / 1000)),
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

    async fn read_file(self, servers: &ServerControllers, counts: &Arc<Counts>) {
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
            assert_eq!(at, self.bytes, "{counts:?}");
        };
        tokio::join!(
            async { drop(plan.run(&sink(sender, None)).await) },
            receiving
        );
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

#[tokio::test(start_paused = true)]
async fn a_clouds_store_fills_a_fast_link() {
    for (url, files, bytes, least) in [
        (PRESIGNED, 1, 25 * GB, 5 * GB),
        (STORE, 30, 1500 * MB, 10 * GB),
    ] {
        let scene = Scene {
            url,
            files,
            bytes,
            rate: 90 * MB,
            memory: 8 * GB,
            ..PACED
        };
        let (rate, counts) = scene.play().await;
        assert!(rate >= least);
        let first_millis = counts.first_millis.load(Relaxed);
        assert!(
            first_millis >= files * bytes * 750 / rate,
            "reads share the width"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn parts_stay_within_the_memory() {
    for files in [1, 4] {
        let scene = Scene {
            url: STORE,
            files,
            memory: 32 * MB,
            receiver: Some(10 * MB),
            ..PACED
        };
        let (rate, counts) = scene.play().await;
        assert!(rate >= 2 * files * PACED.rate && counts.most_held.load(Relaxed) <= 33 * MB);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_disk_keeps_the_window_small() {
    let scene = Scene {
        bytes: 2 * GB,
        rate: 5 * MB,
        receiver: Some(30 * MB),
        ..PACED
    };
    assert!(scene.play().await.1.most_held.load(Relaxed) <= 350 * MB);
}

#[tokio::test(start_paused = true)]
async fn a_read_widens_once_its_receiver_keeps_up() {
    let scene = Scene {
        bytes: 130 * MB,
        receiver: Some(MB),
        slow_bytes: 2 * MB,
        ..PACED
    };
    assert!(scene.play().await.0 >= 3 * scene.rate);
}

#[tokio::test(start_paused = true)]
async fn a_small_gain_keeps_the_window_small() {
    for url in [WEB, DIRECT_LAYER] {
        for rivals in [2, 3, 4] {
            let scene = Scene {
                url,
                bytes: GB,
                rate: 4 * MB,
                link: 12 * MB,
                rivals,
                ..PACED
            };
            let (rate, counts) = scene.play().await;
            assert!(rate >= 3 * scene.link / (1 + rivals) / 2);
            assert!(counts.most_held.load(Relaxed) <= 80 * MB);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_crawling_source_gets_no_parts() {
    let scene = Scene {
        bytes: 30 * MB,
        rate: MB / 10,
        ..PACED
    };
    assert!(scene.play().await.1.requests.load(Relaxed) <= 2);
}

#[tokio::test(start_paused = true)]
async fn a_file_of_three_seconds_takes_half() {
    for url in [WEB, LAYER, STORE] {
        let scene = Scene {
            url,
            bytes: 270 * MB,
            rate: 90 * MB,
            ..PACED
        };
        assert!(scene.play().await.0 >= 2 * scene.rate);
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_link_or_host_costs_one_trial() {
    for url in [WEB, LAYER, STORE] {
        let usual = Scene {
            url,
            rate: 90 * MB,
            bytes: 100 * MB,
            ..PACED
        };
        for scene in [
            Scene {
                link: 12 * MB,
                ..usual
            },
            Scene { link: MB, ..usual },
            Scene {
                link: 12 * MB,
                files: 8,
                ..usual
            },
            Scene {
                receiver: Some(10 * MB),
                ..usual
            },
        ] {
            let (_, counts) = scene.play().await;
            let (cuts, requests) = match url {
                WEB | LAYER => (1, 2),
                _ => (0, 10),
            };
            assert!(counts.cuts.load(Relaxed) <= cuts * scene.files);
            assert!(counts.requests.load(Relaxed) <= requests * scene.files);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_open_response_outlasts_any_refusal() {
    let faults: [fn(&Asked) -> Option<Fault>; 7] = [
        |it| (it.number >= 1).then_some(Fault::Fails(REFUSED)),
        |it| (it.number >= 2).then_some(Fault::Fails(REFUSED)),
        |it| (it.seconds >= 3).then_some(Fault::Fails(REFUSED)),
        |it| (it.number >= 12).then_some(Fault::Fails(REFUSED)),
        |it| (it.role == RequestKind::Extra).then_some(Fault::Fails(REFUSED)),
        |it| (it.open >= 1).then_some(Fault::Fails(REFUSED)),
        |it| (it.number >= 2).then_some(Fault::NoHead),
    ];
    for fault in faults {
        let (rate, counts) = Scene { fault, ..PACED }.play().await;
        assert!(rate >= PACED.rate * 99 / 100 && counts.redirects.load(Relaxed) <= 4);
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_server_narrows_the_read() {
    const BUSY: SourceFailure = SourceFailure::Busy {
        status: 503,
        retry_after_ms: 1000,
    };
    for url in [WEB, STORE] {
        let fault = |it: &Asked| (it.open >= 10).then_some(Fault::Fails(BUSY));
        let (rate, counts) = Scene {
            url,
            fault,
            ..PACED
        }
        .play()
        .await;
        assert!(rate >= 3 * PACED.rate && counts.requests.load(Relaxed) <= 400);
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_pause_for_a_further_connection_only_narrows() {
    let faults: [fn(&Asked) -> Option<Fault>; 3] = [
        |it| (it.open >= 2).then_some(Fault::Fails(LONG_PAUSE)),
        |it| (it.open >= 4).then_some(Fault::Fails(LONG_PAUSE)),
        |it| (it.open >= 8).then_some(Fault::Fails(LONG_PAUSE)),
    ];
    for url in [DIRECT_LAYER, LAYER] {
        for fault in faults {
            for bytes in [32 * MB, 200 * MB] {
                let scene = Scene {
                    url,
                    bytes,
                    rate: 4 * MB,
                    fault,
                    ..PACED
                };
                assert!(scene.play().await.0 >= scene.rate * 98 / 100);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_layer_outlasts_its_registrys_quota() {
    let faults: [fn(&Asked) -> Option<Fault>; 3] = [
        |it| (it.number >= 1).then_some(Fault::Fails(LONG_PAUSE)),
        |it| (it.number >= 3).then_some(Fault::Fails(LONG_PAUSE)),
        |it| (it.number >= 10).then_some(Fault::Fails(LONG_PAUSE)),
    ];
    for fault in faults {
        for bytes in [32 * MB, 200 * MB] {
            let scene = Scene {
                url: DIRECT_LAYER,
                bytes,
                rate: 4 * MB,
                fault,
                ..PACED
            };
            assert!(scene.play().await.0 >= scene.rate * 98 / 100);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_layer_without_a_redirect_widens() {
    let scene = Scene {
        url: DIRECT_LAYER,
        ..PACED
    };
    assert!(scene.play().await.0 >= 12 * PACED.rate);
}

#[tokio::test(start_paused = true)]
async fn one_request_renews_an_expired_redirect() {
    let fault = |it: &Asked| (it.target_seconds >= 4).then_some(Fault::Fails(REFUSED));
    let (rate, counts) = Scene { fault, ..PACED }.play().await;
    assert!(rate >= 12 * PACED.rate && counts.redirects.load(Relaxed) <= 4);
}

#[tokio::test(start_paused = true)]
async fn one_bad_response_holds_up_little() {
    let faults: [fn(&Asked) -> Option<Fault>; 4] = [
        |it| (it.number == 20).then_some(Fault::Crawls),
        |it| (it.number == 20).then_some(Fault::FallsSilent),
        |it| (it.number == 20).then_some(Fault::NoHead),
        |it| (it.number % 20 == 19).then_some(Fault::Breaks),
    ];
    for url in [WEB, STORE] {
        for fault in faults {
            assert!(
                Scene {
                    url,
                    fault,
                    ..PACED
                }
                .play()
                .await
                .0 >= 8 * PACED.rate
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn parts_in_memory_outlast_a_restart() {
    const MAINTENANCE: SourceFailure = SourceFailure::Busy {
        status: 503,
        retry_after_ms: 1000,
    };
    fn restart(asked: &Asked, failure: SourceFailure) -> Option<Fault> {
        match asked.seconds {
            ..4 => Some(Fault::BreaksAfter(4000 - asked.millis)),
            4..14 => Some(Fault::Fails(failure)),
            14.. => None,
        }
    }
    let faults: [fn(&Asked) -> Option<Fault>; 2] = [
        |it| restart(it, transient("bad gateway")),
        |it| restart(it, MAINTENANCE),
    ];
    for url in [WEB, DIRECT_LAYER, STORE] {
        for fault in faults {
            let scene = Scene {
                url,
                waste: 10,
                fault,
                ..PACED
            };
            let (rate, counts) = scene.play().await;
            assert!(rate >= 7 * scene.rate && counts.requests.load(Relaxed) <= 400);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_gap_from_a_long_pause_is_asked_for_again() {
    let fault = |it: &Asked| (it.number == 4).then_some(Fault::Fails(LONG_PAUSE));
    for url in [STORE, LAYER, DIRECT_LAYER] {
        let scene = Scene {
            url,
            fault,
            ..PACED
        };
        assert!(scene.play().await.0 >= PACED.rate);
    }
}

#[tokio::test(start_paused = true)]
async fn a_web_server_gets_about_one_request_for_each_connection() {
    for url in [WEB, DIRECT_LAYER] {
        for (bytes, rate, link, gain) in [
            (70 * MB, 5 * MB, GB, 3),
            (GB, 2 * MB, GB, 25),
            (GB, 5 * MB, 50 * MB, 8),
        ] {
            let scene = Scene {
                url,
                bytes,
                rate,
                link,
                ..PACED
            };
            let (total, counts) = scene.play().await;
            let (requests, open) = (
                counts.requests.load(Relaxed),
                counts.most_open.load(Relaxed),
            );
            assert!(total >= gain * rate && requests <= 2 * open + 2 && open <= 33);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_web_server_that_sends_in_bursts_gets_parts() {
    // nginx sends up to a second's bytes at once, which are 25 chunks, and now and then twice as many.
    for burst in (2..=25).chain([50]) {
        for rate in [MB / 2, MB, 2 * MB, 8 * MB] {
            let bytes = 200 * rate;
            let scene = Scene {
                bytes,
                rate,
                burst,
                ..PACED
            };
            assert!(
                scene.play().await.0 >= 5 * rate,
                "{burst} chunks at {rate} B/s"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_file_takes_no_share_of_the_connections() {
    let [long, short] = [GB, 20 * MB].map(|bytes| Scene { bytes, ..PACED });
    let servers = ServerControllers::default();
    // This lets the long read know the width from its start.
    PACED.read_file(&servers, &Arc::default()).await;
    let (counts, of_short) = (Arc::default(), Arc::default());
    tokio::join!(
        short.read_file(&servers, &of_short),
        long.read_file(&servers, &counts)
    );
    let rate = long.bytes * 1000 / counts.first_millis.load(Relaxed);
    assert!(rate >= 25 * long.rate, "{rate} B/s");
    assert!(counts.most_open.load(Relaxed) + of_short.most_open.load(Relaxed) <= 33);
}

#[tokio::test(start_paused = true)]
async fn files_that_share_the_connections_keep_long_parts() {
    let scene = Scene {
        files: 8,
        bytes: 500 * MB,
        ..PACED
    };
    let requests = scene.play().await.1.requests.load(Relaxed);
    assert!(requests <= scene.files * scene.bytes / (30 * MB));
}

#[tokio::test(start_paused = true)]
async fn the_connections_to_a_web_server_finish_together() {
    for megabytes in (500..=1900).step_by(200) {
        let scene = Scene {
            bytes: megabytes * MB,
            ..PACED
        };
        let millis = scene.play().await.1.first_millis.load(Relaxed);
        let least = scene.bytes * 1000 / (32 * scene.rate);
        assert!(millis <= least + least / 20 + 1500, "{megabytes} MB");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cold_cache_gets_one_trial_and_keeps_its_response() {
    let scene = Scene {
        rate: 6 * MB,
        fault: |_| Some(Fault::ColdCache(1)),
        ..PACED
    };
    let (rate, counts) = scene.play().await;
    assert!(rate >= scene.rate * 99 / 100 && counts.requests.load(Relaxed) <= 2);
}

#[tokio::test(start_paused = true)]
async fn a_cold_cache_with_a_faster_source_gets_two_trials() {
    let scene = Scene {
        rate: 6 * MB,
        fault: |_| Some(Fault::ColdCache(2)),
        ..PACED
    };
    let (rate, counts) = scene.play().await;
    assert!(rate >= scene.rate * 99 / 100 && counts.requests.load(Relaxed) == 3);
}

#[tokio::test(start_paused = true)]
async fn one_late_response_is_no_cold_cache() {
    let faults: [fn(&Asked) -> Option<Fault>; 2] = [
        |it| (it.number == 1).then_some(Fault::Late(450)),
        |it| (it.number == 1).then_some(Fault::Late(600)),
    ];
    for url in [WEB, LAYER, DIRECT_LAYER] {
        for fault in faults {
            let scene = Scene {
                url,
                rate: 10 * MB,
                fault,
                ..PACED
            };
            assert!(scene.play().await.0 >= 5 * scene.rate, "{url}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn slow_start_is_no_reason_for_a_trial() {
    for millis in [20, 80, 200] {
        let scene = Scene {
            bytes: 60 * MB,
            rate: 25 * MB,
            link: 25 * MB,
            latency: Duration::from_millis(millis),
            has_slow_start: true,
            ..PACED
        };
        assert_eq!(
            scene.play().await.1.requests.load(Relaxed),
            1,
            "{millis} ms"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_does_not_give_way_to_a_slower_one() {
    for url in [WEB, LAYER, DIRECT_LAYER] {
        for millis in [30, 100, 200] {
            // The shorter file ends while the trial may still be in slow start.
            for bytes in [350 * MB, 2 * GB] {
                let scene = Scene {
                    url,
                    bytes,
                    rate: 100 * MB,
                    latency: Duration::from_millis(millis),
                    waste: 50,
                    fault: |it| (it.number > 0).then_some(Fault::Lags),
                    ..PACED
                };
                let plain = scene.latency + time_for(bytes, scene.rate);
                let took = Duration::from_millis(scene.play().await.1.first_millis.load(Relaxed));
                assert!(took <= plain * 51 / 50, "{url} at {millis} ms");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_crawling_trial_gets_no_credit_for_a_gain() {
    for millis in [30, 100, 200] {
        let scene = Scene {
            bytes: 2 * GB,
            rate: 100 * MB,
            latency: Duration::from_millis(millis),
            fault: |it| {
                Some(if it.number == 0 {
                    Fault::Recovers
                } else {
                    Fault::Lags
                })
            },
            ..PACED
        };
        let (rate, counts) = scene.play().await;
        assert!(rate >= scene.rate * 9 / 10 && counts.requests.load(Relaxed) == 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_trial_at_a_distant_server_outlasts_its_slow_start() {
    for (millis, rate) in [(100, 5), (100, 15), (100, 40), (200, 5), (200, 15)] {
        let scene = Scene {
            bytes: 600 * MB,
            rate: rate * MB,
            latency: Duration::from_millis(millis),
            has_slow_start: true,
            waste: 50,
            ..PACED
        };
        assert!(scene.play().await.0 >= 3 * scene.rate / 2, "{millis} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn an_overtaken_trial_does_not_fill_its_socket() {
    for millis in [300, 400] {
        let scene = Scene {
            bytes: GB,
            rate: 40 * MB,
            latency: Duration::from_millis(millis),
            socket_chunks: 100,
            waste: 50,
            fault: |it| (it.number > 0).then_some(Fault::Trails),
            ..PACED
        };
        assert!(scene.play().await.0 >= scene.rate * 9 / 10, "{millis} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_response_brings_no_two_parts_alone() {
    for megabytes in (60..=200).step_by(10) {
        let scene = Scene {
            bytes: megabytes * MB,
            rate: MB,
            link: 9 * MB,
            burst: 25,
            ..PACED
        };
        let millis = scene.play().await.1.first_millis.load(Relaxed);
        let least = scene.bytes * 1000 / scene.link;
        assert!(millis <= least + 6000, "{megabytes} MB");
    }
}
