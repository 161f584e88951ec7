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
        assert_eq!(layers.len(), 4);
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
fn has_claims_no_files_of_an_unread_branch() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    commit(&cluster, 1);
    node.ok(&["get", MODEL, "-o", "model"]);
    wait_for(node, MODEL);
    cluster.source.set_reachable(false);
    let done = node.run(&["has", &format!("{MODEL}@dev")]);
    assert!(
        done.code == Some(1) && done.stderr.contains("has no list of the files"),
        "{done:#?}"
    );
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

#[test]
fn an_ended_job_yields_after_a_restart_too() {
    let cluster = Cluster::start(&[""]);
    let ([node], registry) = (cluster.each(), &cluster.source.registry);
    let [kept, removed] =
        ["team/app:kept", "team/app:removed"].map(|it| registry.push(it, &[b"same"]).by_tag);
    let moved = registry.push("team/moved:1", &[b"old"]).by_tag;
    for model in ["team/model", "team/fork"] {
        cluster
            .source
            .hub
            .commit(model, &[("weights", &noise(1, 50_000))]);
    }
    node.pull(&kept, &[]).unwrap();
    node.ok(&["get", MODEL]);
    for name in [&removed, &moved, "hf://team/fork"] {
        node.ok(&["pin", name, "--hosts", "1", "--wait"]);
        node.wait_for_line(&["ls"], &[name]);
        node.ok(&["unpin", name]);
        node.wait_until_idle();
        wait_until("the removal", || {
            node.run(&["rm", name]);
            rows(node, &[name]).is_empty()
        });
    }
    registry.push("team/moved:1", &[b"new"]);
    node.pull(&moved, &[]).unwrap();
    wait_for(node, &moved);
    node.stop();
    node.start();
    assert_eq!(rows(node, &[]), [MODEL, &kept, &moved]);
    assert!(node.has(&moved));
}

#[test]
fn a_file_has_one_row_and_several_spellings() {
    let cluster = Cluster::start(&[""; 2]);
    let ([node, other], source) = (cluster.each(), &cluster.source);
    let web = source.publish("set/a%2Bb/%C3%A9%2Bx", b"content");
    for (path, link) in [("set/", "a%2Bb/"), ("set/a%2Bb/", "%C3%A9%2Bx")] {
        let mut page = Resource::file(format!(r#"<a href="{link}"></a>"#).as_bytes());
        page.headers.push(("content-type", "text/html".to_owned()));
        source.put(path, &page);
    }
    let object = source.store.put("bucket/set/deep/c", b"c");
    node.ok(&["get", "s3://bucket/set/deep/"]);
    node.ok(&[
        "pin",
        "-r",
        &url("set/"),
        "s3://bucket/set/",
        "--hosts",
        "all",
        "--wait",
    ]);
    assert_eq!(rows(node, &[]), [&*web, &object]);
    let all = &node.json(&["ls", "--all"])["content"];
    assert!(
        all[0]["holders"]["count"] == 2 && all[1]["holders"]["count"] == 2 && all[2].is_null(),
        "{all:#}"
    );
    let typed = url("set/a+b/é+x");
    for name in [&typed, &url("set/a+b/")] {
        assert!(node.has(name) && other.has(name), "{name}");
        assert_eq!(rows(node, &[name]), [&*web]);
    }
    node.ok(&["unpin", "s3://bucket/set/"]);
    wait_until("the local removal", || {
        node.run(&["rm", &typed]);
        !node.has(&web)
    });
    wait_until("the removal", || {
        node.run(&["rm", "--cluster", &typed]);
        !other.has(&web)
    });
}

#[test]
fn why_explains_the_named_pull_or_model() {
    let cluster = Cluster::start(&[""]);
    let ([node], base) = (cluster.each(), noise(1, 50_000));
    let images = ["team/app:1", "team/app:10", "team/other:1"].map(|name| {
        let image = cluster
            .source
            .registry
            .push(name, &[&base, name.as_bytes()])
            .by_tag;
        node.pull(&image, &[]).unwrap();
        wait_for(node, &image);
        node.wait_until_idle();
        image
    });
    let explained = |name: &str| {
        let download = node.json(&["why", name])["download"].take();
        let rest = download["name"].as_str().unwrap().strip_prefix(name);
        let is_named = rest.is_some_and(|it| !it.starts_with(char::is_alphanumeric));
        assert!(is_named, "{download:#}");
        download
    };
    // The images have a layer in common, which counts for each pull.
    for (image, from_cache) in images.iter().zip([false, true, true]) {
        let download = explained(image);
        let cached = download["bytes"]["from_cache"].as_u64().unwrap();
        assert_eq!(cached >= 50_000, from_cache, "{download:#}");
        assert_eq!(download["files"], 4, "{download:#}");
    }
    let (paths, weights) = (
        ('b'..'t').map(String::from).collect::<Vec<_>>(),
        noise(2, 50_000),
    );
    let small = paths.iter().map(|it| (&**it, it.as_bytes()));
    let files: Vec<_> = [("a", &weights[..])].into_iter().chain(small).collect();
    cluster.source.hub.commit("team/model", &files);
    node.load_model("team/model", &[]).unwrap();
    node.wait_until_idle();
    assert_eq!(explained(MODEL)["files"], files.len());
}

#[test]
fn an_s3_clients_listing_defines_its_folder() {
    let cluster = Cluster::start(&[""]);
    let ([node], store) = (cluster.each(), &cluster.source.store);
    store.put("bucket/set/a", b"a");
    store.put("bucket/set/deep/b", b"b");
    let fetch = |rest| {
        node.fetch(&format!("http://store.test/bucket{rest}"), &[])
            .unwrap()
    };
    let names = ["s3://bucket/set/", "http://store.test/bucket/set/"];
    fetch("?list-type=2&prefix=set%2F");
    fetch("/set/a");
    // Neither a part of a listing nor a later change of the store counts.
    store.put("bucket/set/later", b"c");
    fetch("?list-type=2&prefix=set%2F&start-after=set%2Fa");
    for name in names {
        assert_eq!(node.run(&["has", name]).code, Some(4));
    }
    fetch("/set/deep/b");
    for name in names {
        wait_for(node, name);
    }
}

#[test]
fn only_pinned_content_is_marked() {
    let cluster = Cluster::start(&[""; 2]);
    let [first, second] = cluster.each();
    commit(&cluster, 1);
    cluster
        .source
        .registry
        .push("team/app:1", &[b"base", b"one"]);
    cluster
        .source
        .registry
        .push("team/app:2", &[b"base", b"two"]);
    let [kept, other] = ["kept", "other"].map(|it| cluster.source.publish(it, b"content"));
    let pinned = [MODEL, &kept, "registry.test/team/app:1"];
    first.ok(&["preheat", &other, "registry.test/team/app:2", "--wait"]);
    first.ok(&[&["pin", "--hosts", "all", "--wait"][..], &pinned].concat());
    let marked = || {
        let list = second.json(&["ls", "--all"]);
        let rows = list["content"].as_array().unwrap().iter();
        rows.filter(|it| it["is_pinned"] == true)
            .map(|it| it["name"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    wait_until("the marks", || marked() == pinned);
    first.ok(&["unpin", MODEL]);
    wait_until("their end", || marked().is_empty());
}
