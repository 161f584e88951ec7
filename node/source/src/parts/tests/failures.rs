//! Servers that refuse requests, break responses or restart.

use super::*;

const REFUSED: SourceFailure = SourceFailure::Refused { status: 403 };
const LONG_PAUSE: SourceFailure = SourceFailure::Busy {
    status: 429,
    retry_after_ms: 30_000,
};
/// The second in which [`outage`] breaks all responses.
const DOWN_AT: u64 = 4;

/// A maintenance page that names a pause of so many `seconds`, or none.
const fn maintenance(seconds: u64) -> SourceFailure {
    SourceFailure::Busy {
        status: 503,
        retry_after_ms: seconds * 1000,
    }
}

/// Answers with `failure` for so many `seconds`.
fn outage(asked: &Asked, seconds: u64, failure: SourceFailure) -> Option<Fault> {
    match asked.seconds.checked_sub(DOWN_AT) {
        None => Some(Fault::BreaksAfter(DOWN_AT * 1000 - asked.millis)),
        Some(down) => (down < seconds).then_some(Fault::Fails(failure)),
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
    let faults: [fn(&Asked) -> Option<Fault>; 5] = [
        |it| outage(it, 10, transient("bad gateway")),
        |it| outage(it, 3, maintenance(0)),
        |it| outage(it, 10, maintenance(0)),
        |it| outage(it, 10, maintenance(1)),
        |it| outage(it, 12, maintenance(5)),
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
async fn a_server_that_stays_down_ends_the_read() {
    let faults: [fn(&Asked) -> Option<Fault>; 2] = [
        |it| outage(it, u64::MAX, transient("bad gateway")),
        |it| outage(it, u64::MAX, maintenance(1)),
    ];
    for url in [WEB, DIRECT_LAYER, STORE] {
        for fault in faults {
            let scene = Scene {
                url,
                fault,
                ..PACED
            };
            let (servers, counts) = (ServerControllers::default(), Arc::default());
            let began = Instant::now();
            let read = scene.try_read_file(&servers, &counts);
            let result = timeout(Duration::from_mins(10), read).await.unwrap();
            assert!(matches!(result, Err(ReadError::Failed(_))), "{url}");
            let waited = began.elapsed().as_secs() - DOWN_AT;
            assert!((15..=17).contains(&waited), "{url}: {waited} s");
            // Only the first part asks meanwhile, about once in two seconds.
            assert!(counts.redirects.load(Relaxed) <= 12, "{url}");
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
