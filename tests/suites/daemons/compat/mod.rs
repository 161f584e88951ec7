//! What the releases since 0.2.0 serve during an outage is also served in a mixed cluster, and after a rolling upgrade.

mod access;
mod interface;
mod shares;

use std::collections::BTreeMap;
use std::{fs, thread};

use dfnode_tests::releases::{FIFTH, FOURTH, Released, SIXTH, THIRD};
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node};
use crate::mixed;

const SETTINGS: &str = "max-age = '1ms'\ndrain-timeout = '0s'";
const WEIGHTS: &str = "weights";

/// One version of an image, a model and a folder.
struct Content {
    name: String,
    by_tag: String,
    by_digest: String,
    model: String,
    folder: String,
    files: BTreeMap<String, Vec<u8>>,
}

impl Content {
    fn publish(cluster: &Cluster, name: &str, version: usize) -> Self {
        let (source, name) = (&cluster.source, format!("team/{name}"));
        let config = format!("{name} {version}").into_bytes();
        let weights = config.repeat(2000);
        let files = [("config.json", &config[..]), (WEIGHTS, &weights)];
        // 0.2.0 cannot serve one digest for two sources during an outage, so the layer differs from the weights.
        let image = source.registry.push(&format!("{name}:1"), &[&weights[1..]]);
        source.hub.commit(&name, &files);
        for (path, bytes) in files {
            source.store.put(
                &format!("{name}/{path}"),
                &[b"in a store: ", bytes].concat(),
            );
        }
        Self {
            by_tag: image.by_tag,
            by_digest: image.by_digest,
            model: format!("hf://{name}"),
            folder: format!("s3://{name}/"),
            files: files
                .map(|(path, bytes)| (path.to_owned(), bytes.to_vec()))
                .into(),
            name,
        }
    }

    fn pin(&self, node: &Node, hosts: &str) {
        node.ok(&[
            "pin",
            &self.by_tag,
            &self.model,
            &self.folder,
            "--hosts",
            hosts,
            "--wait",
        ]);
    }

    fn expect_image(&self, node: &Node, image: &str) {
        wait_until(&format!("the pull of {image} on {}", node.name()), || {
            node.pull(image, &[]) == Ok(vec![self.files[WEIGHTS][1..].to_vec()])
        });
    }

    fn expect_model(&self, node: &Node) {
        wait_until(
            &format!("the load of {} on {}", self.name, node.name()),
            || node.load_model(&self.name, &[]).as_ref() == Ok(&self.files),
        );
    }

    fn expect_through_proxy(&self, node: &Node) {
        self.expect_image(node, &self.by_tag);
        self.expect_model(node);
    }

    fn expect_by_get(&self, node: &Node, url: &str) {
        let output = tempfile::tempdir_in(node.path("")).unwrap();
        node.ok(&["get", url, "-o", output.path().to_str().unwrap()]);
        for (path, bytes) in &self.files {
            let got = fs::read(output.path().join(path)).unwrap();
            assert!(got.ends_with(bytes), "{path} of {url} on {}", node.name());
        }
    }

    fn expect_by_all_names(&self, node: &Node) {
        self.expect_through_proxy(node);
        self.expect_by_get(node, &self.model);
        self.expect_by_get(node, &self.folder);
    }
}

/// A pin, a share and a download, whose files only one host has.
struct Kept<'a> {
    holder: &'a Node,
    pinned: Content,
    loaded: Content,
    share: String,
}

impl<'a> Kept<'a> {
    fn on(cluster: &Cluster, holder: &'a Node, stage: &str) -> Self {
        let name = format!("{stage}-{}", holder.name());
        let loaded = Content::publish(cluster, &format!("loaded-{name}"), 1);
        loaded.expect_through_proxy(holder);
        let pinned = Content::publish(cluster, &format!("pinned-{name}"), 1);
        pinned.pin(holder, holder.name());
        let share = format!("dfnode://{name}");
        fs::write(holder.path(&name), &share).unwrap();
        holder.ok(&["share", &name, "--name", &name, "--copy"]);
        Self {
            holder,
            pinned,
            loaded,
            share,
        }
    }

    /// Expects on `node` what the manual of `release` promises.
    fn expect_on(&self, node: &Node, release: &str) {
        let get = |url: &str| node.ok(&["get", url, "-o", "-"]);
        node.wait_for_line(&["shares"], &[self.share.trim_start_matches("dfnode://")]);
        assert_eq!(get(&self.share), self.share);
        self.loaded.expect_image(self.holder, &self.loaded.by_tag);
        self.loaded.expect_image(node, &self.loaded.by_digest);
        self.loaded.expect_model(node);
        let pinned = &self.pinned;
        for name in [&pinned.by_tag, &pinned.model, &pinned.folder] {
            wait_until(&format!("a yes for {name}"), || self.holder.has(name));
        }
        if release != THIRD {
            pinned.expect_by_all_names(node);
        }
        let file = get(&format!("{}{WEIGHTS}", pinned.folder));
        assert!(file.as_bytes().ends_with(&pinned.files[WEIGHTS]));
    }
}

fn start(released: &Released) -> Cluster {
    let cluster = Cluster::prepare(&[SETTINGS; 2]);
    for node in &cluster.nodes {
        node.start_release(released.program());
    }
    wait_for_each_other(&cluster);
    cluster
}

fn wait_for_each_other(cluster: &Cluster) {
    for node in &cluster.nodes {
        node.wait_for_hosts(2);
    }
}

fn upgrade(cluster: &Cluster, node: &Node) {
    node.upgrade();
    wait_for_each_other(cluster);
}

fn begin_outage(cluster: &Cluster) {
    cluster.source.registry.fail_with(429);
    cluster.source.hub.fail_with(503);
    cluster.source.store.fail_with(503);
}

fn end_outage(cluster: &Cluster) {
    cluster.source.registry.switch_on();
    cluster.source.hub.switch_on();
    cluster.source.store.switch_on();
}

#[test]
fn the_third_releases_content_outlasts_an_upgrade() {
    upgrade_during_outages(THIRD);
}

#[test]
fn the_fourth_releases_content_outlasts_an_upgrade() {
    upgrade_during_outages(FOURTH);
}

#[test]
fn the_fifth_releases_content_outlasts_an_upgrade() {
    upgrade_during_outages(FIFTH);
}

#[test]
fn the_sixth_releases_content_outlasts_an_upgrade() {
    upgrade_during_outages(SIXTH);
}

/// Each stage reads content of its own, because a read leaves files and notes on the reader.
fn upgrade_during_outages(release: &str) {
    let Some(released) = Released::find(release) else {
        return;
    };
    let cluster = start(&released);
    let [first, second] = cluster.each();
    let keep = |stage| [first, second].map(|node| Kept::on(&cluster, node, stage));
    let expect = |stages: &[[Kept<'_>; 2]]| {
        thread::scope(|scope| {
            for kept in stages.iter().flatten() {
                for node in [first, second] {
                    scope.spawn(move || kept.expect_on(node, release));
                }
            }
        });
    };
    let [upgraded, mixed] = ["upgraded", "mixed"].map(keep);
    begin_outage(&cluster);
    upgrade(&cluster, first);
    end_outage(&cluster);
    let meanwhile = keep("meanwhile");
    begin_outage(&cluster);
    expect(&[mixed, meanwhile]);

    upgrade(&cluster, second);
    expect(&[upgraded]);
}

#[test]
fn pins_move_beside_the_fourth_release() {
    move_each_others_pin(FOURTH);
}

#[test]
fn pins_move_beside_the_fifth_release() {
    move_each_others_pin(FIFTH);
}

#[test]
fn pins_move_beside_the_sixth_release() {
    move_each_others_pin(SIXTH);
}

fn move_each_others_pin(release: &str) {
    let Some(released) = Released::find(release) else {
        return;
    };
    let cluster = mixed::start(&released, SETTINGS);
    let [new, old] = cluster.each();
    let moved = [(new, old), (old, new)].map(|(earlier, later)| {
        let publish = |version| Content::publish(&cluster, later.name(), version);
        publish(1).pin(earlier, "all");
        publish(2).expect_by_all_names(earlier);
        let last = publish(3);
        last.pin(later, "all");
        last
    });
    begin_outage(&cluster);
    thread::scope(|scope| {
        for content in &moved {
            for node in [new, old] {
                scope.spawn(move || content.expect_by_all_names(node));
            }
        }
    });
}

#[test]
fn the_fourth_releases_notes_keep_their_order() {
    expect_order_after_upgrade(FOURTH);
}

#[test]
fn the_fifth_releases_claims_keep_their_order() {
    expect_order_after_upgrade(FIFTH);
}

#[test]
fn the_sixth_releases_claims_keep_their_order() {
    expect_order_after_upgrade(SIXTH);
}

fn expect_order_after_upgrade(release: &str) {
    let Some(released) = Released::find(release) else {
        return;
    };
    let cluster = Cluster::prepare(&[SETTINGS]);
    let [node] = cluster.each();
    node.start_release(released.program());
    Content::publish(&cluster, "loaded-last", 1).pin(node, "all");
    let loaded = Content::publish(&cluster, "loaded-last", 2);
    loaded.expect_by_all_names(node);
    Content::publish(&cluster, "pinned-last", 1).expect_by_all_names(node);
    let pinned = Content::publish(&cluster, "pinned-last", 2);
    pinned.pin(node, "all");
    begin_outage(&cluster);
    let expect = || {
        loaded.expect_through_proxy(node);
        pinned.expect_through_proxy(node);
    };
    expect();
    node.upgrade();
    expect();
}
