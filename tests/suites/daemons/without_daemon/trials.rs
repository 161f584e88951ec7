//! What a user sees of each setting.

use std::fs::{self, Permissions};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use dfnode_tests::files::{noise, sha256};

use super::scene::Scene;

const LENGTH: usize = 300_000;

fn expect_sharing(scene: &Scene) {
    let url = scene.cluster.source.publish("file", &noise(1, LENGTH));
    scene.peer().get(&url);
    scene.expect(&["get", &url], "from 1 peer");
}

pub(super) fn join(scene: &Scene) {
    scene.set(&[]);
    expect_sharing(scene);
}

pub(super) fn join_file(scene: &Scene) {
    let file = scene.host().path("members");
    fs::write(&file, scene.of_peer("listen")).unwrap();
    scene.set(&["join", &format!("join-file = '{file}'")]);
    expect_sharing(scene);
}

pub(super) fn open(scene: &Scene) {
    let lines = ["cluster-key", "open = true"];
    scene.set_peer(&lines);
    scene.set(&lines);
    expect_sharing(scene);
}

/// A user cannot mount anything, so the reason for not sharing shows that the node has looked at the folder.
pub(super) fn shared_mount(scene: &Scene) {
    let mount = scene.peer().path("nas");
    fs::create_dir(&mount).unwrap();
    fs::write(format!("{mount}/file"), "data").unwrap();
    scene.set(&[&format!("shared-mount = ['{mount}']")]);
    scene.expect(
        &["get", &format!("file://{mount}/file")],
        "nothing is mounted at",
    );
}

pub(super) fn max_age(scene: &Scene) {
    scene.set(&["max-age = '0s'"]);
    let url = scene.cluster.source.publish("file", b"old");
    scene.peer().get(&url);
    scene.cluster.source.publish("file", b"new");
    assert_eq!(scene.read(&url), "new");
}

/// Only the upstream proxy reaches the store, and it does not reach the peer.
pub(super) fn routes(scene: &Scene) {
    scene.set(&["upstream-direct = ['127.0.0.0/8']"]);
    scene.cluster.source.store.put("bucket/key", b"data");
    assert_eq!(scene.read("https://store.test/bucket/key"), "data");
    scene.read(&format!("http://{}/api/v1/status", scene.of_peer("status")));
}

pub(super) fn parent(scene: &Scene) {
    let file = scene.host().path("token");
    let token = scene
        .peer()
        .ok(&["access", "grant", "child", "--role", "viewer"]);
    fs::write(&file, token).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    scene.set(&[
        "join",
        &format!("parent = ['http://{}']", scene.of_peer("status")),
        &format!("parent-token-file = '{file}'"),
        "upstream-direct = ['127.0.0.0/8']",
    ]);
    let url = scene.cluster.source.publish("file", &noise(1, LENGTH));
    scene.expect(&["get", &url], "from the parent cluster");
}

pub(super) fn hubs(scene: &Scene) {
    let source = &scene.cluster.source;
    scene.set(&[
        "proxy = 'off'",
        "modelscope-upstream = 'http://registry.test'",
    ]);
    source.hub.commit("team/model", &[("a", b"ours")]);
    source.vendor.commit("team/model", &[("a", b"theirs")]);
    assert_eq!(scene.read("hf://team/model/a"), "ours");
    // No server here speaks ModelScope's protocol, so a status shows which one was asked.
    source.registry.fail_with(451);
    let done = scene.run(&["get", "modelscope://team/model/a"]);
    assert!(done.stderr.contains("451"), "{done:#?}");
}

pub(super) fn outage_pulls(scene: &Scene) {
    let hub = &scene.cluster.source.hub;
    hub.commit("team/model", &[("weights", &noise(1, LENGTH))]);
    scene
        .peer()
        .ok(&["pin", "hf://team/model", "--hosts=1", "--wait"]);
    scene.set(&["outage-pulls = 'public'"]);
    hub.fail_with(503);
    scene.expect(&["get", "hf://team/model"], "is down");
}

pub(super) fn source(scene: &Scene) {
    let (hub, file) = (&scene.cluster.source.hub, scene.host().path("own.env"));
    hub.commit("team/secret", &[("a", b"data")]);
    hub.make_private("team/secret", "dummy");
    fs::write(&file, "HF_TOKEN=dummy").unwrap();
    scene.set(&[&format!(
        "[source.own]\nurl = 'hf://team/secret'\nendpoint = 'http://hub.test'\nusers = ['*']\ncredentials = '{file}'"
    )]);
    assert_eq!(scene.read("hf://team/secret/a"), "data");
}

/// The program names its proxy, waits for this test's requests, and lists what the node has cached.
pub(super) fn exec(scene: &Scene) {
    let source = &scene.cluster.source;
    scene.set(&[
        "join",
        "proxy-rule = ['/ruled']",
        "packages = true",
        "mirror-upstream = 'https://registry.test'",
    ]);
    let content = noise(1, LENGTH);
    source.publish("ruled", &content);
    source.publish("pool/a.deb", &content);
    source.store.put("bucket/key", &content);
    source.registry.push("team/app:1", &[&content]);
    let blob = format!("/v2/team/app/blobs/sha256:{}", sha256(&content));
    let mut command = scene.command(&[
        "exec",
        "--",
        "sh",
        "-c",
        "echo $HF_ENDPOINT; read _; \"$0\" tasks --json",
    ]);
    let program = command.get_program().to_owned();
    command.arg(program);
    // Without certificates, `exec` leaves no bundle in `/var/tmp`.
    command.env("SSL_CERT_FILE", "/dev/null");
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let endpoint = lines.next().unwrap();
    let proxy = endpoint.split('/').nth(2).unwrap();
    let requests = [
        ("source.test", "/ruled"),
        ("source.test", "/pool/a.deb"),
        ("store.test", "/bucket/key"),
        (proxy, blob.as_str()),
    ];
    for (host, path) in requests {
        let target = if host == proxy {
            path.to_owned()
        } else {
            format!("http://{host}{path}")
        };
        let mut stream = TcpStream::connect(proxy).unwrap();
        write!(
            stream,
            "GET {target} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"
        )
        .unwrap();
        let mut response = Vec::new();
        stream.read_to_end(&mut response).unwrap();
        assert!(response.ends_with(&content), "{target}");
    }
    drop(child.stdin.take());
    let tasks: String = lines.collect();
    child.wait().unwrap();
    for (_, path) in requests {
        assert!(tasks.contains(path), "{path} is not in {tasks}");
    }
}
