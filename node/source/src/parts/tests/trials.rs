//! When a read tries a second connection, and what that may cost.

use super::*;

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
