//! A store's configuration and reasons, for `get`, preheats and the node's own keys.

use std::fs;

use dfnode_tests::lab::{Finished, Job};

use crate::fixture::{Cluster, Node};

const KEY: &str = "aws_access_key_id = dummy\naws_secret_access_key = dummy\n";
const VIRTUAL: &str = "s3 =\n  addressing_style = virtual\n";

/// Runs a command with this default profile.
fn with_profile(node: &Node, profile: &str, args: &[&str]) -> Finished {
    fs::write(node.path("profile"), format!("[default]\n{profile}")).unwrap();
    let mut command = node.command(args);
    command.env("AWS_CONFIG_FILE", node.path("profile"));
    Job::new(command).run()
}

#[test]
fn only_the_caller_sees_a_stores_reason() {
    let cluster = Cluster::start(&[""]);
    let ([node], store) = (cluster.each(), &cluster.source.store);
    store.put("bucket/a", b"open");
    let url = store.put("bucket/b.kms", b"encrypted");
    for args in [
        &["get", &url][..],
        &["get", "s3://bucket/", "-o", "all"],
        &["preheat", &url],
        &["preheat", "s3://bucket/", "--wait"],
    ] {
        let done = with_profile(node, KEY, args);
        assert!(
            done.stderr.contains("kms:Decrypt") && !done.stderr.contains("check the key"),
            "{done:#?}"
        );
    }
    let jobs = node.run(&["jobs", "--json"]).stdout;
    assert!(
        jobs.contains("status 403") && !jobs.contains("kms:Decrypt"),
        "{jobs}"
    );
    for command in ["get", "preheat"] {
        let done = node.run(&[command, &url]);
        assert!(done.stderr.contains("--instance-metadata"), "{done:#?}");
    }
}

#[test]
fn a_bucket_may_be_in_the_hosts_name() {
    let cluster = Cluster::start(&[""]);
    let ([node], store) = (cluster.each(), &cluster.source.store);
    let url = store.put("virtual/key", b"content");
    let done = with_profile(node, KEY, &["get", &url]);
    assert!(done.stderr.contains("addressing_style"), "{done:#?}");
    for args in [
        &["get", &url][..],
        &["has", &url],
        &["get", "s3://virtual/", "-o", "all"],
        &["has", "s3://virtual/"],
        &["preheat", "s3://virtual/", "--wait"],
    ] {
        with_profile(node, &format!("{KEY}{VIRTUAL}"), args).expect_success(args[0]);
    }
    assert_eq!(node.tasks(), 1);
}

#[test]
fn a_nodes_key_follows_profile_and_region() {
    let cluster = Cluster::start(&[""]);
    let ([node], store) = (cluster.each(), &cluster.source.store);
    store.put("virtual/key", b"content");
    store.set_region("virtual", "eu-west-1");
    let [profile, variables] = ["own", "own.env"].map(|name| node.path(name));
    fs::write(
        &profile,
        format!("[default]\nendpoint_url = http://store.test\n{KEY}{VIRTUAL}"),
    )
    .unwrap();
    fs::write(
        &variables,
        format!("AWS_CONFIG_FILE={profile} # the node's"),
    )
    .unwrap();
    node.configure(&format!(
        "[source.own]\nurl = 's3://virtual'\nusers = ['*']\ncredentials = '{variables}'"
    ));
    for args in [
        ["get", "s3://virtual/", "-r"],
        ["preheat", "s3://virtual/key", "--wait"],
    ] {
        node.stop();
        node.start();
        node.ok(&args);
    }
}

#[test]
fn a_wrong_token_is_not_called_missing() {
    let cluster = Cluster::start(&[""]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    hub.commit("team/secret", &[("config.json", b"{}")]);
    hub.make_private("team/secret", "right");
    for args in [
        &["get", "hf://team/secret"][..],
        &["get", "hf://team/secret/config.json"],
        &["get", "hf://team/secret", "--hub-cache"],
        &["pin", "hf://team/secret"],
        &["preheat", "hf://team/secret/config.json", "--wait"],
    ] {
        let mut command = node.command(args);
        command.env("HF_TOKEN", "wrong");
        let done = Job::new(command).run();
        assert!(
            done.stderr.contains("check the credential"),
            "{args:?}: {done:#?}"
        );
    }
}

#[test]
fn only_an_unpacked_object_may_have_another_length() {
    let cluster = Cluster::start(&[""]);
    let ([node], store) = (cluster.each(), &cluster.source.store);
    store.put("packed/log", b"gzip");
    store.put("packed/replaced", b"gzip");
    let done = node.run(&["get", "s3://packed/", "-o", &node.path("all")]);
    assert!(
        done.stderr.contains("replaced: the source lists 4 bytes"),
        "{done:#?}"
    );
    assert_eq!(fs::read(node.path("all/log")).unwrap(), b"unpacked text");
}

#[test]
fn a_dry_run_shows_sizes_and_refusals() {
    let cluster = Cluster::start(&[""]);
    let ([node], store) = (cluster.each(), &cluster.source.store);
    let url = store.put("bucket/a", b"open");
    let done = node.run(&["get", &url, "--dry-run"]);
    assert!(
        done.stdout == "a\n" && done.stderr.contains("1 file, 4 B"),
        "{done:#?}"
    );
    for (url, said) in [
        ("hf://team/model:v1", "OWNER/REPOSITORY"),
        ("s3://bucket/b.kms", "status 403"),
        ("s3://bucket/c", "check the bucket"),
    ] {
        let done = node.run(&["get", url, "--dry-run"]);
        assert!(
            done.stdout.is_empty() && done.stderr.contains(said),
            "{done:#?}"
        );
    }
    assert_eq!(node.tasks(), 0);
}

#[test]
fn an_edit_in_a_snapshot_is_set_aside() {
    let cluster = Cluster::start(&[""]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    let id = hub.commit("team/model", &[("a", b"{}"), ("b", b"{}")]);
    let get = ["get", "hf://team/model", "--hub-cache", "-o", "hub"];
    node.ok(&get);
    // This is the second link to its blob.
    let file = node.path(&format!("hub/models--team--model/snapshots/{id}/b"));
    assert_eq!(
        fs::symlink_metadata(&file).unwrap().modified().unwrap(),
        fs::metadata(&file).unwrap().modified().unwrap()
    );
    let restore = || {
        let done = node.run(&get);
        done.expect_success("get");
        assert!(!done.stderr.contains("unchanged"), "{done:#?}");
        assert_eq!(fs::read(&file).unwrap(), b"{}");
        done.stderr
    };
    fs::remove_file(&file).unwrap();
    fs::write(&file, "[]").unwrap();
    let said = restore();
    let (_, rest) = said.split_once("the edited one is in ").unwrap();
    let kept = format!("{}/b", rest.lines().next().unwrap());
    assert_eq!(fs::read(node.path(&kept)).unwrap(), b"[]");

    fs::write(&file, "[]").unwrap();
    assert!(restore().contains("differed from the hub's file"));

    // A file that fails is named by its path in the repository.
    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    let failed = node.run(&get);
    assert!(failed.stderr.contains("  a: cannot write"), "{failed:#?}");
}

#[test]
fn the_first_refusal_names_token_and_endpoint() {
    let cluster = Cluster::prepare(&[""]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    hub.commit("team/secret", &[("config.json", b"{}")]);
    hub.make_private("team/secret", "right");
    let check = |verb| {
        let mut command = node.command(&[verb, "hf://team/secret", "--data"]);
        command.arg(node.data()).env_remove("HF_ENDPOINT");
        let said = Job::new(command).run().stderr;
        assert!(
            said.contains("HF_TOKEN") && said.contains("HF_ENDPOINT=http://hub.test"),
            "{said}"
        );
    };
    check("get");
    cluster.start_first(1);
    check("get");
    check("pin");
}

#[test]
fn get_names_the_files_that_are_not_listed() {
    let cluster = Cluster::start(&[""]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    let named = |flags: &[&str]| {
        let done = node.run(&[&["get", "hf://team/model"], flags].concat());
        let said = &done.expect_success("get").stderr;
        let (_, names) = said.split_once("in place: ").unwrap_or_default();
        names.trim().to_owned()
    };
    hub.commit(
        "team/model",
        &[("a.json", b"{}"), ("old.bin", b"1"), ("onnx/old", b"2")],
    );
    assert_eq!(named(&[]), "");
    assert_eq!(named(&["--include=*.json"]), "");
    hub.commit("team/model", &[("a.json", b"{}"), ("new.bin", b"3")]);
    fs::write(node.path("model/.hidden"), "").unwrap();
    assert_eq!(named(&[]), "model/old.bin, model/onnx/old");
    assert_eq!(named(&["--include=*.bin"]), "model/old.bin");
    assert_eq!(named(&["--exclude=onnx"]), "model/old.bin");
    assert_eq!(named(&["--quiet"]), "");
    for number in 0..10 {
        fs::write(node.path(&format!("model/mine-{number}")), "").unwrap();
    }
    assert!(named(&[]).ends_with("model/mine-9 and 2 more"));
}

#[test]
fn changed_objects_count_as_from_the_source() {
    let cluster = Cluster::start(&[""]);
    let ([node], store) = (cluster.each(), &cluster.source.store);
    // The second folder comes in packs.
    for (folder, count, half) in [("few", 60, "29.30"), ("many", 300, "146.48")] {
        let get = ["get", &format!("s3://bucket/{folder}/"), "-o", folder];
        let put = |number, version| {
            store.put(&format!("bucket/{folder}/{number:03}"), &[version; 1000]);
        };
        (0..count).for_each(|number| put(number, 0));
        with_profile(node, KEY, &get).expect_success("get");
        (0..count).step_by(2).for_each(|number| put(number, 1));
        let done = with_profile(node, KEY, &get);
        let said = &done.expect_success("get").stderr;
        let origin = format!("): {half} KiB from the source\n");
        assert!(said.ends_with(&origin), "{said}");
    }
}
