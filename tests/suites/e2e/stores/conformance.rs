//! What every kind of source must do.

use std::fs;

use dfnode_testkit::skip::{postpone_until_alone, skip_unless_ci};
use dfnode_tests::checks::{ONE_COPY, as_float};
use dfnode_tests::cluster::{Cluster, Node, Options, summary};
use dfnode_tests::files::{noise, sha256, sha256_of};
use dfnode_tests::lab::{Job, Lab, Process, run_all};
use dfnode_tests::sizes::{full, skips_long_form};
use dfnode_tests::stores::{Kind, SHARED_MOUNT, Store, tool};
use dfnode_tests::wait::wait_until;

/// Keys, and how a URL spells them.
const ODD_KEYS: [(&str, &str); 7] = [
    ("a b", "a b"),
    ("a+b", "a+b"),
    ("100%", "100%25"),
    ("a%20b", "a%2520b"),
    ("数据/Ünï.txt", "数据/Ünï.txt"),
    ("deep/er/q?x#y&z=(1)", "deep/er/q%3Fx%23y&z=(1)"),
    ("empty", "empty"),
];

macro_rules! conformance {
    ($($name:ident: $kind:expr;)*) => {
        $(#[test]
        fn $name() {
            conforms($kind);
        })*
    };
}

conformance! {
    minio: Kind::Minio;
    minio_of_2024: Kind::Minio2024;
    seaweedfs: Kind::SeaweedFs;
    rclone_s3: Kind::RcloneS3;
    rclone_webdav: Kind::WebDav;
    azurite: Kind::Azurite;
    fake_gcs_server: Kind::FakeGcs;
    hdfs: Kind::Hdfs;
    nas: Kind::Nas;
    the_example_helper: Kind::Helper;
    gcs_with_a_token: Kind::StandIn("gs");
    oss: Kind::StandIn("oss");
    cos: Kind::StandIn("cos");
    obs: Kind::StandIn("obs");
    hugging_face: Kind::StandIn("hf");
    modelscope: Kind::StandIn("modelscope");
}

fn conforms(kind: Kind) {
    // One store, one file system and one hub stand for the others.
    let is_short = matches!(kind, Kind::Minio | Kind::Nas | Kind::StandIn("hf"));
    if !is_short && skips_long_form() {
        return;
    }
    let folder = match kind {
        Kind::SeaweedFs => "seaweedfs",
        Kind::Azurite => "azurite",
        Kind::Hdfs => "hdfs",
        Kind::FakeGcs => "go",
        Kind::Minio2024 => "minio-2024",
        Kind::Minio
        | Kind::RcloneS3
        | Kind::WebDav
        | Kind::Nas
        | Kind::Helper
        | Kind::StandIn(_)
        | Kind::PacedS3 => "conda",
    };
    if !is_short && !tool(&format!("{folder}.done")).exists() {
        return skip_unless_ci("needs the servers that DFNODE_FULL=1 .ci/store-tools installs");
    }
    if kind == Kind::Helper {
        // On busy processors a host may take over while a chunk is on its way, and a helper's chunk cannot be cancelled.
        postpone_until_alone();
    }
    let Some((lab, _turn)) = super::lab(4) else {
        return;
    };
    let store = Store::start(&lab, kind);
    let options = Options {
        run: vec!["--shared-mount".to_owned(), SHARED_MOUNT.to_owned()],
        ..Options::default()
    };
    let cluster = Cluster::start_with(&lab, &options);
    let nodes = cluster.nodes();
    four_hosts_cost_one_copy(&lab, &store, nodes);
    refusals_are_clear(&store, &nodes[0]);
    versions_are_never_mixed(&store, &nodes[1]);
    any_name_works(&store, &nodes[2]);
    long_listings_are_whole(&store, &nodes[3]);
}

fn four_hosts_cost_one_copy(lab: &Lab, store: &Store<'_>, nodes: &[Node<'_>]) {
    let content = noise(1, if full() { 200_000_000 } else { 16_000_000 });
    store.put(&[("large", &content)]);
    let before = lab.source().counters();
    let get = |node| Job::new(store.shell(node, "dfnode get $URL/large --json"));
    let (mut read, digest) = (0, Some(sha256(&content)));
    for (node, done) in nodes.iter().zip(run_all(nodes.iter().map(get).collect())) {
        read += summary(done.expect_success(&node.log()))["from_source"]
            .as_u64()
            .unwrap();
        assert_eq!(sha256_of(&node.host().dir().join("large")), digest);
    }
    let mut sent = lab.source().counters().since(before).sent_bytes;
    if store.kind == Kind::Helper {
        // SSH frames every 32 KiB, and each call logs in anew.
        sent -= sent / 40;
    }
    let copies = as_float(sent.max(read)) / as_float(content.len() as u64);
    eprintln!("{:?}: {copies:.3} copies", store.kind);
    assert!(
        (1.0..=ONE_COPY).contains(&copies),
        "{sent} sent, {read} read"
    );
}

/// The node has the file, so only the source's word keeps it from a wrong key.
fn refusals_are_clear(store: &Store<'_>, node: &Node<'_>) {
    store.run(
        node,
        "exits 4 dfnode get $URL/missing -q 2> said; [ $(wc -l < said) = 1 ]",
    );
    // These have no keys. The tests of users cover the rights to files.
    if !matches!(store.kind, Kind::FakeGcs | Kind::Nas) {
        let script = r"get() { dfnode get $URL/large -o stolen -q; }
            exits 3 wrong_key get 2> said; cat said
            [ ! -e stolen ]; [ $(wc -l < said) = 1 ]; grep -q refused said; exits 1 grep wrong-secret said";
        store.run(node, script);
    }
}

fn versions_are_never_mixed(store: &Store<'_>, node: &Node<'_>) {
    let versions = [2, 3, 4, 5].map(|seed| noise(seed, 10_000_000));
    let got = || {
        versions
            .iter()
            .position(|it| fs::read(node.host().dir().join("got")).unwrap() == *it)
    };
    // The cache has the beginning of an old version, and may use it.
    store.put(&[("resumed", &versions[0])]);
    store.run(node, "dfnode get $URL/resumed --range 0-99 -o got");
    store.put(&[("resumed", &versions[1])]);
    store.run(node, "dfnode get $URL/resumed --max-age 1h -o got");
    assert!(matches!(got(), Some(0 | 1)), "{:?}", got());

    store.put(&[("midway", &versions[2])]);
    let script = "dfnode get $URL/midway --local-limit 3M -o got";
    let mut get = Process::start(
        &mut store.shell(node, script),
        &node.host().dir().join("get.log"),
    );
    wait_until("the first bytes", || {
        let tasks = node.json("tasks").unwrap();
        let mut tasks = tasks.as_array().unwrap().iter();
        tasks.any(|task| task["url"].as_str().unwrap().contains("midway") && task["done"] != 0)
    });
    store.put(&[("midway", &versions[3])]);
    assert!(get.wait().success(), "{}\n{}", get.log(), node.log());
    assert!(matches!(got(), Some(2 | 3)), "{:?}", got());
    store.run(node, "dfnode get $URL/midway --max-age 0 -o got");
    assert_eq!(got(), Some(3));
}

fn any_name_works(store: &Store<'_>, node: &Node<'_>) {
    let mut keys = ODD_KEYS.to_vec();
    // The others are file systems, or refuse such a key.
    if matches!(
        store.kind,
        Kind::Azurite | Kind::FakeGcs | Kind::StandIn("gs" | "oss" | "cos" | "obs")
    ) {
        keys.push(("two//slashes", "two//slashes"));
    }
    let content = |key: &str| key.replace("empty", "").into_bytes();
    let objects: Vec<_> = keys
        .iter()
        .map(|(key, _)| (format!("odd/{key}"), content(key)))
        .collect();
    let mut objects: Vec<_> = objects
        .iter()
        .map(|(key, content)| (&**key, &content[..]))
        .collect();
    objects.push(("odd-neighbour", b"not below the folder"));
    store.put(&objects);
    for (key, spelled) in &keys {
        let expected = node.host().dir().join("expected").join(key);
        fs::create_dir_all(expected.parent().unwrap()).unwrap();
        fs::write(expected, content(key)).unwrap();
        store.run(
            node,
            &format!("dfnode get \"$URL/odd/{spelled}\" -o one; cmp one 'expected/{key}'"),
        );
    }
    // These answer for a folder as for a file.
    if !matches!(store.kind, Kind::WebDav | Kind::SeaweedFs) {
        store.run(node, "if dfnode get $URL/odd/deep/er -o folder 2> said; then exit 1; fi; grep -- -r said; [ ! -e folder ]");
    }
    let written =
        "dfnode get -r $URL/odd --json > all; diff -r odd expected; grep -vc unchanged all || true";
    assert_eq!(
        store.run(node, written).stdout.trim(),
        keys.len().to_string()
    );
    assert_eq!(store.run(node, written).stdout.trim(), "0");
    store.put(&[("odd/a b", b"new")]);
    store.run(node, "printf new > 'expected/a b'; printf bad > odd/a+b");
    assert_eq!(store.run(node, written).stdout.trim(), "2");
}

fn long_listings_are_whole(store: &Store<'_>, node: &Node<'_>) {
    // A page of Azure's listing has 5,000 entries, and one of the others at most 3,000.
    let long = if store.kind == Kind::Azurite {
        5100
    } else {
        3100
    };
    let count = if full() { long } else { 1050 };
    // ModelScope lists no more than 3,000 entries of one folder, and rclone without a cache reads it anew for each.
    let each = if store.kind == Kind::WebDav {
        100
    } else {
        2500
    };
    let keys: Vec<_> = (0..count)
        .map(|index| format!("many/{:03}/{index:05}", index / each))
        .collect();
    store.put(&keys.iter().map(|key| (&**key, &[][..])).collect::<Vec<_>>());
    let listed = store
        .run(node, "dfnode get -r $URL/many/ --dry-run; [ ! -e many ]")
        .stdout;
    assert!(
        listed.lines().eq(&keys),
        "{} of {count}",
        listed.lines().count()
    );
}
