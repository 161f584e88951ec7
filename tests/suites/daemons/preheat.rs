//! `dfnode preheat`.

use std::fs;

use dfnode_tests::files::noise;
use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, url};

#[test]
fn files_and_folders_are_preheated_in_their_new_version() {
    let cluster = Cluster::start(&["", "label = ['gpu=h100']", ""]);
    let [asking, chosen, other] = cluster.each();
    let (model, new) = (url("model"), noise(2, 3_000_001));
    cluster.source.publish("model", &noise(1, 3_000_000));
    chosen.get(&model);
    cluster.source.publish("model", &new);
    let links = (0..40).map(|number| {
        cluster.source.publish(
            &format!("set/{number}"),
            &noise(number, usize::try_from(number).unwrap() * 1000),
        );
        format!("<a href=\"{number}\">{number}</a>")
    });
    let mut page = Resource::file(links.collect::<String>().as_bytes());
    page.headers.push(("content-type", "text/html".to_owned()));
    cluster.source.put("set/", &page);
    let requests = || [chosen, other].map(|node| cluster.source.requests_of(node));
    let before = requests();

    asking.ok(&["preheat", &model, "--label", "gpu=h100", "--wait"]);
    asking.ok(&[
        "preheat",
        "-r",
        &url("set"),
        "--exclude",
        "39",
        "--label",
        "gpu=h100",
        "--wait",
    ]);
    assert_eq!(requests(), before, "only the asking host reads");
    let names = ["model", "set/", "set/0", "set/38", "set/39"].map(url);
    assert_eq!(
        names.clone().map(|name| chosen.has(&name)),
        [true, true, true, true, false]
    );
    assert_eq!(names.map(|name| other.has(&name)), [false; 5]);
    let summary = chosen.json(&["get", &model, "-o", "got"]);
    assert!(fs::read(chosen.path("got")).unwrap() == new);
    assert_eq!(summary["from_cache"], new.len());

    assert_eq!(asking.run(&["preheat", &url("none")]).code, Some(4));
    assert_eq!(
        asking.run(&["preheat", &model, "--hosts", "nobody"]).code,
        Some(2)
    );
    wait_until("the ends on another node", || {
        other.ok(&["jobs"]).matches(" ready ").count() == 2
    });
}

#[test]
fn any_node_cancels_and_reports_a_dead_feeder() {
    let cluster = Cluster::start(&[""; 2]);
    let [asking, other] = cluster.each();
    let slow = Resource::file(&noise(1, 30_000_000)).slowly(100_000);
    let slow = cluster.source.put("slow", &slow);
    let begin = || asking.json(&["preheat", &slow])["id"].to_string();
    let id = begin();
    other.ok(&["jobs", &id, "--cancel"]);
    wait_until("the end of the read", || asking.figure("downloads") == 0);
    assert_eq!(asking.json(&["jobs", &id])["state"], "cancelled");

    let id = begin();
    assert_eq!(other.json(&["jobs", &id])["state"], "running");
    asking.stop();
    let failed = other.run(&["jobs", &id, "--wait"]);
    assert!(
        failed.code == Some(1) && failed.stderr.contains("the asking host went away"),
        "{failed:#?}"
    );
}
