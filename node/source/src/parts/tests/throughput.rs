//! How many connections and requests a read uses, and which rate that gives.

use super::*;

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
async fn a_layer_without_a_redirect_widens() {
    let scene = Scene {
        url: DIRECT_LAYER,
        ..PACED
    };
    assert!(scene.play().await.0 >= 12 * PACED.rate);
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
