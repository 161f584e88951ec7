//! Provokes every kind of problem, sees it in every view, and sees it go away.

mod rows;
mod views;

use std::thread;

use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;
use dfnode_view::problems::ProblemKind;
use parking_lot::Mutex;

use self::views::Views;
use crate::fixture::{Cluster, url};

const ALERTS: &str = include_str!("../../../../charts/dfnode/monitoring/alerts.yaml");
const PAGE: &str = include_str!("../../../../docs/reference/problems.md");
/// The rows mostly wait.
const AT_ONCE: usize = 8;

#[test]
fn every_problem_comes_and_goes_in_every_view() {
    let all = ProblemKind::ALL
        .iter()
        .flat_map(|kind| rows::of(*kind).iter().map(move |row| (*kind, *row)));
    let rest = Mutex::new(all.collect::<Vec<_>>());
    let next = || rest.lock().pop();
    thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                while let Some((kind, row)) = next() {
                    row(Views(kind));
                }
            });
        }
    });
}

#[test]
fn every_kind_has_a_row_and_an_alert() {
    let selectors = ALERTS.split("dfnode_problems{kind=").skip(1);
    let alerted: Vec<_> = selectors
        .flat_map(|it| it.split('"').nth(1).unwrap().split('|'))
        .collect();
    assert_eq!(alerted.len(), ProblemKind::ALL.len(), "{alerted:?}");
    for &kind in ProblemKind::ALL {
        let name = kind.as_str();
        assert!(!rows::of(kind).is_empty(), "{name} has no row");
        assert!(alerted.contains(&name), "{name} has no alert");
        assert!(
            PAGE.contains(&format!("| `{name}` |")),
            "{name} is not documented"
        );
    }
}

#[test]
fn a_host_that_leaves_is_no_problem() {
    let cluster = Cluster::start(&[""; 2]);
    // The host that stays has joined through the other.
    let [leaving, node] = cluster.each();
    // The log compares the members from time to time.
    wait_until("the arrival", || node.log().contains("a host is up"));
    leaving.stop();
    wait_until("the goodbye", || node.log().contains("a host has left"));
    let file = cluster.source.publish("file", b"data");
    assert_eq!(node.json(&["pin", &file, "--hosts=all"])["wanted"], 1);
    for command in [&["hosts"][..], &["status", "--all"]] {
        let shown = node.ok(command);
        assert!(!shown.contains(leaving.name()), "{shown}");
    }
    // It may only be restarting.
    let other = cluster.source.publish("other", b"other");
    node.get(&other);
    node.wait_until_idle();
    for (name, code) in [("s3://bucket/data/", 1), (other.as_str(), 0)] {
        let done = node.run(&["rm", "--cluster", name]);
        let is_named = done.stdout.contains("host-0: is down, and may still");
        assert!(is_named && done.code == Some(code), "{done:#?}");
    }
    views::expect_health(node);
}

#[test]
fn idleness_and_users_mistakes_are_no_problems() {
    let cluster = Cluster::start(&["max-age = '0s'", ""]);
    let [used, unused] = cluster.each();
    let private = cluster
        .source
        .put("private", &Resource::file(b"data").only_for("Bearer x"));
    for wrong in [
        &url("missing"),
        &private,
        "hf://no/model/file",
        "s3://bucket/missing",
    ] {
        assert_ne!(used.run(&["get", wrong, "-o", "got"]).code, Some(0));
    }
    let image = cluster.source.registry.push("closed:1", &[b"layer"]);
    cluster
        .source
        .registry
        .make_private("closed", "user:password");
    assert_eq!(used.pull(&image.by_tag, &[]), Err(401));
    assert_eq!(used.pull("registry.test/missing:1", &[]), Err(404));
    assert_eq!(
        used.fetch("/v2/missing/manifests/1?ns=registry.test", &[]),
        Err(404)
    );
    assert!(used.load_model("no/model", &[]).is_err());
    let file = cluster.source.publish("file", b"data");
    used.get(&file);
    used.ok(&["get", &file, "-o", "got", "--no-source"]);
    cluster.source.set_reachable(false);
    assert_eq!(used.through_proxy("http://any.test/page", &[]).0, 502);
    views::expect_health(used);
    views::expect_health(unused);
}
