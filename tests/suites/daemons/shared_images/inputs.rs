//! What `share --image` takes, and what it refuses.

use std::fs;
use std::io::Write as _;

use dfnode_tests::files::noise;
use serde_json::{Value, json};

use super::archive::{Archive, path_of, printed_digest, try_share};
use super::{IMAGE, at_mirror, top_layer};
use crate::fixture::Cluster;

const USAGE: Option<i32> = Some(2);

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn every_form_of_one_image_keeps_its_digest() {
    let cluster = Cluster::start(&[""]);
    let ([a], mut archive) = (cluster.each(), Archive::default());
    let manifest = archive.manifest("amd64", &[b"base", b"top"]);
    archive.list(std::slice::from_ref(&manifest));
    let plain = archive.tar();
    for form in [
        gzip(&plain),
        zstd::encode_all(&plain[..], 1).unwrap(),
        plain,
    ] {
        assert_eq!(
            printed_digest(&try_share(a, IMAGE, &form, &[])),
            manifest["digest"]
        );
    }
    archive.unpack(a, "folder");
    a.ok(&["get", "dfnode://dfnode.invalid/team/app/1", "-o", "backup"]);
    for folder in ["folder", "backup"] {
        let done = a.run(&["share", "--image", IMAGE, folder]);
        assert_eq!(printed_digest(&done), manifest["digest"]);
    }
    assert_eq!(a.json(&["shares"]).as_array().unwrap().len(), 1);
}

#[test]
fn an_older_archive_gets_a_manifest() {
    let cluster = Cluster::start(&[""]);
    let ([a], layers) = (cluster.each(), [&b"twice"[..], b"packed", b"twice"]);
    let mut archive = Archive::older(&layers);
    archive.put("1/layer.tar", &gzip(b"packed"));
    assert_eq!(archive.share(a, IMAGE), archive.share(a, "other"));
    let pulled = a.pull(IMAGE, &[]).unwrap();
    assert_eq!(pulled, [&b"twice"[..], &gzip(b"packed"), b"twice"]);
    let manifest = a.through_proxy(&at_mirror("manifests/1"), &[]).1;
    assert_eq!(manifest.matches("layer.v1.tar+gzip").count(), 1);
}

#[test]
fn an_index_keeps_the_platforms_that_are_whole() {
    let cluster = Cluster::start(&[""]);
    let ([a], mut archive) = (cluster.each(), Archive::default());
    let manifests = ["amd64", "arm64"].map(|it| archive.manifest(it, &[it.as_bytes()]));
    let index = archive.index(&manifests);
    archive.list(std::slice::from_ref(&index));
    assert_eq!(archive.share(a, IMAGE), index["digest"]);
    let arm = manifests[1]["digest"].as_str().unwrap();
    assert_eq!(top_layer(a, arm).unwrap(), b"arm64");

    archive.files.remove(&path_of(b"arm64"));
    let done = try_share(a, IMAGE, &archive.tar(), &[]);
    assert!(done.stderr.contains("lacks linux/arm64"), "{done:#?}");
    let served = a.through_proxy(&at_mirror("manifests/1"), &[]).1;
    let served: Value = serde_json::from_str(&served).unwrap();
    assert_eq!(served["manifests"], json!([manifests[0]]));
}

#[test]
fn of_several_images_the_named_one_is_taken() {
    let cluster = Cluster::start(&[""]);
    let ([a], mut archive) = (cluster.each(), Archive::default());
    let manifests = ["1", "2"].map(|tag| {
        let mut manifest = archive.manifest("amd64", &[tag.as_bytes()]);
        let name = format!("docker.io/team/app:{tag}");
        manifest["annotations"] = json!({"io.containerd.image.name": name});
        manifest
    });
    archive.list(&manifests);
    assert_eq!(archive.share(a, "team/app:2"), manifests[1]["digest"]);
    let refused = try_share(a, "team/app:3", &archive.tar(), &[]);
    assert!(refused.stderr.contains("several images"), "{refused:#?}");
}

#[test]
fn bad_input_publishes_nothing() {
    let cluster = Cluster::start(&["cache-size = '2M'\nshare-space = '2M'"]);
    let ([a], layer) = (cluster.each(), noise(1, 100_000));
    let (new, old) = (Archive::of(&[&layer]), Archive::older(&[&layer]));
    let changed = |archive: &Archive, change: &dyn Fn(&mut Archive)| {
        let mut archive = archive.clone();
        change(&mut archive);
        archive.tar()
    };
    let (path, zipped) = (path_of(&layer), gzip(&new.tar()));
    let link_out = |it: &mut Archive| {
        it.files.remove("0/layer.tar");
        it.links
            .push(("0/layer.tar".into(), "../../etc/passwd".into()));
    };
    for (input, words) in [
        (Vec::new(), "is empty"),
        (noise(2, 5000), "no tar archive"),
        (b"\xfd7zXZ\0".to_vec(), "xz -dc"),
        (new.tar()[..50_000].to_vec(), "cut off"),
        (zipped[..zipped.len() - 4].to_vec(), "cut off"),
        (
            changed(&new, &|it| drop(it.files.remove("index.json"))),
            "no index.json",
        ),
        (
            changed(&new, &|it| it.put("index.json", b"{")),
            "is damaged",
        ),
        (
            changed(&new, &|it| drop(it.files.remove(&path))),
            "lacks its part",
        ),
        (
            changed(&old, &|it| drop(it.files.remove("0/layer.tar"))),
            "lacks its part",
        ),
        (
            changed(&new, &|it| it.put(&path, &noise(3, 100_000))),
            "does not match",
        ),
        (
            changed(&old, &|it| it.put("0/layer.tar", b"other")),
            "does not match",
        ),
        (changed(&new, &|it| it.put("../escaped", b"")), "leads out"),
        (changed(&new, &|it| it.put("/escaped", b"")), "leads out"),
        (changed(&old, &link_out), "leads out"),
    ] {
        let done = try_share(a, IMAGE, &input, &[]);
        assert!(
            done.code == USAGE && done.stderr.contains(words),
            "{words}: {done:#?}"
        );
    }
    new.unpack(a, "folder");
    fs::rename(a.path(&format!("folder/{path}")), a.path("outside")).unwrap();
    std::os::unix::fs::symlink(a.path("outside"), a.path(&format!("folder/{path}"))).unwrap();
    let done = a.run(&["share", "--image", IMAGE, "folder"]);
    assert!(
        done.code == USAGE && done.stderr.contains("leads out"),
        "{done:#?}"
    );
    for name in [
        "Team/app:1",
        "app:_1",
        &format!("app@sha256:{:064}", 0),
        "r.lan:5000/app",
    ] {
        assert_eq!(try_share(a, name, &new.tar(), &[]).code, USAGE, "{name}");
    }
    assert_eq!(a.tasks(), 0);
    let large = try_share(a, IMAGE, &Archive::of(&[&noise(4, 5_000_000)]).tar(), &[]);
    assert!(
        large.code != Some(0) && large.stderr.contains("share-space"),
        "{large:#?}"
    );
    assert_eq!(a.json(&["shares"]), json!([]));
}
