//! What hubs add: digests that several revisions and repositories share, and the layout of their own cache.

use std::fs;
use std::path::Path;

use dfnode_tests::checks::{ONE_COPY, as_float};
use dfnode_tests::cluster::Cluster;
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, run_all};
use dfnode_tests::stores::{Kind, Store, tool};

/// A folder with a real model, to use instead of noise.
const MODEL: &str = "DFNODE_E2E_MODEL";

fn read_all(top: &Path, folder: &Path, files: &mut Vec<(String, Vec<u8>)>) {
    for path in fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        if path.is_dir() {
            read_all(top, &path, files);
        } else {
            let key = path.strip_prefix(top).unwrap().display().to_string();
            files.push((key, fs::read(path).unwrap()));
        }
    }
}

fn model() -> Vec<(String, Vec<u8>)> {
    let mut files = Vec::new();
    match std::env::var_os(MODEL) {
        Some(folder) => read_all(folder.as_ref(), folder.as_ref(), &mut files),
        None => files.extend([
            ("config.json".to_owned(), b"{}".to_vec()),
            ("copy/config.json".to_owned(), b"{}".to_vec()),
            ("tokenizer.json".to_owned(), noise(1, 400_000)),
            ("model.safetensors".to_owned(), noise(2, 16_000_000)),
        ]),
    }
    files
}

/// The number of requests for files in a stand-in's log, and the bytes that they got.
fn file_requests(log: &str) -> (usize, u64) {
    let of_files = log
        .lines()
        .filter(|line| line.contains("/resolve") || line.contains("/cdn/"));
    let bytes = of_files.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
    bytes.fold((0, 0), |(count, sum), bytes| (count + 1, sum + bytes))
}

#[test]
fn a_model_costs_one_copy_and_loads_offline() {
    let Some((lab, _turn)) = super::lab(4) else {
        return;
    };
    let (hub, cluster, mut files) = (
        Store::start(&lab, Kind::StandIn("hf")),
        Cluster::start(&lab),
        model(),
    );
    let nodes = cluster.nodes();
    let everybody_gets = |files: &[(String, Vec<u8>)]| {
        hub.put(
            &files
                .iter()
                .map(|(key, content)| (&**key, &content[..]))
                .collect::<Vec<_>>(),
        );
        let seen = hub.log().len();
        let get = |node| Job::new(hub.shell(node, "dfnode get $URL --hub-cache"));
        for done in run_all(nodes.iter().map(get).collect()) {
            done.expect_success("get");
        }
        let (requests, bytes) = file_requests(&hub.log()[seen..]);
        let find =
            "import huggingface_hub; print(huggingface_hub.snapshot_download('owner/gated'))";
        let script = format!(
            "HF_HUB_OFFLINE=1 {} -c \"{find}\"",
            tool("hub/bin/python").display()
        );
        let found = hub.run(&nodes[3], &script).stdout;
        for (key, content) in files {
            assert!(
                fs::read(Path::new(found.trim()).join(key)).unwrap() == *content,
                "{key}"
            );
        }
        eprintln!("{requests} requests for files, {bytes} bytes");
        bytes
    };
    let length: usize = files.iter().map(|(_, content)| content.len()).sum();
    let copies = as_float(everybody_gets(&files)) / as_float(length as u64);
    eprintln!("a model: {copies:.3} copies");
    assert!(copies <= ONE_COPY, "{copies} copies");

    let changed = files
        .iter_mut()
        .find(|(key, _)| key == "tokenizer.json")
        .unwrap();
    changed.1.push(b'\n');
    let length = changed.1.len() as u64;
    assert_eq!(everybody_gets(&files), length);

    // Outside the hub's cache every file is delivered, but one request authorizes for all.
    let seen = hub.log().len();
    hub.run(
        &nodes[0],
        "exits 3 wrong_key dfnode get hf://owner/gated --dry-run; dfnode get $URL -o plain",
    );
    assert!(
        file_requests(&hub.log()[seen..]).1 < 100,
        "{}",
        &hub.log()[seen..]
    );
}

#[test]
fn a_model_from_hf_download_is_shared_after_one_get() {
    let Some((lab, _turn)) = super::lab(4) else {
        return;
    };
    let (hub, cluster) = (
        Store::start(&lab, Kind::StandIn("hf")),
        Cluster::start(&lab),
    );
    let (nodes, weights) = (cluster.nodes(), [3, 4].map(|seed| noise(seed, 8_000_000)));
    hub.put(&[
        ("config.json", b"{}"),
        ("a.safetensors", &weights[0]),
        ("b.safetensors", &weights[1]),
    ]);
    let hf = tool("hub/bin/hf");
    let download = format!(
        "HF_HUB_DISABLE_XET=1 {} download owner/gated --local-dir model",
        hf.display()
    );
    hub.run(&nodes[0], &download);
    let seen = hub.log().len();
    hub.run(&nodes[0], "dfnode get $URL -o model");
    let get = |node| Job::new(hub.shell(node, "dfnode get $URL -o model"));
    for (node, done) in nodes[1..]
        .iter()
        .zip(run_all(nodes[1..].iter().map(get).collect()))
    {
        done.expect_success("get");
        let read = |name| fs::read(node.host().dir().join("model").join(name)).unwrap();
        assert!([read("a.safetensors"), read("b.safetensors")] == weights);
    }
    let (requests, bytes) = file_requests(&hub.log()[seen..]);
    eprintln!("{requests} requests for files, {bytes} bytes");
    assert!(bytes < 100, "{}", &hub.log()[seen..]);
    hub.run(
        &nodes[1],
        "exits 3 wrong_key dfnode get hf://owner/gated/a.safetensors -o stolen",
    );
}

#[test]
fn a_listed_digest_authorizes_nothing() {
    let Some((lab, _turn)) = super::lab(2) else {
        return;
    };
    let (hub, cluster) = (
        Store::start(&lab, Kind::StandIn("hf")),
        Cluster::start(&lab),
    );
    // The node writes a file of this length into the caller's output, so the proof must read that.
    hub.put(&[
        ("weights", &noise(1, 70_000_000)),
        ("config", b"{}"),
        ("README.md", b"card"),
    ]);
    hub.run(&cluster.nodes()[0], "dfnode get $URL -o model");
    for node in cluster.nodes() {
        let seen = hub.log().len();
        let script = "unset HF_TOKEN
            exits 3 dfnode get $URL -o stolen; exits 3 dfnode get $URL/config -o stolen/config
            exits 8 dfnode get hf://owner/liar/weights -o stolen/weights; rm stolen/README.md
            [ -z \"$(find stolen -type f)\" ]
            dfnode get hf://owner/public/weights; cmp weights ../peer-a/model/weights";
        hub.run(node, script);
        let (_, bytes) = file_requests(&hub.log()[seen..]);
        assert!(
            bytes < 100_000,
            "another repository costs only its proof, not {bytes} bytes"
        );
    }
}

#[test]
fn a_filters_page_is_neither_saved_nor_kept() {
    let Some((lab, _turn)) = super::lab(2) else {
        return;
    };
    let (hub, cluster) = (
        Store::start(&lab, Kind::StandIn("hf")),
        Cluster::start(&lab),
    );
    hub.put(&[("config", b"right"), ("filter", b"wrong")]);
    hub.run(
        &cluster.nodes()[0],
        r#"refused() { if dfnode "$@" 2> said; then return 1; fi; grep digest said; }
        refused get $URL -o out; refused get $URL --hub-cache -o cache; refused preheat $URL --wait
        refused get $URL/config -o one
        test ! -e one -a ! -e out/config -a ! -e cache/*/snapshots/*/config"#,
    );
    hub.put(&[("filter", b"")]);
    // The second round finds what a release without the check has left.
    let script = "for round in 1 2; do
            dfnode get $URL -o out; dfnode get $URL --hub-cache -o cache
            for file in out/config cache/*/snapshots/*/config; do
                grep right $file; touch -r $file time; printf wrong > $file; touch -r time $file
            done
        done";
    for node in cluster.nodes() {
        hub.run(node, script);
    }
}
