//! Sources that refuse, fail, stall, change or lie: the right file or a clear exit code, never a partial file.

use std::fs;
use std::time::Duration;

use dfnode_tests::checks::{as_float, output};
use dfnode_tests::cluster::Cluster;
use dfnode_tests::files::{sha256, sha256_of};
use dfnode_tests::lab::{Finished, Lab, Shape, run_all, share_turn};
use dfnode_tests::servers::fault_source::{FaultSource, content};
use dfnode_tests::servers::origin::Origin;

/// The documented exit codes.
const SOURCE_REFUSED: i32 = 3;
const NOT_FOUND: i32 = 4;
const SOURCE_FAILED: i32 = 8;

/// Nodes that ask at once: enough to share, few enough to count their requests.
const NODES: usize = 3;
const SIZE: usize = 2_000_000;

/// A cluster and a source with faults.
struct Fixture<'lab> {
    cluster: Cluster<'lab>,
    source: FaultSource,
}

impl<'lab> Fixture<'lab> {
    fn set(lab: &'lab Lab) -> Self {
        Self {
            cluster: Cluster::start(lab),
            source: FaultSource::start(lab.source()),
        }
    }

    /// All nodes ask for `url` at once.
    fn all_get(&self, url: &str, arguments: &[&str]) -> Vec<Finished> {
        for node in self.cluster.nodes() {
            let _ = fs::remove_file(output(node));
        }
        let jobs = self
            .cluster
            .nodes()
            .iter()
            .map(|node| node.get_with(url, &output(node), arguments));
        run_all(jobs.collect())
    }

    /// All nodes end with `code`, and none leaves anything at its output path.
    fn expect_failure(&self, url: &str, code: i32) {
        for (node, done) in self.cluster.nodes().iter().zip(self.all_get(url, &[])) {
            assert_eq!(done.code, Some(code), "{url}: {done:#?}\n{}", node.log());
            assert!(
                !output(node).exists(),
                "{url}: something is left at the output"
            );
            assert!(
                !done.stderr.trim().is_empty(),
                "{url}: failed without a word"
            );
        }
    }

    /// All nodes succeed, each with one of `contents`, whole.
    fn expect_success(&self, path: &str, contents: &[Vec<u8>]) -> Vec<Finished> {
        let url = self.source.url(path);
        let all = self.all_get(&url, &[]);
        let digests: Vec<_> = contents
            .iter()
            .map(|content| Some(sha256(content)))
            .collect();
        for (node, done) in self.cluster.nodes().iter().zip(&all) {
            assert_eq!(done.code, Some(0), "{path}: {done:#?}\n{}", node.log());
            let got = sha256_of(&output(node));
            assert!(
                digests.contains(&got),
                "{path}: {} has other bytes",
                node.host().name()
            );
        }
        all
    }

    /// How many requests reached the source for `path`, and how many copies of `size` bytes left it.
    fn load(&self, path: &str, size: usize) -> (usize, f64) {
        let asked = self.source.asked_for(path);
        let body_bytes = asked.iter().map(|asked| asked.body_bytes).sum();
        (asked.len(), as_float(body_bytes) / as_float(size as u64))
    }
}

#[test]
fn each_node_asks_refusing_sources_at_most_twice() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(NODES, Shape::Unshaped, Shape::Unshaped);
    let fixture = Fixture::set(&lab);
    let cases = [
        ("401", SOURCE_REFUSED),
        ("403", SOURCE_REFUSED),
        ("410", SOURCE_REFUSED),
        ("404", NOT_FOUND),
    ];
    for (path, code) in cases {
        fixture.expect_failure(&fixture.source.url(path), code);
        let (requests, _copies) = fixture.load(path, SIZE);
        // Some servers refuse only range requests, so each node retries once without `Range`.
        assert!(
            (1..=2 * NODES).contains(&requests),
            "{path}: {requests} requests by {NODES} nodes"
        );
    }
}

#[test]
fn retries_of_a_failing_source_are_bounded() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(NODES, Shape::Unshaped, Shape::Unshaped);
    let fixture = Fixture::set(&lab);
    for (path, requests_each) in [("500", 10), ("loop", 25), ("wrong-length?size=300000", 10)] {
        fixture.expect_failure(&fixture.source.url(path), SOURCE_FAILED);
        let (requests, _copies) = fixture.load(path, SIZE);
        assert!(
            requests <= NODES * requests_each,
            "{path}: {requests} requests by {NODES} nodes"
        );
    }
    let origin = Origin::start(lab.source());
    origin.publish("file", b"behind a certificate that nobody trusts");
    fixture.expect_failure(&origin.untrusted_url("file"), SOURCE_FAILED);
    assert_eq!(origin.copies("file").gets, 0);
}

#[test]
fn cacert_makes_a_certificate_trusted() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(NODES, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    origin.publish("file", b"behind a certificate of the lab's own authority");
    let fixture = Fixture::set(&lab);
    let authority = origin.ca().display().to_string();
    for done in fixture.all_get(&origin.https_url("file"), &["--cacert", &authority]) {
        done.expect_success("https");
    }
    assert_eq!(origin.copies("file").gets, 1);
}

#[test]
fn retry_after_is_honoured() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(NODES, Shape::Unshaped, Shape::Unshaped);
    let fixture = Fixture::set(&lab);
    let path = format!("503?size={SIZE}&times=1");
    let all = fixture.expect_success(&path, &[content(0, SIZE)]);
    let first = all.iter().map(Finished::took).min().unwrap();
    assert!(
        first >= Duration::from_secs(2),
        "asked again before Retry-After: done after {first:?}"
    );
    let (requests, copies) = fixture.load(&path, SIZE);
    assert!(
        requests <= 2 * NODES && copies <= 1.02,
        "{requests} requests, {copies:.3} copies"
    );
}

#[test]
fn a_slow_source_is_read_once() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(NODES, Shape::Unshaped, Shape::Unshaped);
    let fixture = Fixture::set(&lab);
    for path in [format!("ttfb?size={SIZE}"), format!("slow?size={SIZE}")] {
        fixture.expect_success(&path, &[content(0, SIZE)]);
        let (_requests, copies) = fixture.load(&path, SIZE);
        assert!(copies <= 1.02, "{path}: {copies:.3} copies");
    }
}

#[test]
fn reset_or_stalled_responses_are_resumed() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(NODES, Shape::Unshaped, Shape::Unshaped);
    let fixture = Fixture::set(&lab);
    for path in [format!("reset?size={SIZE}"), format!("stall?size={SIZE}")] {
        fixture.expect_success(&path, &[content(0, SIZE)]);
        let (requests, copies) = fixture.load(&path, SIZE);
        // Data in flight when the connection broke is lost, at most the half that was sent.
        assert!(
            copies <= 1.52,
            "{path}: {copies:.3} copies in {requests} requests"
        );
    }
}

#[test]
fn missing_http_features_cost_no_second_copy() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(NODES, Shape::Mbit(100), Shape::Mbit(60));
    let fixture = Fixture::set(&lab);
    // Bigger than the first request asks for.
    let size = 6_000_000;
    for fault in [
        "plain",
        "no-range",
        "chunked",
        "weak",
        "no-validator",
        "redirect",
    ] {
        let path = format!("{fault}?size={size}");
        fixture.expect_success(&path, &[content(0, size)]);
        let (_requests, copies) = fixture.load(&path, size);
        assert!(copies <= 1.02, "{path}: {copies:.3} copies");
    }
    fixture.expect_success("empty", &[Vec::new()]);
}

#[test]
fn a_changing_file_arrives_in_one_version() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(NODES, Shape::Mbit(100), Shape::Mbit(20));
    let fixture = Fixture::set(&lab);
    // Bigger than one piece, so that more than one request is made for it.
    let size = 9_000_000;
    for fault in ["change-etag", "change-silent"] {
        let path = format!("{fault}?size={size}");
        fixture.expect_success(&path, &[content(0, size), content(1, size)]);
    }
}

#[test]
fn a_private_file_needs_the_right_credentials() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(NODES, Shape::Unshaped, Shape::Unshaped);
    let fixture = Fixture::set(&lab);
    let path = format!("members?size={SIZE}");
    let url = fixture.source.url(&path);
    let [with, without, _other] = fixture.cluster.nodes() else {
        unreachable!("three nodes")
    };
    let done = with
        .get_with(&url, &output(with), &["-H", "Authorization: Bearer secret"])
        .run();
    done.expect_success("with credentials");
    assert_eq!(sha256_of(&output(with)), Some(sha256(&content(0, SIZE))));
    assert_eq!(
        without.get(&url, &output(without)).run().code,
        Some(SOURCE_REFUSED)
    );
    assert!(!output(without).exists());
}
