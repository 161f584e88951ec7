//! Blocks under an upload limit.

use std::sync::atomic::{AtomicU64, Ordering};

use dfnode_base::limits::{Limiter, TransferLimiter};

use super::blocks::block;
use super::*;

/// A throttle with a share of its own, and the bytes that it has charged.
fn throttle(limiter: &Limiter) -> (Throttle, Arc<AtomicU64>) {
    let charged = Arc::new(AtomicU64::new(0));
    let sum = Arc::clone(&charged);
    let throttle = Throttle::new(
        Arc::new(TransferLimiter::new(limiter.clone())),
        move |bytes| {
            sum.fetch_add(bytes, Ordering::Relaxed);
        },
    );
    (throttle, charged)
}

#[tokio::test]
async fn a_small_block_overtakes_a_throttled_one() {
    overtake(pair().await).await;
    overtake(pair_with_released().await).await;
    overtake(pair_without_tcp().await).await;
}

async fn overtake(mut pair: Pair) {
    // At this rate the large block would take more than a minute.
    let limiter = Limiter::new("50K".parse().unwrap());
    let link = pair.link.clone();
    let send = |(header, body): (BlockHeader, Bytes)| {
        let (link, (throttle, charged)) = (link.clone(), throttle(&limiter));
        tokio::spawn(async move {
            link.send_plain(header, body, Some(&throttle))
                .await
                .unwrap();
            assert_eq!(charged.load(Ordering::Relaxed), u64::from(header.length));
        })
    };
    let (large, small) = (block(0, 4 << 20), block(1, 3000));
    let first = send(large.clone());
    // The receiver sees progress long before the block is complete.
    for _ in 0..3 {
        pair.hears_of(large.0, false).await;
    }
    let second = send(small.clone());
    assert!(pair.block().await.1 == small.1);
    limiter.set(None);
    assert!(pair.block().await.1 == large.1);
    tokio::try_join!(first, second).unwrap();
}

#[tokio::test]
async fn a_compressed_block_costs_its_plain_length() {
    let pair = pair().await;
    let (throttle, charged) = throttle(&Limiter::new("5M".parse().unwrap()));
    let (header, body) = block(0, 300_000);
    let frame = body.slice(..7);
    let sent = pair.link.send_compressed(header, &frame, Some(&throttle));
    assert_eq!(sent.await, Some(Ok(())));
    assert_eq!(charged.load(Ordering::Relaxed), 300_000);
}
