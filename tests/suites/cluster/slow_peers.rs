//! A host reads the source if the only holder is much slower.

use dfnode_node::get::GetRequest;
use dfnode_tests::servers::counting::{Origin, Resource, noise};

use crate::fixture::{Cluster, ME, collect, eventually};

const FILE_BYTES: usize = 14_000_000;

/// The first of two nodes has the file, and a limit at which a download would outlast the test's timeout.
async fn with_a_slow_holder(resource: Resource) -> (Origin, Cluster) {
    let origin = Origin::start(&[("/file", resource)]).await;
    let cluster = Cluster::start(2).await;
    cluster.get(0, origin.url("/file")).await.unwrap();
    let (holder, slow) = (cluster.node(0), "50K".parse().unwrap());
    holder.update(|it| it.set_total_limit(Some(slow))).await;
    (origin, cluster)
}

/// A request that accepts the holder's version without asking the source.
fn request(origin: &Origin) -> GetRequest {
    let mut request = GetRequest::new(origin.url("/file"));
    request.max_age = Some(std::time::Duration::from_hours(1));
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holders_limit_binds_no_other_host() {
    let file = noise(FILE_BYTES, 81);
    for resource in [Resource::file(&file), Resource::file(&file).without_etag()] {
        let (origin, cluster) = with_a_slow_holder(resource).await;
        let download = cluster.node(1).get(ME, request(&origin)).await.unwrap();
        assert!(collect(download).await.unwrap().bytes == file);
        assert!(origin.body_bytes() > FILE_BYTES as u64 * 3 / 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_race_does_not_fail_the_download() {
    let file = noise(FILE_BYTES, 82);
    let (origin, cluster) = with_a_slow_holder(Resource::file(&file)).await;
    origin.put("/file", Resource::file(&file).only_for("Bearer other"));
    let download = cluster.node(1).get(ME, request(&origin)).await.unwrap();
    eventually("the source refuses", async || origin.refusals() > 0).await;
    cluster.node(0).update(|it| it.set_total_limit(None)).await;
    assert!(collect(download).await.unwrap().bytes == file);
}
