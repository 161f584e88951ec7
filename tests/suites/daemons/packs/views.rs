//! `top`, `why`, `ls` and `status` show what people have asked for, and no pack.

use std::thread;
use std::time::Duration;

use dfnode_tests::files::noise;
use dfnode_tests::wait::wait_until;
use serde_json::{Value, json};

use super::folder::{FILES, Folder, URL, name, url_of};
use crate::fixture::{Cluster, Node, REGISTRY};

/// The rows of the console's page "Downloads", once there are at least `count` and all are done.
fn rows(node: &Node, count: usize) -> Vec<Value> {
    let read = || {
        let (_, text) = node.api("/api/v1/cluster/downloads", &[]);
        let list: Value = serde_json::from_str(&text).unwrap();
        list["downloads"].as_array().unwrap().clone()
    };
    wait_until("the end", || {
        let rows = read();
        rows.len() >= count && rows.iter().all(|it| it["state"] == "done")
    });
    read()
}

fn names_and_files(rows: &[Value]) -> Value {
    let short = rows.iter().map(|it| json!([it["name"], it["files"]]));
    short.collect()
}

#[test]
fn a_folder_is_one_row_whoever_brings_it() {
    for command in ["get", "pin", "preheat"] {
        let cluster = Cluster::start(&["", ""]);
        let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
        if command == "get" {
            folder.get(a, None, "out");
            folder.get(b, None, "out");
        } else {
            a.ok(&[command, URL, "--hosts=all", "--wait"]);
        }
        let mut shown = names_and_files(&rows(b, 1));
        // After a pause, the second host's `get` has a row of its own.
        shown.as_array_mut().unwrap().dedup();
        assert_eq!(shown, json!([[URL, FILES]]), "{command}");
        let (why, top) = (b.ok(&["why", URL]), b.ok(&["top"]));
        assert!(why.contains(&format!("({FILES} of {FILES})")), "{why}");
        let files = b.ok(&["why", "--files", URL]);
        assert!(files.matches(URL).count() == 100, "{command}: {files}");
        let one = b.ok(&["why", &name(207)]);
        assert!(one.contains(&url_of(207)), "{command}: {one}");
        for text in [why, top, files, one, a.log()] {
            assert!(!text.contains("dfnode-pack"), "{command}: {text}");
        }
    }
}

#[test]
fn a_folder_with_an_empty_file_stays_whole_when_it_is_listed_again() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.store.put("data/set/empty", b"");
    for output in ["first", "second"] {
        folder.get(a, None, output);
        a.wait_for_line(&["ls"], &[URL]);
        let listed = a.ok(&["ls"]);
        assert!(!listed.contains("partly"), "{output}: {listed}");
    }
}

#[test]
fn an_image_and_a_model_are_one_row_each() {
    let cluster = Cluster::start(&[""]);
    let ([a], source) = (cluster.each(), &cluster.source);
    let layers: Vec<_> = (0..8).map(|seed| noise(seed, 5000)).collect();
    let layers: Vec<_> = layers.iter().map(Vec::as_slice).collect();
    source.registry.push("team/app:1", &layers);
    let image = format!("{REGISTRY}/team/app:1");
    a.pull(&image, &[]).unwrap();
    let shown = rows(a, 1);
    assert_eq!((shown.len(), &shown[0]["name"]), (1, &json!(image)));
    let files = a.ok(&["why", "--files", &image]);
    assert!(files.matches("layer").count() >= layers.len(), "{files}");

    let files = [("a", layers[0]), ("b", b"{}"), ("c", b"text")];
    source.hub.commit("team/model", &files);
    a.load_model("team/model", &[]).unwrap();
    let shown = rows(a, 2);
    assert_eq!((shown.len(), &shown[0]["files"]), (2, &json!(3)));
    assert!(shown[0]["name"].as_str().unwrap().contains("team/model"));
}

#[test]
fn the_row_of_a_private_folder_stays_private() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &["ann"]));
    folder.get(a, Some("ann"), "out");
    let id = a.json(&["why", URL])["download"]["id"].clone();
    let id = id.as_str().unwrap();
    let routes = [
        "cluster".to_owned(),
        "cluster/downloads".to_owned(),
        format!("cluster/downloads/{id}"),
        format!("cluster/downloads?within={id}"),
    ];
    for (node, route) in routes.iter().flat_map(|it| [(a, it), (b, it)]) {
        let (_, text) = node.api(&format!("/api/v1/{route}"), &[]);
        assert!(!text.contains("data/set"), "{route}: {text}");
    }
    for args in [&["why", "set"][..], &["why", "--files", id], &["top"]] {
        assert!(!b.run(args).stdout.contains("data/set"), "{args:?}");
    }
}

/// A private pack gives no byte before the store has authorized each of its files.
#[test]
fn a_store_that_answers_many_checks_is_not_slow() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], mut folder) = (cluster.each(), Folder::new(&cluster, &["ann"]));
    for number in FILES..600 {
        folder.put(&name(number), &["ann"]);
    }
    folder.get(a, Some("ann"), "out");
    folder.store.set_pause(Duration::from_millis(25));
    thread::scope(|scope| {
        let download = scope.spawn(|| folder.get(b, Some("ann"), "out"));
        wait_until("the end of the download", || {
            let problems = b.json(&["status", "--all"])["problems"].to_string();
            assert!(!problems.contains("slow-source"), "{problems}");
            download.is_finished()
        });
    });
}

#[test]
fn a_store_that_answers_few_checks_is_slow() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &["ann"]));
    folder.get(a, Some("ann"), "out");
    folder.store.set_pause(Duration::from_millis(200));
    thread::scope(|scope| {
        scope.spawn(|| folder.get(b, Some("ann"), "out"));
        wait_until("the problem", || {
            let problems = b.json(&["status", "--all"])["problems"].to_string();
            problems.contains("slow-source")
        });
        folder.store.set_pause(Duration::ZERO);
    });
}

#[test]
fn counts_are_of_files_and_follow_a_removal() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    for (target, output) in [(URL, "out"), ("--all", "again")] {
        folder.get(a, None, output);
        // This file now lies in its pack, and alone.
        a.get(&url_of(3));
        assert_eq!(a.figure("files"), FILES as u64);
        assert_eq!(a.json(&["ls"])["content"][0]["files"], FILES);
        if target == URL {
            let said = a.ok(&["rm", target]);
            assert!(said.contains(&format!("{FILES} files")), "{said}");
        } else {
            assert_eq!(a.json(&["rm", target])["removed"], FILES);
        }
        assert!(a.figure("files") == 0 && !a.ok(&["ls"]).contains(URL));
    }
}

#[test]
fn hosts_that_have_a_whole_listing_are_holders() {
    for user in [None, Some("ann")] {
        let cluster = Cluster::start(&["", ""]);
        let ([a, b], mut folder) = (cluster.each(), Folder::new(&cluster, user.as_slice()));
        folder.get(a, user, "out");
        folder.store.delete(&format!("data/set/{}", name(100)));
        folder.files.remove(&name(100));
        folder.get(a, user, "out");
        folder.get(b, user, "out");
        let holders = format!("{}, {}", a.name(), b.name());
        for node in [a, b] {
            node.wait_for_line(&["ls", "--all"], &[URL, &holders]);
        }
    }
}

#[test]
fn all_hosts_of_a_filtered_pin_have_the_same_part() {
    let cluster = Cluster::start(&["", "", ""]);
    let ([a, b, _], _folder) = (cluster.each(), Folder::new(&cluster, &[]));
    a.ok(&["pin", URL, "--include", "[01]/*", "--hosts=all", "--wait"]);
    for node in [a, b] {
        let row = &node.json(&["ls", "--all"])["content"][0];
        let mut counts = ["holders", "partial"].map(|it| row[it]["count"].as_u64().unwrap());
        counts.sort_unstable();
        assert_eq!((counts, &row["files"]), ([0, 3], &json!(200)), "{row}");
    }
}

#[test]
fn why_names_the_file_that_has_failed() {
    let cluster = Cluster::start(&[""]);
    let ([a], mut folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.put(&name(3), &["ann"]);
    assert_ne!(a.run(&["get", URL, "-o", "out"]).code, Some(0));
    a.wait_for_line(&["why", URL], &["error", &url_of(3), "403"]);
    a.wait_for_line(&["why", "--files", URL], &["failed", &url_of(3)]);
}

#[test]
fn why_prefers_the_folder_to_this_hosts_file_of_it() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    b.get(&url_of(3));
    assert_eq!(b.json(&["why", URL])["download"]["name"], URL);
}
