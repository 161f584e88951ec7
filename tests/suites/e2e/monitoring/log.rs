//! The log at its default level.

use dfnode_tests::checks::output;
use dfnode_tests::curl::curl;
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;

#[test]
fn each_download_and_host_gets_one_line() {
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    origin.publish("a.iso", &noise(1, 1_000_000));
    let mut cluster = super::start(&lab, &[("DFNODE_LOG_LEVEL", "info")]);
    let (url, missing) = (origin.url("a.iso"), origin.url("missing"));
    let [first, second] = cluster.nodes() else {
        unreachable!()
    };
    first.get(&url, &output(first)).run().expect_success("get");
    Job::new(curl(second, &url, &[]))
        .run()
        .expect_success("curl");
    first
        .get(&format!("{missing}?key=hidden"), &output(first))
        .run();
    let (came, went) = ("INFO a host is up", "INFO a host has left");
    let host = format!("host=rack-{}", second.host().name());
    wait_until("the line of the host", || first.log().contains(came));
    wait_until("the line of the proxy", || second.log().contains("a.iso"));
    let of_second = second.log();
    cluster
        .node_mut(1)
        .process()
        .signal(rustix::process::Signal::TERM);
    let first = &cluster.nodes()[0];
    wait_until("the goodbye", || first.log().contains(went));
    let log = first.log();
    for (log, about, words) in [
        (
            &log,
            "download done",
            &[
                &url,
                "INFO",
                "user=root",
                "seconds=",
                "from_source=1000000",
                "task=",
            ][..],
        ),
        (
            &of_second,
            "download done",
            &[&url, "via=proxy", "bytes=1000000"],
        ),
        (&log, &missing, &["WARN download failed", "status 404"]),
        (&log, came, &[&host]),
        (&log, went, &[&host]),
    ] {
        let lines: Vec<_> = log.lines().filter(|line| line.contains(about)).collect();
        let is_right = matches!(lines[..], [only] if words.iter().all(|word| only.contains(word)));
        assert!(
            is_right,
            "no single line with {about} and {words:?} in\n{log}"
        );
    }
    assert!(!log.contains("hidden"), "{log}");
}
