//! Which of several versions a tag or branch means while its source is down.

use std::collections::BTreeMap;
use std::fs;

use dfnode_tests::files::{noise, sha256};
use dfnode_tests::wait::wait_until;

use super::{CONFIG, LENGTH, commit, expect_files};
use crate::fixture::{Cluster, Node};

const NAME: &str = "team/model";
const MODEL: &str = "hf://team/model";

#[test]
fn a_pin_answers_once_the_later_image_is_removed() {
    let cluster = Cluster::start(&[""]);
    let ([node], registry) = (cluster.each(), &cluster.source.registry);
    let image = registry.push("team/app:1", &[b"old"]).by_tag;
    node.ok(&["pin", &image, "--hosts", "all", "--wait"]);
    let later = registry.push("team/app:1", &[b"new"]).by_digest;
    node.pull(&image, &[]).unwrap();
    registry.fail_with(429);
    let pulls = |layer: &[u8]| node.pull(&image, &[]).is_ok_and(|it| it == [layer]);
    wait_until("the later image", || pulls(b"new"));
    // A file that is still being sent stays.
    wait_until("the pinned image", || {
        node.run(&["rm", &later]);
        pulls(b"old")
    });
}

#[test]
fn a_pin_answers_once_a_later_part_is_lost() {
    let cluster = Cluster::start(&[""]);
    let ([node], source) = (cluster.each(), &cluster.source);
    let image = source.registry.push("team/app:1", &[b"old"]).by_tag;
    let (_, old) = commit(&cluster, "team/model", 1);
    node.ok(&["pin", &image, "hf://team/model", "--hosts", "all", "--wait"]);
    let pinned = node.json(&["tasks"]).to_string();
    source.registry.push("team/app:1", &[b"new"]);
    let (_, new) = commit(&cluster, "team/model", 2);
    let loads = |layer: &[u8], model| {
        node.pull(&image, &[]).is_ok_and(|it| it == [layer])
            && node.load_model("team/model", &[]).as_ref() == Ok(model)
    };
    node.pull(&image, &[]).unwrap();
    node.ok(&["get", "hf://team/model", "-o", "later"]);
    source.registry.fail_with(429);
    source.hub.fail_with(503);
    wait_until("the later versions", || loads(b"new", &new));
    for task in node.json(&["tasks"]).as_array().unwrap() {
        let [id, url] = ["task", "url"].map(|it| task[it].as_str().unwrap());
        if !pinned.contains(id) && (url.contains("weights") || url.contains(&sha256(b"new"))) {
            wait_until("the removal", || node.run(&["rm", id]).code == Some(0));
        }
    }
    assert!(loads(b"old", &old));
    node.ok(&["get", "hf://team/model"]);
    expect_files(node, "model", &old);
}

/// Commits a model of which only the licence never changes.
fn commit_licensed(cluster: &Cluster, seed: u64) -> BTreeMap<String, Vec<u8>> {
    let (config, weights) = (noise(seed, 20), noise(seed, LENGTH));
    let files = [
        ("LICENSE", &b"MIT"[..]),
        ("config.json", &config),
        ("onnx/weights", &weights),
    ];
    cluster.source.hub.commit(NAME, &files);
    let owned = files.map(|(path, content)| (path.to_owned(), content.to_vec()));
    owned.into()
}

/// Asks for a file by its branch, as transformers does.
fn read(node: &Node, path: &str) -> Option<Vec<u8>> {
    node.fetch(&format!("/hf/{NAME}/resolve/main/{path}"), &[])
        .ok()
}

fn serves(node: &Node, files: &BTreeMap<String, Vec<u8>>) -> bool {
    let mut files = files.iter();
    files.all(|(path, content)| read(node, path).as_ref() == Some(content))
}

/// Takes the hub down, and waits until the node has noted what `target` asks for.
fn fail_once_noted(cluster: &Cluster, node: &Node, target: &str) {
    cluster.source.hub.fail_with(503);
    wait_until("the note", || node.fetch(target, &[]).is_ok());
}

#[test]
fn a_filtered_preheat_hides_no_pin() {
    let cluster = Cluster::start(&[""; 2]);
    let [holder, other] = cluster.each();
    let (_, old) = commit(&cluster, NAME, 1);
    holder.ok(&["pin", MODEL, "--hosts", "1", "--wait"]);
    commit(&cluster, NAME, 2);
    holder.ok(&["preheat", MODEL, "--include", "*.json", "--wait"]);
    cluster.source.hub.fail_with(503);
    for node in [holder, other] {
        assert!(serves(node, &old));
        node.ok(&["get", MODEL]);
        expect_files(node, "model", &old);
    }
}

#[test]
fn a_preheat_outranks_a_pin_only_while_its_files_are_there() {
    let cluster = Cluster::start(&[""]);
    let ([node], source) = (cluster.each(), &cluster.source);
    let image = source.registry.push("team/app:1", &[b"old"]).by_tag;
    let (_, old) = commit(&cluster, NAME, 1);
    node.ok(&["pin", &image, MODEL, "--hosts", "all", "--wait"]);
    let pinned = node.json(&["tasks"]).to_string();
    source.registry.push("team/app:1", &[b"new"]);
    let (_, new) = commit(&cluster, NAME, 2);
    node.ok(&["preheat", &image, MODEL, "--wait"]);
    source.registry.fail_with(429);
    source.hub.fail_with(503);
    assert_eq!(node.pull(&image, &[]).unwrap(), [b"new"]);
    assert!(serves(node, &new));
    for task in node.json(&["tasks"]).as_array().unwrap() {
        let [id, url] = ["task", "url"].map(|it| task[it].as_str().unwrap());
        if !pinned.contains(id) && (url.contains("weights") || url.contains(&sha256(b"new"))) {
            wait_until("the removal", || node.run(&["rm", id]).code == Some(0));
        }
    }
    assert_eq!(node.pull(&image, &[]).unwrap(), [b"old"]);
    assert!(serves(node, &old));
}

#[test]
fn an_unchanged_file_counts_for_each_later_commit() {
    for is_pinned in [false, true] {
        let cluster = Cluster::start(&[""]);
        let [node] = cluster.each();
        let mut model = commit_licensed(&cluster, 0);
        if is_pinned {
            node.ok(&["pin", MODEL, "--hosts", "all", "--wait"]);
        }
        node.ok(&["get", MODEL]);
        for seed in 1..5 {
            model = commit_licensed(&cluster, seed);
            node.ok(&["get", MODEL]);
        }
        cluster.source.hub.fail_with(503);
        wait_until("the last commit", || serves(node, &model));
        assert!(node.load_model(NAME, &[]).unwrap() == model);
    }
}

#[test]
fn a_look_at_later_commits_hides_no_model() {
    let cluster = Cluster::start(&[""; 2]);
    let [loading, looking] = cluster.each();
    let (_, old) = commit(&cluster, NAME, 1);
    loading.ok(&["get", MODEL]);
    commit(&cluster, NAME, 2);
    looking.ok(&["get", MODEL, "--dry-run"]);
    let mut last = String::new();
    for seed in 3..7 {
        last = commit(&cluster, NAME, seed).0;
        read(looking, "config.json").unwrap();
    }
    fail_once_noted(&cluster, loading, &CONFIG.replace("main", &last));
    for node in [loading, looking] {
        assert!(serves(node, &old));
        assert!(node.load_model(NAME, &[]).unwrap() == old);
    }
}

#[test]
fn a_listing_with_a_further_file_hides_no_pin() {
    let cluster = Cluster::start(&[""]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    hub.commit(NAME, &[("config.json", b"{}")]);
    node.ok(&["pin", MODEL, "--hosts", "all", "--wait"]);
    let later = hub.commit(NAME, &[("config.json", b"{}"), ("further", b"text")]);
    node.ok(&["get", MODEL, "--dry-run"]);
    fail_once_noted(
        &cluster,
        node,
        &format!("/hf/api/models/{NAME}/tree/{later}"),
    );
    assert_eq!(node.load_model(NAME, &[]).unwrap().len(), 1);
}

/// The node lists a new commit in the background, so the outage may begin before that, and after a client's download.
#[test]
fn a_loaded_commit_counts_without_the_hubs_listing() {
    for is_pinned in [true, false] {
        let cluster = Cluster::start(&[""; 2]);
        let ([loading, other], hub) = (cluster.each(), &cluster.source.hub);
        let (first, _) = commit(&cluster, NAME, 1);
        if is_pinned {
            loading.ok(&["pin", MODEL, "--hosts", "all", "--wait"]);
        }
        loading.ok(&["get", MODEL, "-o", "first"]);
        wait_for(loading, MODEL, "version", &first);
        hub.fail_trees();
        let (_, new) = commit(&cluster, NAME, 2);
        assert!(loading.load_model(NAME, &[]).unwrap() == new);
        let (partial, _) = commit(&cluster, NAME, 3);
        let description = format!("/hf/api/models/{NAME}/revision/main");
        loading.fetch(&description, &[]).unwrap();
        read(loading, "config.json").unwrap();
        hub.fail_with(503);
        wait_for(loading, MODEL, "passed_over", &partial);
        // While there is a job, only a host's own requests move a branch.
        let node = if is_pinned { loading } else { other };
        wait_until("the loaded commit", || {
            node.load_model(NAME, &[]).as_ref() == Ok(&new)
        });
        node.ok(&["get", MODEL]);
        expect_files(node, "model", &new);
    }
}

#[test]
fn a_blocked_commit_hides_no_pin() {
    let cluster = Cluster::start(&[""]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    hub.commit(NAME, &[("config.json", b"{}"), ("further", b"text")]);
    node.ok(&["pin", MODEL, "--hosts", "all", "--wait"]);
    // The pin needs the only file of this commit, so the block removes nothing.
    let later = hub.commit(NAME, &[("config.json", b"{}")]);
    node.ok(&["get", MODEL, "--dry-run"]);
    wait_for(node, MODEL, "version", &later);
    node.ok(&["block", &format!("{MODEL}@{later}")]);
    wait_for(node, MODEL, "passed_over", &later);
    hub.fail_with(503);
    assert_eq!(node.load_model(NAME, &[]).unwrap().len(), 2);
    node.ok(&["get", MODEL]);
}

#[test]
fn a_program_stays_at_the_commit_that_it_has_loaded() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    commit_licensed(&cluster, 1);
    node.ok(&["pin", MODEL, "--hosts", "all", "--wait"]);
    let mut new = commit_licensed(&cluster, 2);
    new.remove("LICENSE");
    assert!(serves(node, &new));
    cluster.source.hub.fail_with(503);
    wait_until("the later commit", || serves(node, &new));
    assert_eq!(read(node, "LICENSE").unwrap(), b"MIT");
}

#[test]
fn a_part_of_a_later_commit_moves_no_client() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let (_, old) = commit(&cluster, NAME, 1);
    node.ok(&["get", MODEL]);
    let (later, _) = commit(&cluster, NAME, 2);
    read(node, "onnx/weights").unwrap();
    wait_for(node, MODEL, "passed_over", &later);
    assert!(!node.has(MODEL));
    cluster.source.hub.fail_with(503);
    assert!(serves(node, &old) && node.has(MODEL));
}

/// Waits until a `field` of the reply of `has` names `version`. Claims are written in the background.
fn wait_for(node: &Node, name: &str, field: &str, version: &str) {
    wait_until(field, || {
        let reply = node.run(&["has", name, "--json"]).stdout;
        serde_json::from_str::<serde_json::Value>(&reply).is_ok_and(|it| it[field] == version)
    });
}

#[test]
fn a_filtered_get_keeps_its_commit_and_files() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let (pinned, old) = commit(&cluster, NAME, 1);
    node.ok(&["pin", MODEL, "--hosts", "all", "--wait"]);
    assert_eq!(node.json(&["jobs"])[0]["versions"][MODEL], pinned);
    assert!(node.run(&["jobs"]).stdout.contains(&pinned));
    let (later, mut new) = commit(&cluster, NAME, 2);
    let weights = new.remove("onnx/weights").unwrap();
    node.ok(&["get", MODEL, "--include", "*.json"]);
    wait_for(node, MODEL, "passed_over", &later);
    cluster.source.hub.fail_with(503);
    node.ok(&["get", MODEL, "--include", "*.json", "-o", "fresh"]);
    expect_files(node, "fresh", &new);
    // A script that names one file after the other must not mix two commits.
    node.ok(&["get", "hf://team/model/config.json", "-o", "config"]);
    assert_eq!(fs::read(node.path("config")).unwrap(), old["config.json"]);

    let sentence =
        format!("{MODEL} means commit {pinned} (pinned); the later commit {later} lacks 1 file");
    for (command, succeeds) in [("has", true), ("why", true), ("get", false)] {
        let done = node.run(&[command, MODEL]);
        assert!(
            done.stderr.contains(&sentence) && (done.code == Some(0)) == succeeds,
            "{done:#?}"
        );
    }
    expect_files(node, "model", &new);
    assert!(fs::read(node.path("model/onnx/weights")).is_err());
    fs::write(node.path("one"), &weights).unwrap();
    let done = node.run(&["get", "hf://team/model/onnx/weights", "-o", "one"]);
    assert!(done.stderr.contains("nothing was overwritten"), "{done:#?}");
    assert!(fs::read(node.path("one")).unwrap() == weights);

    node.ok(&["get", MODEL, "--revision", &pinned]);
    // Equal files are no obstacle, whoever wrote them.
    for (path, content) in &old {
        fs::write(node.path(&format!("model/{path}")), content).unwrap();
    }
    node.ok(&["get", MODEL]);
}

#[test]
fn a_pin_overwrites_no_later_commit_of_a_member() {
    let cluster = Cluster::start(&[""; 2]);
    let [loading, other] = cluster.each();
    commit(&cluster, NAME, 1);
    loading.ok(&["pin", MODEL, "--hosts", "all", "--wait"]);
    other.ok(&["get", MODEL]);
    let (later, new) = commit(&cluster, NAME, 2);
    loading.ok(&["get", MODEL]);
    wait_for(loading, MODEL, "version", &later);
    cluster.source.hub.fail_with(503);
    wait_until("the refusal", || {
        for (path, content) in &new {
            fs::write(other.path(&format!("model/{path}")), content).unwrap();
        }
        let done = other.run(&["get", MODEL]);
        done.stderr.contains("nothing was overwritten")
    });
    expect_files(other, "model", &new);
}

#[test]
fn no_clock_puts_a_download_after_a_pin() {
    let cluster = Cluster::prepare(&[""; 2]);
    let ([loading, behind], source) = (cluster.each(), &cluster.source);
    behind.set_clock(-200);
    cluster.start_first(2);
    let image = source.registry.push("team/app:1", &[b"old"]).by_tag;
    let (first, _) = commit(&cluster, NAME, 1);
    loading.pull(&image, &[]).unwrap();
    loading.ok(&["get", MODEL]);
    wait_for(loading, MODEL, "version", &first);
    source.registry.push("team/app:1", &[b"new"]);
    let (_, new) = commit(&cluster, NAME, 2);
    behind.ok(&["pin", &image, MODEL, "--hosts", "all", "--wait"]);
    source.registry.fail_with(429);
    source.hub.fail_with(503);
    assert_eq!(loading.pull(&image, &[]).unwrap(), [b"new"]);
    assert!(serves(loading, &new));
    // Nobody knows a later commit, so the pin replaces the older output.
    let done = loading.run(&["get", MODEL]);
    assert!(done.stderr.contains("may be a newer one"), "{done:#?}");
    expect_files(loading, "model", &new);
}

#[test]
fn only_a_members_bytes_count_for_a_commit() {
    let cluster = Cluster::start(&[""; 2]);
    let [loading, idle] = cluster.each();
    let (_, old) = commit(&cluster, NAME, 1);
    loading.ok(&["get", MODEL]);
    let (later, new) = commit(&cluster, NAME, 2);
    for path in new.keys() {
        loading.ask_proxy("HEAD", &CONFIG.replace("config.json", path), &[]);
    }
    let weights = format!("/hf/{NAME}/resolve/{later}/onnx/weights");
    wait_for(loading, MODEL, "passed_over", &later);
    cluster.source.hub.fail_with(503);
    wait_until("the note", || {
        idle.ask_proxy("HEAD", &weights, &[]).status() == 200
    });
    assert!(serves(idle, &old));
}

#[test]
fn a_look_at_a_manifest_hides_no_image() {
    let cluster = Cluster::start(&[""]);
    let ([node], registry) = (cluster.each(), &cluster.source.registry);
    let image = registry.push("team/app:1", &[b"old"]).by_tag;
    node.ok(&["pin", &image, "--hosts", "all", "--wait"]);
    let later = registry.push("team/app:1", &[b"new"]).by_digest;
    let accept = ("accept", "application/vnd.oci.image.index.v1+json, */*");
    node.fetch("/v2/team/app/manifests/1?ns=registry.test", &[accept])
        .unwrap();
    wait_for(
        node,
        &image,
        "passed_over",
        later.split_once('@').unwrap().1,
    );
    registry.fail_with(429);
    assert_eq!(node.pull(&image, &[]).unwrap(), [b"old"]);
}

#[test]
fn a_job_for_another_platform_hides_no_image() {
    let cluster = Cluster::start(&[""; 2]);
    let ([holder, other], registry) = (cluster.each(), &cluster.source.registry);
    let image = registry.push("team/app:1", &[b"old"]).by_tag;
    let pin = ["pin", &image, "--hosts", holder.name(), "--wait"];
    holder.ok(&pin);
    registry.push_index("team/app:1", &["amd64", "arm64", "s390x"]);
    holder.ok(&[&pin[..], &["--platform", "linux/s390x"]].concat());
    other.wait_for_line(&["jobs"], &["ready", "s390x"]);
    registry.fail_with(429);
    assert_eq!(other.pull(&image, &[]).unwrap(), [b"old"]);
}

#[test]
fn a_pin_in_an_outage_outranks_no_later_image() {
    let cluster = Cluster::start(&[""; 4]);
    let [earlier, pinning, later, idle] = cluster.each();
    let (registry, tag) = (&cluster.source.registry, "registry.test/team/app:1");
    for (node, layer) in [(earlier, b"1"), (pinning, b"2"), (later, b"3")] {
        let exact = registry.push("team/app:1", &[layer]).by_digest;
        node.pull(tag, &[]).unwrap();
        wait_for(node, tag, "version", exact.split_once('@').unwrap().1);
    }
    registry.fail_with(404);
    let done = pinning.run(&["pin", tag, "--hosts", "all", "--wait"]);
    assert!(
        done.code == Some(0) && done.stderr.contains("is unconfirmed"),
        "{done:#?}"
    );
    assert_eq!(idle.json(&["jobs"])[0]["unconfirmed"], true);
    for (node, layer) in [(earlier, b"2"), (idle, b"2"), (later, b"3")] {
        assert_eq!(node.pull(tag, &[]).unwrap(), [layer], "{}", node.name());
    }
}

#[test]
fn a_folders_later_file_comes_from_any_cache() {
    let cluster = Cluster::start(&["max-age = '1ms'"; 2]);
    let [asking, other] = cluster.each();
    let (store, folder) = (&cluster.source.store, "s3://bucket/data/");
    let publish = |content: &[u8]| {
        store.put("bucket/data/a", content);
        store.put("bucket/data/b", content);
    };
    publish(b"old");
    asking.ok(&["pin", folder, "--hosts", asking.name(), "--wait"]);
    publish(b"new");
    asking.ok(&["get", folder, "--include", "a", "-o", "part"]);
    other.ok(&["get", folder, "--include", "b", "-o", "part"]);
    store.fail_with(503);
    wait_until("the later listing", || {
        asking.run(&["get", folder, "-o", "part"]).code == Some(0)
    });
    assert_eq!(fs::read(asking.path("part/b")).unwrap(), b"new");
}

#[test]
fn has_knows_a_model_that_came_during_an_outage() {
    let cluster = Cluster::start(&[""; 2]);
    let [first, second] = cluster.each();
    let (id, model) = commit(&cluster, NAME, 1);
    first.ok(&["get", MODEL]);
    fail_once_noted(
        &cluster,
        second,
        &format!("/hf/api/models/{NAME}/tree/{id}"),
    );
    wait_until("the first file", || read(second, "config.json").is_some());
    assert!(!second.has(MODEL));
    wait_until("the model", || serves(second, &model));
    wait_until("a yes", || second.has(MODEL));
}
