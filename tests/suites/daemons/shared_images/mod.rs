//! `dfnode share --image`, and the registry `dfnode.invalid`. `e2e containers::shared_images` has the real engines.

mod archive;
mod inputs;
mod rights;

use dfnode_tests::files::noise;
use dfnode_tests::wait::wait_until;
use serde_json::json;

use self::archive::{Archive, digest_of, printed_digest, try_share};
use crate::fixture::{Cluster, Node};

const IMAGE: &str = "dfnode.invalid/team/app:1";
const REPOSITORY: &str = "dfnode.invalid/team/app";

/// A path of the repository, as containerd asks its mirror for it.
fn at_mirror(path: &str) -> String {
    format!("/v2/team/app/{path}?ns=dfnode.invalid")
}

/// The top layer of the image with this tag or digest.
fn top_layer(node: &Node, reference: &str) -> Result<Vec<u8>, u16> {
    let mark = if reference.contains(':') { '@' } else { ':' };
    let layers = node.pull(&format!("{REPOSITORY}{mark}{reference}"), &[]);
    layers.map(|mut it| it.pop().unwrap())
}

#[test]
fn an_image_outlives_its_host_and_a_restart_of_all_others() {
    let cluster = Cluster::start(&[""; 5]);
    let ((sharer, others), layer) = (cluster.nodes.split_first().unwrap(), noise(1, 3_000_000));
    let archive = Archive::of(&[&layer, b"", b"top"]);
    let done = try_share(sharer, "team/app:1", &archive.tar(), &[]);
    sharer.kill();
    assert!(
        done.stdout.starts_with(&format!("{IMAGE}@sha256:")),
        "{done:#?}"
    );
    for words in ["every user on every host", "3 of 3 hosts", "linux/amd64"] {
        assert!(done.stderr.contains(words), "{done:#?}");
    }
    others.iter().for_each(Node::stop);
    others.iter().for_each(Node::start);
    for node in others {
        node.wait_for_hosts(4);
    }
    let digest = printed_digest(&done);
    for node in others {
        // After a restart an engine may go on with a layer, whose request names no tag.
        let path = at_mirror(&format!("blobs/{}", digest_of(&layer)));
        let range = node.fetch(&path, &[("range", "bytes=5-99")]);
        assert_eq!(range.as_deref(), Ok(&layer[5..100]));
        assert_eq!(top_layer(node, &digest).unwrap(), b"top");
        assert!(node.pull(IMAGE, &[]).unwrap() == [&layer[..], b"", b"top"]);
        assert_eq!(cluster.source.requests_of(node), 0);
    }
}

#[test]
fn ten_tags_stay_and_a_moved_one_keeps_three_digests() {
    let cluster = Cluster::start(&[""; 4]);
    let ([a, b, c, d], base) = (cluster.each(), noise(1, 500_000));
    let share = |node, tag: &str, top: &str| {
        Archive::of(&[&base, top.as_bytes()]).share(node, &format!("team/app:{tag}"))
    };
    let tags = (1..=10).map(|it| it.to_string());
    let digests: Vec<_> = tags.map(|tag| share(a, &tag, &tag)).collect();
    for reference in ["1", &digests[0]] {
        assert_eq!(top_layer(d, reference).unwrap(), b"1");
    }
    let listed = d.fetch(&at_mirror("tags/list"), &[]).unwrap();
    let listed: serde_json::Value = serde_json::from_slice(&listed).unwrap();
    assert_eq!(listed["tags"].as_array().unwrap().len(), 10);
    assert!(a.figure("cache_bytes") < 2 * base.len() as u64 + (1 << 20));

    let mut moved = Vec::new();
    for (node, top) in [(a, "a"), (b, "b"), (c, "c"), (b, "e"), (a, "e")] {
        moved.push((share(node, "latest", top), top));
        for other in [d, a, c] {
            assert_eq!(top_layer(other, "latest").unwrap(), top.as_bytes());
        }
    }
    for (digest, top) in &moved[1..] {
        assert_eq!(top_layer(d, digest).unwrap(), top.as_bytes());
    }
    assert_eq!(top_layer(d, &moved[0].0), Err(404));
    assert_eq!(top_layer(d, "1").unwrap(), b"1");
}

#[test]
fn commands_know_an_image_by_its_name() {
    let cluster = Cluster::start(&[""; 3]);
    let [a, b, c] = cluster.each();
    let archive = Archive::of(&[b"base", b"top"]).tar();
    let digest = printed_digest(&try_share(a, IMAGE, &archive, &["--replicas=0"]));
    let exact = format!("{REPOSITORY}@{digest}");
    b.wait_for_line(&["shares"], &[IMAGE, "1/1 ready"]);
    assert!(a.has(IMAGE) && a.has(&exact) && !b.has(IMAGE) && !b.has(&exact));
    b.pull(IMAGE, &[]).unwrap();
    assert!(b.has(IMAGE) && b.has(&exact));
    let holders = format!("{}, {}", a.name(), b.name());
    for search in [&[][..], &[IMAGE], &[&exact], &["app:1"], &[REPOSITORY]] {
        let rows = c.json(&[&["ls", "--all"], search].concat())["content"].clone();
        assert_eq!(rows.as_array().unwrap().len(), 1, "{search:?}: {rows}");
        assert_eq!([&rows[0]["name"], &rows[0]["kind"]], [IMAGE, "image"]);
    }
    c.wait_for_line(&["ls", "--all"], &[IMAGE, &holders]);
    b.wait_for_line(&["why", IMAGE], &["download", IMAGE]);

    c.ok(&["pin", &exact, "--hosts", c.name(), "--wait"]);
    assert!(c.has(IMAGE));
    let said = a.ok(&["unshare", IMAGE]);
    assert!(said.contains(IMAGE), "{said}");
    wait_until("the end", || top_layer(b, "1") == Err(404));
    assert_eq!(top_layer(b, &digest).unwrap(), b"top");
    wait_until("a true answer", || !c.has(IMAGE));
    c.ok(&["unpin", &exact]);
    wait_until("the pin's end", || top_layer(b, &digest) == Err(404));
    for node in [a, b, c] {
        assert_eq!(cluster.source.requests_of(node), 0);
    }
}

#[test]
fn a_block_takes_the_name_or_the_digest() {
    let cluster = Cluster::start(&[""; 2]);
    let [a, b] = cluster.each();
    let digests = ["1", "2", "3"]
        .map(|tag| Archive::of(&[b"base", tag.as_bytes()]).share(a, &format!("team/app:{tag}")));
    for (rule, tag) in [(IMAGE, 1), (&digests[1], 2)] {
        let said = a.ok(&["block", rule]);
        let removed = format!("the hosts remove {REPOSITORY}:{tag}, so share it again");
        assert!(said.contains(&removed), "{said}");
        assert_eq!(said.matches("the hosts remove").count(), 1, "{said}");
    }
    a.ok(&["block", &format!("{REPOSITORY}@{}", digests[1])]);
    assert!(a.ok(&["block"]).contains(IMAGE));
    for node in [a, b] {
        for reference in ["1", &digests[0], "2", &digests[1]] {
            assert_eq!(top_layer(node, reference), Err(403), "{reference}");
        }
        let layer = at_mirror(&format!("blobs/{}", digest_of(b"1")));
        assert_eq!(node.fetch(&layer, &[]), Err(404));
        assert_eq!(top_layer(node, "3").unwrap(), b"3");
        assert_eq!(cluster.source.requests_of(node), 0);
    }
    let refused = try_share(a, IMAGE, &Archive::of(&[b"other"]).tar(), &[]);
    assert!(
        refused.stderr.contains("nothing was shared"),
        "{refused:#?}"
    );
    a.ok(&["unblock", IMAGE]);
    Archive::of(&[b"base", b"1"]).share(a, IMAGE);
    assert_eq!(top_layer(b, "1").unwrap(), b"1");
}

#[test]
fn no_host_has_a_blocked_tag_of_an_image_that_stays() {
    let cluster = Cluster::start(&[""]);
    let [a] = cluster.each();
    let archive = Archive::of(&[b"base"]);
    archive.share(a, "team/app:1");
    let digest = archive.share(a, "team/app:2");
    let said = a.ok(&["block", IMAGE]);
    let stays = format!("another tag keeps its image; to remove that, block {digest}");
    assert!(
        said.contains(&stays) && !said.contains("the hosts remove"),
        "{said}"
    );
    assert_eq!(a.run(&["has", IMAGE]).stdout.trim(), "no");
    a.ok(&["has", &format!("{REPOSITORY}:2")]);
}

#[test]
fn the_advised_block_of_all_tags_removes_them() {
    let cluster = Cluster::start(&[""]);
    let [a] = cluster.each();
    for name in [IMAGE, "team/app:2", "team/apple:1"] {
        Archive::of(&[name.as_bytes()]).share(a, name);
    }
    let (all, advice) = (
        "dfnode://dfnode.invalid/team/app/",
        a.run(&["block", REPOSITORY]),
    );
    assert!(
        advice.stderr.contains(&format!("{all} for all tags")),
        "{advice:#?}"
    );
    let said = a.ok(&["block", all]);
    assert_eq!(said.matches("the hosts remove").count(), 2, "{said}");
    assert_eq!(top_layer(a, "2"), Err(403));
    assert!(a.has("dfnode.invalid/team/apple:1"));
}

#[test]
fn a_name_without_its_registry_gets_a_warning() {
    let cluster = Cluster::start(&[""]);
    let [a] = cluster.each();
    Archive::of(&[b"layer"]).share(a, IMAGE);
    for command in ["has", "pin", "block"] {
        for (name, is_shared) in [("team/app:1", true), ("team/app:2", false)] {
            let said = a.run(&[command, name]).stderr;
            let advice = format!("write dfnode.invalid/{name} for the shared image");
            assert_eq!(said.contains(&advice), is_shared, "{command}: {said}");
        }
    }
    assert_eq!(top_layer(a, "1").unwrap(), b"layer");
}

#[test]
fn a_small_cluster_is_healthy_and_later_hosts_take_copies() {
    let cluster = Cluster::prepare(&["", ""]);
    let [a, b] = cluster.each();
    cluster.start_first(1);
    let done = try_share(a, IMAGE, &Archive::of(&[b"layer"]).tar(), &[]);
    let said = &done.expect_success("share").stderr;
    assert!(said.contains("on only 1 host"), "{said}");
    assert_eq!(a.json(&["status"])["problems"], json!([]));
    b.start();
    b.wait_for_line(&["has", IMAGE], &["yes"]);
}

#[test]
fn an_image_lasts_as_long_as_it_may_and_its_end_is_announced() {
    let cluster = Cluster::start(&["share-limit = 'ttl=30d'"]);
    let [a] = cluster.each();
    let archive = Archive::of(&[b"layer"]);
    let refused = try_share(a, IMAGE, &archive.tar(), &["--ttl=31d"]);
    assert!(refused.stderr.contains("at most 30days"), "{refused:#?}");
    archive.share(a, IMAGE);
    let share = &a.json(&["shares", IMAGE])[0];
    let [end, start] = [&share["expires_unix_ms"], &share["pin"]["created_unix_ms"]];
    assert_eq!(
        end.as_u64().unwrap() - start.as_u64().unwrap(),
        30 * 86_400_000
    );
    assert_eq!(a.json(&["status"])["health"], "ok");
    a.set_clock(24 * 86_400);
    a.wait_for_line(&["status"], &["warning", IMAGE, "ends at"]);
    archive.share(a, IMAGE);
    a.wait_for_line(&["status"], &["health", "ok"]);
}

#[test]
fn an_image_that_does_not_fit_drops_no_other() {
    let cluster = Cluster::start(&["share-limit = 'size=2500K'"]);
    let [a] = cluster.each();
    let layers = [1, 2, 3].map(|seed| noise(seed, 1_000_000));
    let digests = [0, 1].map(|at| Archive::of(&[&layers[at]]).share(a, IMAGE));
    for name in [IMAGE, "team/app:2"] {
        let refused = try_share(a, name, &Archive::of(&[&layers[2]]).tar(), &[]);
        assert!(refused.stderr.contains("share-limit"), "{refused:#?}");
    }
    assert!(top_layer(a, &digests[0]).unwrap() == layers[0]);
    assert!(top_layer(a, "1").unwrap() == layers[1]);
    assert_eq!(top_layer(a, "2"), Err(404));
}

#[test]
fn a_host_whose_cache_is_too_small_pulls_too() {
    let cluster = Cluster::start(&["", "cache-size = '2M'"]);
    let ([a, b], layer) = (cluster.each(), noise(1, 9_000_000));
    let done = try_share(a, IMAGE, &Archive::of(&[&layer]).tar(), &["--replicas=0"]);
    done.expect_success("share");
    assert!(top_layer(b, "1").unwrap() == layer);
}

#[test]
fn a_digest_of_two_tags_ends_neither() {
    let cluster = Cluster::start(&[""]);
    let ([a], archive) = (cluster.each(), Archive::of(&[b"layer"]));
    let digest = archive.share(a, IMAGE);
    archive.share(a, "team/app:latest");
    let refused = a.run(&["unshare", &format!("{IMAGE}@{digest}")]);
    assert!(refused.stderr.contains("--name"), "{refused:#?}");
    assert!(a.has(IMAGE) && a.has(REPOSITORY));
}
