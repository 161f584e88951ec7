//! The caches of a cluster act as one.

use std::thread::sleep;
use std::time::Duration;

use dfnode_tests::files::noise;

use crate::fixture::Cluster;

const LENGTH: usize = 2_000_000;

#[test]
fn full_caches_keep_different_files_and_find_them() {
    let cluster = Cluster::start(&["cache-size = '5M'"; 2]);
    let ([first, second], source) = (cluster.each(), &cluster.source);
    let [a, b, c] =
        [1, 2, 3].map(|seed| source.publish(&format!("file{seed}"), &noise(seed, LENGTH)));
    for (node, url) in [(first, &a), (second, &a), (second, &b), (first, &b)] {
        node.get(url);
    }
    // A spare copy ages faster only after its first second.
    sleep(Duration::from_secs(2));
    first.get(&c);
    second.get(&c);
    assert!(first.has(&a) && !first.has(&b));
    assert!(second.has(&b) && !second.has(&a));

    let before = source.bytes_to(second);
    assert!(second.get(&a) == noise(1, LENGTH) && second.has(&a));
    assert!(source.bytes_to(second) - before < LENGTH as u64 / 2);
}
