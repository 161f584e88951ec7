//! How many bytes wait in memory for the receiver.

use super::*;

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
