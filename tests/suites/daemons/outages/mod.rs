//! What works while a source is down, and what must not.

mod access;
mod by_file;
mod folders;
mod gated;
mod gates;
mod kept;
mod statuses;
mod versions;

use std::collections::BTreeMap;
use std::fs;

use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::Job;
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node};

const LENGTH: usize = 100_000;
const CONFIG: &str = "/hf/team/model/resolve/main/config.json";

/// Commits a file in git and one in LFS. Returns the commit and the files.
fn commit(cluster: &Cluster, model: &str, seed: u64) -> (String, BTreeMap<String, Vec<u8>>) {
    let (config, weights) = (noise(seed, 20), noise(seed, LENGTH));
    let files = [("config.json", &config[..]), ("onnx/weights", &weights)];
    let owned = files.map(|(path, content)| (path.to_owned(), content.to_vec()));
    (cluster.source.hub.commit(model, &files), owned.into())
}

fn expect_files(node: &Node, folder: &str, files: &BTreeMap<String, Vec<u8>>) {
    for (path, content) in files {
        let path = node.path(&format!("{folder}/{path}"));
        assert!(fs::read(&path).unwrap() == *content, "{path}");
    }
}

fn expect_absent(node: &Node, path: &str) {
    let response = node.ask_proxy("GET", path, &[]);
    assert_eq!(response.status(), 404, "{path}");
    assert_eq!(response.headers()["x-error-code"], "EntryNotFound");
}

#[test]
fn pins_outlive_their_sources_and_their_asking_host() {
    let cluster = Cluster::prepare(&[""; 3]);
    cluster.start_first(2);
    let ([restarted, asking, late], source) = (cluster.each(), &cluster.source);
    let layer = noise(1, LENGTH);
    let image = source.registry.push("team/app:1", &[&layer]);
    let (id, model) = commit(&cluster, "team/model", 2);
    let (_, other) = commit(&cluster, "team/other", 3);
    for (path, content) in &model {
        source.store.put(&format!("bucket/data/{path}"), content);
    }
    let (file, in_model) = (
        source.publish("file", b"text"),
        "hf://team/other/config.json",
    );
    let names = [
        &image.by_tag,
        "hf://model",
        in_model,
        "s3://bucket/data/",
        &file,
    ];
    asking.ok(&[&["pin", "--hosts", "all", "--wait"], &names[..]].concat());
    source.stop();
    asking.stop();
    restarted.stop();
    // The record alone must do.
    let _ = fs::remove_file(restarted.data().join("notes"));
    restarted.start();
    late.start();
    late.wait_for_line(&["jobs"], &["ready", "2/2"]);

    for node in [restarted, late] {
        for name in [&image.by_tag, &image.by_digest] {
            assert!(node.pull(name, &[]).unwrap() == [layer.clone()]);
            let on_aks = [("x-meta-source-client", "azure/aks")];
            assert!(node.pull(name, &on_aks).unwrap() == [layer.clone()]);
        }
        for name in ["model", "team/model"] {
            assert!(node.load_model(name, &[]).unwrap() == model);
            expect_absent(node, &format!("/hf/{name}/resolve/main/optional.json"));
            expect_absent(node, &format!("/hf/api/models/{name}/tree/main/templates"));
        }
        for (name, folder) in [
            ("hf://team/model", "model"),
            ("s3://bucket/data/", "folder"),
        ] {
            let done = node.run(&["get", name, "-o", folder]);
            assert!(
                done.expect_success(name)
                    .stderr
                    .contains("the last listing"),
                "{done:#?}"
            );
            expect_files(node, folder, &model);
        }
        node.ok(&["get", "hf://model", "--hub-cache", "-o", "hub"]);
        expect_files(node, &format!("hub/models--model/snapshots/{id}"), &model);
        assert_eq!(
            node.json(&["get", in_model, "-o", "one"])["unconfirmed"],
            true
        );
        assert_eq!(fs::read(node.path("one")).unwrap(), other["config.json"]);
        assert_eq!(node.get(&file), b"text");
    }
}

#[test]
fn only_a_hosts_own_request_outranks_a_job() {
    let cluster = Cluster::start(&[""; 2]);
    let ([asking, idle], source) = (cluster.each(), &cluster.source);
    let image = source.registry.push("team/app:1", &[b"old"]).by_tag;
    let (_, old) = commit(&cluster, "team/model", 1);
    asking.ok(&["preheat", &image, "hf://team/model", "--wait"]);
    source.registry.push("team/app:1", &[b"new"]);
    let (_, new) = commit(&cluster, "team/model", 2);
    asking.pull(&image, &[]).unwrap();
    asking.ok(&["get", "hf://team/model"]);
    source.registry.fail_with(429);
    source.hub.fail_with(503);
    // Notes are written in the background.
    wait_until("the newer versions", || {
        asking
            .pull(&image, &[])
            .is_ok_and(|layers| layers == [b"new"])
            && asking.load_model("team/model", &[]).as_ref() == Ok(&new)
    });
    assert_eq!(idle.pull(&image, &[]).unwrap(), [b"old"]);
    assert!(idle.load_model("team/model", &[]).unwrap() == old);
}

#[test]
fn a_login_neither_hides_nor_exposes_a_pin() {
    let cluster = Cluster::start(&[""; 2]);
    let ([asking, other], source) = (cluster.each(), &cluster.source);
    let (_, public) = commit(&cluster, "team/model", 1);
    commit(&cluster, "team/secret", 2);
    source.hub.make_private("team/secret", "token");
    let image = source.registry.push("team/secret:1", &[b"secret"]);
    source.registry.make_private("team/secret", "me:pw");
    fs::create_dir(asking.path(".docker")).unwrap();
    let login = r#"{"auths": {"registry.test": {"auth": "bWU6cHc="}}}"#;
    fs::write(asking.path(".docker/config.json"), login).unwrap();
    for (name, flags) in [
        ("open", &[][..]),
        ("closed", &["-H", "Authorization: x"][..]),
    ] {
        let url = source.publish(name, b"text");
        let done = asking.run(&[&["pin", &url, "--hosts", "1"], flags].concat());
        let said = &done.expect_success(name).stderr;
        assert_eq!(
            said.contains("during an outage"),
            name == "closed",
            "{said}"
        );
    }
    let mut pin = asking.command(&["pin", "--hosts", "all", "--wait", &image.by_tag]);
    pin.args(["hf://team/model", "hf://team/secret"])
        .env("HF_TOKEN", "token");
    let done = Job::new(pin).run();
    let said = &done.expect_success("pin").stderr;
    for (name, is_private) in [
        ("team/model", false),
        ("team/secret", true),
        ("secret:1", true),
    ] {
        assert_eq!(
            said.contains(&format!("{name} is not known to be public")),
            is_private,
            "{said}"
        );
    }
    source.registry.fail_with(429);
    source.hub.fail_with(429);
    for node in [asking, other] {
        assert!(node.load_model("team/model", &[]).unwrap() == public);
        assert_eq!(node.pull(&image.by_tag, &[]), Err(429));
        for path in [
            "/hf/api/models/team/secret/tree/main",
            "/hf/team/secret/resolve/main/onnx/weights",
            &format!(
                "/v2/team/secret/blobs/sha256:{}?ns=registry.test",
                sha256(b"secret")
            ),
        ] {
            assert_eq!(node.fetch(path, &[]), Err(429), "{path}");
        }
    }

    // The node checks in the background, so the hub stays up for a further command.
    let loads_after = |status: u16| {
        source.hub.switch_on();
        assert_eq!(other.ask_proxy("HEAD", CONFIG, &[]).status(), status);
        other.ok(&["status"]);
        source.hub.fail_with(429);
        asking.load_model("team/model", &[]).is_ok()
    };
    source.hub.make_private("team/model", "token");
    wait_until("the pin's withdrawal", || !loads_after(401));
    source.hub.make_public("team/model");
    wait_until("the pin's return", || loads_after(200));
}

#[test]
fn a_plain_404_of_an_ingress_deletes_nothing() {
    let cluster = Cluster::start(&[""]);
    let ([node], source) = (cluster.each(), &cluster.source);
    let image = source.registry.push("team/app:1", &[b"layer"]).by_tag;
    let (_, model) = commit(&cluster, "team/model", 1);
    node.ok(&["preheat", &image, "hf://team/model", "--wait"]);
    for status in [404, 429] {
        source.registry.fail_with(status);
        source.hub.fail_with(status);
        assert_eq!(node.pull(&image, &[]).unwrap(), [b"layer"]);
        assert!(node.load_model("team/model", &[]).unwrap() == model);
        expect_absent(node, "/hf/team/model/resolve/main/optional.json");
        node.ok(&["get", "hf://team/model", "-o", &status.to_string()]);
        expect_files(node, &status.to_string(), &model);
    }
}

#[test]
fn a_content_proof_outlives_its_registry() {
    let cluster = Cluster::start(&[""; 2]);
    let ([first, second], registry) = (cluster.each(), &cluster.source.registry);
    let layers = [1, 2].map(|seed| noise(seed, LENGTH));
    let base = registry.push("os/base:1", &[&layers[0], &layers[1]]).by_tag;
    first.pull(&format!("other.{base}"), &[]).unwrap();
    let pulled = registry.push("team/pulled:1", &[&layers[0]]).by_digest;
    first.pull(&pulled, &[]).unwrap();
    let pinned = registry.push("team/pinned:1", &[&layers[1]]).by_tag;
    first.ok(&["pin", &pinned, "--hosts", "all", "--wait"]);
    registry.fail_with(429);
    assert!(second.pull(&pinned, &[]).unwrap() == layers[1..]);
    wait_until("the pulled image", || {
        second.pull(&pulled, &[]).is_ok_and(|it| it == layers[..1])
    });
}

#[test]
fn a_pin_needs_no_header_with_the_digest() {
    let cluster = Cluster::start(&[""; 2]);
    let ([asking, other], registry) = (cluster.each(), &cluster.source.registry);
    registry.hide_digests();
    let [public, private] =
        ["team/app:1", "team/secret:1"].map(|it| registry.push(it, &[it.as_bytes()]));
    registry.make_private("team/secret", "me:pw");
    fs::create_dir(asking.path(".docker")).unwrap();
    let login = r#"{"auths": {"registry.test": {"auth": "bWU6cHc="}}}"#;
    fs::write(asking.path(".docker/config.json"), login).unwrap();
    let done = asking.run(&[
        "pin",
        "--hosts=all",
        "--wait",
        &public.by_tag,
        &private.by_tag,
    ]);
    let said = &done.expect_success("pin").stderr;
    assert!(
        said.contains("secret:1 is not known") && !said.contains("app:1 is not"),
        "{said}"
    );
    registry.fail_with(503);
    assert_eq!(other.pull(&public.by_tag, &[]).unwrap(), [b"team/app:1"]);
    assert_eq!(other.pull(&private.by_tag, &[]), Err(503));
}

#[test]
fn a_pull_needs_no_header_with_the_digest() {
    let cluster = Cluster::start(&[""]);
    let ([node], registry) = (cluster.each(), &cluster.source.registry);
    registry.hide_digests();
    registry.push("app:1", &[b"first"]);
    let second = registry.push("app:2", &[b"second"]).by_digest;
    for reference in ["1", second.split_once('@').unwrap().1] {
        let path = format!("/v2/app/manifests/{reference}?ns=registry.test");
        registry.switch_on();
        let manifest = node.fetch(&path, &[]).unwrap();
        registry.fail_with(429);
        wait_until("the note", || {
            node.fetch(&path, &[]).as_ref() == Ok(&manifest)
        });
    }
}

#[test]
fn an_absent_folder_stays_absent() {
    let cluster = Cluster::start(&[""]);
    let ([node], folder) = (
        cluster.each(),
        "/hf/api/models/team/model/tree/main/templates",
    );
    commit(&cluster, "team/model", 1);
    expect_absent(node, folder);
    cluster.source.hub.fail_with(503);
    wait_until("the note", || node.fetch(folder, &[]) == Err(404));
    expect_absent(node, folder);
}

#[test]
fn a_name_without_owner_means_the_same_files() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let (_, model) = commit(&cluster, "team/model", 1);
    assert!(node.load_model("model", &[]).unwrap() == model);
    assert_eq!(node.tasks(), 2);
    for (name, folder) in [("hf://model", "short"), ("hf://team/model", "full")] {
        node.ok(&["get", name, "-o", folder]);
        expect_files(node, folder, &model);
    }
    assert_eq!(node.tasks(), 2);
    assert_eq!(node.run(&["get", "hf://unknown"]).code, Some(4));
}

#[test]
fn an_empty_file_needs_no_holder() {
    let cluster = Cluster::prepare(&[""; 2]);
    cluster.start_first(1);
    let [first, late] = cluster.each();
    cluster
        .source
        .hub
        .commit("team/model", &[("config.json", b"{}"), ("empty", b"")]);
    let image = cluster.source.registry.push("team/app:1", &[b""]).by_tag;
    first.ok(&["pin", "hf://team/model", &image, "--hosts", "all", "--wait"]);
    cluster.source.stop();
    // A coordinator remembers the file for a while.
    first.stop();
    cluster.start_first(2);
    late.wait_for_line(&["jobs"], &["ready", "2/2"]);
    for node in [late, first] {
        assert_eq!(node.pull(&image, &[]).unwrap(), [b""]);
        let model = node.load_model("team/model", &[]).unwrap();
        assert_eq!(model["empty"], b"");
        node.ok(&["get", "hf://team/model"]);
        expect_files(node, "model", &model);
    }
}

#[test]
fn a_file_outside_the_pin_blames_the_hub() {
    let cluster = Cluster::start(&[""]);
    let ([node], name) = (cluster.each(), "hf://team/model");
    commit(&cluster, "team/model", 1);
    node.ok(&["pin", name, "--include", "*.json", "--hosts", "1", "--wait"]);
    cluster.source.hub.fail_with(503);
    let said = node.run(&["get", name]).stderr;
    assert!(
        said.lines()
            .any(|it| it.contains("weights: ") && it.contains("busy")),
        "{said}"
    );
    assert!(!said.contains("waiting for the output"), "{said}");
}

#[test]
fn a_pinned_folder_keeps_the_listed_versions() {
    let cluster = Cluster::start(&[""]);
    let ([node], store) = (cluster.each(), &cluster.source.store);
    store.put("bucket/data/kept", b"kept");
    store.put("bucket/data/changed", &noise(1, 3000));
    node.ok(&["pin", "s3://bucket/data/", "--hosts", "1", "--wait"]);
    store.put("bucket/data/changed", b"shorter");
    node.ok(&[
        "get",
        "s3://bucket/data/changed",
        "-o",
        "one",
        "--max-age",
        "0",
    ]);
    store.break_listings();
    node.ok(&["get", "s3://bucket/data/", "-o", "all"]);
    assert!(fs::read(node.path("all/changed")).unwrap() == noise(1, 3000));
    let remove = || node.run(&["rm", "s3://bucket/data/changed"]);
    let before = node.tasks();
    wait_until("the later version's removal", || {
        remove();
        node.tasks() < before
    });
    assert!(remove().stderr.contains("pinned"));
    node.ok(&["get", "s3://bucket/data/", "-o", "again"]);
    assert!(fs::read(node.path("again/changed")).unwrap() == noise(1, 3000));
}

#[test]
fn a_whole_later_listing_outranks_a_pin() {
    let cluster = Cluster::start(&[""]);
    let ([node], store) = (cluster.each(), &cluster.source.store);
    store.put("bucket/data/changed", &noise(1, 3000));
    node.ok(&["pin", "s3://bucket/data/", "--hosts", "1", "--wait"]);
    store.put("bucket/data/changed", b"shorter");
    node.ok(&["get", "s3://bucket/data/", "-o", "all"]);
    store.switch_off();
    wait_until("the later listing", || {
        let _ = fs::remove_dir_all(node.path("later"));
        node.ok(&["get", "s3://bucket/data/", "-o", "later"]);
        fs::read(node.path("later/changed")).unwrap() == b"shorter"
    });
}

#[test]
fn an_outage_right_after_a_pull_finds_its_notes() {
    let cluster = Cluster::start(&[""; 4]);
    let ([node, ..], registry) = (cluster.each::<4>(), &cluster.source.registry);
    for round in 0..10 {
        let layer = noise(round, 100);
        let image = registry.push(&format!("team/app{round}:1"), &[&layer]);
        node.pull(&image.by_tag, &[]).unwrap();
        registry.fail_with(429);
        assert_eq!(node.pull(&image.by_tag, &[]).unwrap(), [layer], "{round}");
        registry.switch_on();
    }
}
