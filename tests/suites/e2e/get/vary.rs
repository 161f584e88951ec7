//! Responses that depend on the request headers named in `Vary`.

use std::fs;

use dfnode_tests::checks::output;
use dfnode_tests::cluster::Cluster;
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;

const SIZE: usize = 200_000;
const AS_BROWSER: &[&str] = &["-H", "User-Agent: Mozilla/5.0"];

/// A response that the source selects by a header must not reach callers with another value.
#[test]
fn each_host_gets_what_curl_gets_there() {
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let cluster = Cluster::start(&lab);
    for (name, browser) in [("browser-first", 0), ("browser-last", 2)] {
        origin.publish(&format!("browser.{name}"), &noise(1, SIZE));
        // The length differs, because nginx derives the ETag from date and length.
        origin.publish(&format!("other.{name}"), &noise(2, SIZE + 1));
        let url = origin.url(&format!("chosen/{name}"));
        for (place, node) in cluster.nodes().iter().enumerate() {
            let headers = if place == browser { AS_BROWSER } else { &[] };
            let expected = node.host().dir().join("by-curl");
            let mut curl = node.host().command("curl");
            curl.args(["-sSf", &url, "-o"]).arg(&expected).args(headers);
            Job::new(curl).run().expect_success("curl");
            let done = node.get_with(&url, &output(node), headers).run();
            done.expect_success(name);
            let is_right = fs::read(output(node)).unwrap() == fs::read(&expected).unwrap();
            assert!(is_right, "{name}: {}: {done:#?}", node.host().name());
        }
    }
}
