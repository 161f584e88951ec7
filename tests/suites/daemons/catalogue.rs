//! What `has`, `ls` and `why` know of the names that a host has resolved.

use std::fs;

use dfnode_tests::files::noise;
use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node, url};

const MODEL: &str = "hf://team/model";

fn commit(cluster: &Cluster, seed: u64) -> String {
    let weights = noise(seed, 50_000);
    let files = [
        ("config.json", &b"{}"[..]),
        ("empty", b""),
        ("onnx/weights", &weights),
    ];
    cluster.source.hub.commit("team/model", &files)
}

/// The rows of `ls`, with a `*` after those that the host has only partly.
fn rows(node: &Node, args: &[&str]) -> Vec<String> {
    let list = node.json(&[&["ls"], args].concat());
    let row = |it: &serde_json::Value| {
        let mark = if it["holders"]["count"] == 1 { "" } else { "*" };
        format!("{}{mark}", it["name"].as_str().unwrap())
    };
    list["content"]
        .as_array()
        .unwrap()
        .iter()
        .map(row)
        .collect()
}

/// A caller may have the last bytes before the cache does.
fn wait_for(node: &Node, name: &str) {
    node.wait_for_line(&["has", name], &["yes"]);
}

#[test]
fn every_route_leaves_a_models_names() {
    let cluster = Cluster::start(&[""; 3]);
    let [getting, proxying, holding] = cluster.each();
    let exact = format!("{MODEL}@{}", commit(&cluster, 1));
    getting.ok(&["get", MODEL, "-o", "model"]);
    proxying.load_model("team/model", &[]).unwrap();
    getting.ok(&["pin", MODEL, "--hosts", holding.name(), "--wait"]);
    holding.ok(&["unpin", MODEL]);
    cluster.source.hub.switch_off();
    holding.stop();
    holding.start();
    for node in [getting, proxying, holding] {
        for name in [MODEL, &exact, "hf://models/team/model@main"] {
            for path in ["", "/onnx/", "/onnx/weights"] {
                let name = format!("{name}{path}");
                wait_for(node, &name);
                assert_eq!(rows(node, &[&name]), [MODEL], "{name}");
            }
        }
        for other in ["hf://team/model/none", "hf://team/other"] {
            assert!(!node.has(other), "{other}");
        }
    }
    for name in [&exact, "hf://team/model/", "hf://model"] {
        assert_eq!(rows(getting, &["--within", name]).len(), 3);
        assert_eq!(proxying.json(&["why", name])["download"]["kind"], "model");
    }
}

#[test]
fn a_filtered_or_outdated_model_is_partial() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let first = format!("{MODEL}@{}", commit(&cluster, 1));
    let get_config = |to| node.ok(&["get", MODEL, "--include", "*.json", "-o", to]);
    get_config("some");
    wait_for(node, "hf://team/model/config.json");
    assert!(!node.has(MODEL) && !node.has("hf://team/model/onnx/weights"));
    assert_eq!(rows(node, &[]), [format!("{MODEL}*")]);
    node.ok(&["get", MODEL, "-o", "all"]);
    wait_for(node, MODEL);
    assert!(node.has("hf://model") && !node.has("hf://team/model@v2"));
    commit(&cluster, 2);
    // The output is up to date, so the new commit is only listed.
    get_config("some");
    assert!(!node.has(MODEL) && node.has(&first));
    assert_eq!(rows(node, &[]), [first.as_str()]);
    get_config("new");
    assert_eq!(rows(node, &[]), [format!("{MODEL}*"), first]);
}

#[test]
fn a_folder_needs_all_its_current_files() {
    let cluster = Cluster::start(&[""]);
    let ([node], store) = (cluster.each(), &cluster.source.store);
    for (path, content) in [("set/a b", "a"), ("set/empty", ""), ("set/deep/c", "c")] {
        store.put(&format!("bucket/{path}"), content.as_bytes());
        cluster
            .source
            .publish(&path.replace(' ', "%20"), content.as_bytes());
    }
    for (path, links) in [
        ("set/", r#"<a href="a%20b"></a><a href="deep/"></a>"#),
        ("set/deep/", r#"<a href="c"></a>"#),
    ] {
        let mut page = Resource::file(links.as_bytes());
        page.headers.push(("content-type", "text/html".to_owned()));
        cluster.source.put(path, &page);
    }
    let (web, bucket) = (url("set/"), "s3://bucket/set/");
    for (folder, output) in [(&*web, "web"), (bucket, "bucket")] {
        node.ok(&["get", "-r", folder, "--exclude", "deep", "-o", output]);
        wait_for(node, &format!("{folder}a b"));
        assert!(!node.has(folder), "{folder}");
        node.ok(&["get", "-r", folder, "-o", output]);
        let requests = cluster.source.requests_of(node);
        for name in [
            folder,
            folder.trim_end_matches('/'),
            &format!("{folder}deep/"),
        ] {
            wait_for(node, name);
        }
        assert_eq!(cluster.source.requests_of(node), requests);
    }
    store.put("bucket/set/deep/c", b"d");
    node.ok(&["get", bucket, "--exclude", "deep", "-o", "bucket"]);
    assert!(!node.has(bucket));
}

#[test]
fn an_image_answers_to_tag_and_digest() {
    let cluster = Cluster::start(&[""; 2]);
    let ([pulling, holding], registry) = (cluster.each(), &cluster.source.registry);
    let [old, one, two] =
        [("team/app:1", 0), ("team/app:1", 1), ("team/app:2", 2)].map(|(name, seed)| {
            let image = registry.push(name, &[b"base", &noise(seed, 9000)]);
            pulling.pull(&image.by_tag, &[]).unwrap();
            image
        });
    let names = [&*one.by_tag, &two.by_tag, &old.by_digest];
    pulling.ok(&[&["pin", "--wait", "--hosts", holding.name()], &names[..]].concat());
    holding.ok(&["unpin", &one.by_tag]);
    holding.stop();
    holding.start();
    registry.switch_off();
    for node in [pulling, holding] {
        assert_eq!(rows(node, &[]), names);
        assert_eq!(rows(node, &[&one.by_digest]), [&*one.by_tag]);
        let layers = rows(node, &["--within", &two.by_digest]);
        assert_eq!(layers.len(), 3);
        for name in names.into_iter().chain([&*one.by_digest, &layers[0]]) {
            assert!(node.has(name), "{name}");
            pulling.ok(&["why", name]);
        }
    }
}

#[test]
fn a_cache_without_a_catalogue_is_listed() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let image = cluster.source.registry.push("team/app:1", &[b"layer"]);
    commit(&cluster, 1);
    node.pull(&image.by_digest, &[]).unwrap();
    node.ok(&["get", MODEL, "-o", "model"]);
    wait_for(node, &image.by_digest);
    wait_for(node, MODEL);
    node.stop();
    fs::remove_dir_all(node.data().join("catalogue")).unwrap();
    node.start();
    cluster.source.registry.switch_off();
    assert_eq!(rows(node, &[]), [MODEL, &image.by_digest]);
    assert!(node.has(&image.by_digest) && node.has(MODEL));
}

#[test]
fn has_waits_for_daemon_and_content() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    commit(&cluster, 1);
    assert_eq!(node.run(&["has", "--wait", "No Name"]).code, Some(2));
    node.stop();
    let mut waiting = node.spawn(&["has", "--wait", MODEL]);
    wait_until("the wait for the daemon", || {
        waiting.log().contains("; waiting")
    });
    node.start();
    wait_until("the wait for the model", || {
        waiting.log().contains("waiting until")
    });
    assert!(waiting.is_running());
    node.ok(&["get", MODEL, "-o", "model"]);
    wait_until("its end", || !waiting.is_running());
    assert!(waiting.wait().success());
}
