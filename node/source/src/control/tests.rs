//! Sends requests through gates to a model of a strict server, on a simulated clock.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use dfnode_http::Body;
use futures::future::join_all;
use futures::stream;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::{Response, StatusCode};
use tokio::time::sleep;

use super::*;

const LATENCY: Duration = Duration::from_millis(20);
const SECOND: Duration = Duration::from_secs(1);
const NO_CAP: usize = usize::MAX;

/// What the server knows when it judges a request.
struct Asked {
    caller: &'static str,
    open: usize,
    /// When it has served requests, the latest last.
    served: Vec<Instant>,
    refused: usize,
    is_broken: bool,
}

struct Model {
    server: Arc<Server>,
    refuses: fn(&Asked) -> bool,
    open: AtomicUsize,
    most_open: AtomicUsize,
    refused: AtomicUsize,
    served: Mutex<Vec<Instant>>,
}

#[derive(Clone, Copy)]
struct Call {
    caller: &'static str,
    urgency: Urgency,
    cap: usize,
    lasts: Duration,
    is_redirected: bool,
    is_broken: bool,
}

const FILE: Call = Call {
    caller: "ann",
    urgency: Urgency::Content,
    cap: NO_CAP,
    lasts: Duration::from_secs(5),
    is_redirected: false,
    is_broken: false,
};

impl Model {
    fn new(refuses: fn(&Asked) -> bool) -> Self {
        Self {
            server: ServerControllers::default().of(&"http://a/".parse().unwrap()),
            refuses,
            open: AtomicUsize::new(0),
            most_open: AtomicUsize::new(0),
            refused: AtomicUsize::new(0),
            served: Mutex::default(),
        }
    }

    async fn respond(&self, call: Call) -> (Response<Body>, AnsweredBy) {
        let asked = Asked {
            caller: call.caller,
            open: self.open.load(Relaxed),
            served: self.served.lock().clone(),
            refused: self.refused.load(Relaxed),
            is_broken: call.is_broken,
        };
        let body = Full::new(Bytes::from(vec![0; 100_000])).map_err(Into::into);
        let (mut response, mut by) = (Response::new(body.boxed_unsync()), AnsweredBy::Origin);
        if (self.refuses)(&asked) {
            self.refused.fetch_add(1, Relaxed);
            *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
            sleep(Duration::from_millis(1)).await;
        } else {
            self.served.lock().push(Instant::now());
            let open = self.open.fetch_add(1, Relaxed) + 1;
            self.most_open.fetch_max(open, Relaxed);
            if call.is_redirected {
                by = AnsweredBy::RedirectTarget;
            }
        }
        sleep(LATENCY).await;
        (response, by)
    }

    /// Makes a call after a `delay`. Returns whether it was served, and how long it has waited for that or its refusal.
    async fn call(&self, delay: Duration, call: Call) -> (bool, Duration) {
        sleep(delay).await;
        let (secrets, began) = ([(String::new(), call.caller.to_owned())], Instant::now());
        let gate = Gate::new(Arc::clone(&self.server), &secrets, call.cap, call.urgency);
        let sending = gate.send(
            || self.respond(call),
            |it| RequestOutcome::Response(&mut it.0, it.1),
        );
        let (response, waited) = (sending.await, began.elapsed());
        let Some(_response) = response.filter(|it| it.0.status().is_success()) else {
            return (false, waited);
        };
        let (flow, end) = (
            ResponseMeter::new(Arc::clone(&self.server)),
            Instant::now() + call.lasts,
        );
        while Instant::now() < end {
            flow.see(&crate::SourceEvent::Bytes(Bytes::from_static(b"1")));
            sleep(SECOND.min(call.lasts)).await;
        }
        self.open.fetch_sub(1, Relaxed);
        (true, waited)
    }

    /// Reads a response that breaks off.
    async fn break_response(&self) {
        let gate = Gate::new(Arc::clone(&self.server), &[], NO_CAP, Urgency::Content);
        let respond = || async {
            let error = Err(io::Error::from(io::ErrorKind::ConnectionReset).into());
            Response::new(StreamBody::new(stream::iter([error])).boxed_unsync())
        };
        let sending = gate.send(respond, |it| {
            RequestOutcome::Response(it, AnsweredBy::Origin)
        });
        let body: Body = sending.await.unwrap().into_body();
        assert!(body.collect().await.is_err());
    }

    fn has_limits(&self) -> bool {
        let controller = self.server.controller.lock();
        controller.admission.has_limits(Instant::now())
    }

    /// Makes so many calls at once. Returns how many were served, and the longest wait.
    async fn crowd(&self, count: usize, call: Call) -> (usize, Duration) {
        let outcomes = join_all((0..count).map(|_| self.call(Duration::ZERO, call))).await;
        let served = outcomes.iter().filter(|it| it.0).count();
        (served, outcomes.iter().map(|it| it.1).max().unwrap())
    }
}

#[tokio::test(start_paused = true)]
async fn a_limit_is_found_filled_and_remembered() {
    let model = Model::new(|it| it.open >= 20);
    let (served, waited) = model.crowd(64, FILE).await;
    assert!(served == 64 && waited < 16 * SECOND, "{served} {waited:?}");
    let refused = model.refused.load(Relaxed);
    assert_eq!(model.crowd(64, FILE).await.0, 64);
    let later = model.refused.load(Relaxed) - refused;
    // The first 44 find the limit. All others are probes.
    assert!(refused <= 50 && later <= 8, "{refused} {later}");
}

#[tokio::test(start_paused = true)]
async fn a_file_waits_for_an_hour_behind_another() {
    let model = Model::new(|it| it.open >= 1);
    let lasts = Duration::from_hours(1);
    assert_eq!(model.crowd(2, Call { lasts, ..FILE }).await.0, 2);
    assert!(model.refused.load(Relaxed) <= 130);
}

#[tokio::test(start_paused = true)]
async fn one_refusal_is_soon_forgotten() {
    let model = Model::new(|it| it.served.len() == 1 && it.refused == 0);
    let lasts = Duration::from_mins(1);
    let (served, waited) =
        tokio::join!(model.call(Duration::ZERO, Call { lasts, ..FILE }), async {
            sleep(SECOND).await;
            model.call(Duration::ZERO, FILE).await;
            model.crowd(64, FILE).await
        })
        .1;
    assert!(served == 64 && waited < SECOND, "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_passed_on_at_once() {
    let model = Model::new(|_| true);
    let (served, waited) = model.crowd(64, FILE).await;
    assert!(served == 0 && waited < 2 * LATENCY);
    assert_eq!(model.refused.load(Relaxed), 64);
}

#[tokio::test(start_paused = true)]
async fn a_restart_leaves_no_limit_unless_it_is_the_second() {
    // One server turns connections away. Another breaks a response, and a proxy before it answers for it.
    for is_behind_proxy in [false, true] {
        let model = Model::new(|it| it.is_broken);
        for (pause, stays_limited) in [(0, false), (5, true), (15, false)] {
            sleep(Duration::from_mins(pause)).await;
            if is_behind_proxy {
                model.break_response().await;
                let is_broken = true;
                let urgency = Urgency::Optional;
                let refused = Call {
                    urgency,
                    is_broken,
                    ..FILE
                };
                assert!(!model.call(Duration::ZERO, refused).await.0);
            } else {
                let gate = Gate::new(Arc::clone(&model.server), &[], NO_CAP, Urgency::Optional);
                let sending = gate.send(|| sleep(LATENCY), |()| RequestOutcome::Disconnected);
                sending.await.unwrap();
            }
            assert!(model.has_limits());
            assert!(model.call(SECOND, FILE).await.0);
            assert_eq!(model.has_limits(), stays_limited, "after {pause} minutes");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_broken_response_does_not_end_an_earlier_limit() {
    let model = Model::new(|it| it.open >= 2);
    assert_eq!(model.crowd(4, FILE).await.0, 4);
    model.break_response().await;
    assert!(model.call(SECOND, FILE).await.0 && model.has_limits());
}

#[tokio::test(start_paused = true)]
async fn a_server_that_goes_on_with_a_response_has_not_restarted() {
    let model = Model::new(|it| it.open >= 2);
    let lasts = Duration::from_mins(1);
    let short = model.call(SECOND, FILE);
    let refused = async {
        sleep(2 * SECOND).await;
        model.break_response().await;
        model.call(Duration::ZERO, FILE).await
    };
    let long = model.call(Duration::ZERO, Call { lasts, ..FILE });
    assert!(tokio::join!(long, short, refused).2.0 && model.has_limits());
}

#[tokio::test(start_paused = true)]
async fn a_refusal_beside_a_download_waits_only_as_long_as_its_kind_may() {
    for (urgency, is_redirected, most) in [
        (Urgency::Prompt, false, 2 * LATENCY),
        (Urgency::Optional, false, 2 * LATENCY),
        (Urgency::Question, false, 6 * SECOND),
        (Urgency::Content, true, 2 * LATENCY),
    ] {
        let model = Model::new(|it| it.open >= 1);
        let long = Call {
            lasts: Duration::from_mins(5),
            is_redirected,
            ..FILE
        };
        let refused = model.call(5 * SECOND, Call { urgency, ..FILE });
        let (is_served, waited) = tokio::join!(model.call(Duration::ZERO, long), refused).1;
        assert!(!is_served && waited < most, "{urgency:?} {waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_quota_is_waited_out_unless_it_never_renews() {
    let brief = Call {
        lasts: LATENCY,
        ..FILE
    };
    let each_minute = |it: &Asked| {
        let is_recent = |at: &&Instant| at.elapsed() < Duration::from_mins(1);
        it.served.iter().filter(is_recent).count() >= 60
    };
    let (served, waited) = Model::new(each_minute).crowd(150, brief).await;
    assert!(
        served == 150 && waited < 135 * SECOND,
        "{served} {waited:?}"
    );
    let each_second = |it: &Asked| it.served.last().is_some_and(|at| at.elapsed() < SECOND);
    assert_eq!(Model::new(each_second).crowd(20, brief).await.0, 20);
    let (served, waited) = Model::new(|it| it.served.len() >= 60)
        .crowd(150, brief)
        .await;
    assert!(served == 60 && waited < 80 * SECOND, "{served} {waited:?}");
}

#[tokio::test(start_paused = true)]
async fn one_callers_refusals_do_not_hold_up_another() {
    let model = Model::new(|it| it.caller == "ann" && it.served.len() >= 2);
    let other = async {
        sleep(10 * SECOND).await;
        let caller = "ben";
        model.crowd(30, Call { caller, ..FILE }).await
    };
    let (served, waited) = tokio::join!(model.crowd(64, FILE), other).1;
    assert!(served == 30 && waited < 2 * LATENCY, "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn callers_take_turns_at_a_limit() {
    let model = Model::new(|it| it.open >= 4);
    let caller = "ben";
    let late = model.call(SECOND, Call { caller, ..FILE });
    let (is_served, waited) = tokio::join!(model.crowd(64, FILE), late).1;
    assert!(is_served && waited < FILE.lasts, "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn a_cap_holds_and_content_leaves_its_last_place() {
    for (urgency, served, open) in [
        (Urgency::Prompt, 10, 3),
        (Urgency::Content, 10, 2),
        (Urgency::Optional, 2, 2),
    ] {
        let (model, cap) = (Model::new(|_| false), 3);
        let call = Call {
            urgency,
            cap,
            ..FILE
        };
        assert_eq!(model.crowd(10, call).await.0, served);
        assert_eq!(model.most_open.load(Relaxed), open);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cap_counts_only_its_own_requests() {
    let (model, cap) = (Model::new(|_| false), 2);
    let capped = model.call(SECOND, Call { cap, ..FILE });
    assert!(tokio::join!(model.crowd(8, FILE), capped).1.1 < 2 * LATENCY);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_always_refused_delays_no_other() {
    let model = Model::new(|it| it.is_broken);
    let lasts = Duration::from_mins(10);
    let long = model.call(Duration::ZERO, Call { lasts, ..FILE });
    let is_broken = true;
    let broken = model.call(SECOND, Call { is_broken, ..FILE });
    let (_, broken, healthy) = tokio::join!(long, broken, model.call(200 * SECOND, FILE));
    assert!(
        !broken.0 && healthy.0 && healthy.1 < 2 * SECOND,
        "{healthy:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_burst_after_a_listing_waits_for_the_rate_limit() {
    let model = Model::new(|it| it.served.last().is_some_and(|at| at.elapsed() < SECOND / 5));
    let lasts = Duration::ZERO;
    model.call(Duration::ZERO, Call { lasts, ..FILE }).await;
    assert!(model.crowd(20, Call { lasts, ..FILE }).await.0 >= 19);
}
