//! What callers, users' files and a missing daemon cannot do to pinned and shared content.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use dfnode_tests::files::noise;
use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;
use tokio_util::sync::CancellationToken;

use crate::fixture::Cluster;

const LENGTH: usize = 1_000_000;

#[test]
fn a_refused_pin_stays_and_becomes_private() {
    let cluster = Cluster::start(&["zone = 'z'", ""]);
    let ([node, other], content) = (cluster.each(), noise(1, LENGTH));
    let (url, out) = (cluster.source.publish("file", &content), node.path("out"));
    let gets = |flags: &[&str]| {
        node.run(&[&["get", &url, "-o", &out], flags].concat())
            .code
            .unwrap()
            == 0
    };
    node.ok(&["pin", &url, "--zone", "z", "--wait"]);
    assert!(!gets(&["--digest", &format!("sha256:{}", "0".repeat(64))]));
    cluster
        .source
        .put("file", &Resource::file(&content).only_for("Bearer a"));
    assert!(!gets(&["--max-age", "0", "-H", "User-Agent: robot"]));
    assert!(gets(&["--no-source"]), "one user's header changes nothing");
    assert!(!gets(&["--max-age", "0"]));
    assert!(!gets(&["--no-source"]));
    let elsewhere = other.run(&["get", &url, "-o", &out, "--no-source"]);
    assert_ne!(elsewhere.code.unwrap(), 0);
    node.stop();
    node.start();
    assert!(!gets(&["--no-source"]));
    fs::remove_file(&out).unwrap();
    assert!(gets(&["-H", "Authorization: Bearer a"]));
    assert!(fs::read(&out).unwrap() == content);
    assert_eq!(node.figure("from_source"), 0);
}

#[test]
fn holds_count_without_a_daemon() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let [pinned, other] =
        [1, 2].map(|it| cluster.source.publish(&it.to_string(), &noise(it, LENGTH)));
    node.ok(&["pin", &pinned, "--hosts", "1", "--wait"]);
    node.get(&other);
    let file = node.path("file");
    fs::write(&file, noise(3, LENGTH)).unwrap();
    let shared = node.ok(&["share", &file]);
    fs::remove_file(&file).unwrap();
    node.stop();
    assert_ne!(node.run(&["rm", &pinned]).code.unwrap(), 0);
    node.configure("cache-size = '1M'");
    node.start();
    assert!(node.has(&pinned) && !node.has(&other));
    assert!(node.get(shared.trim()) == noise(3, LENGTH));
}

#[test]
fn an_overwritten_file_is_logged_once() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let [work, release] = ["work", "release"].map(|name| {
        let path = node.path(name);
        fs::write(&path, noise(1, LENGTH)).unwrap();
        node.ok(&["share", &path, "--name", name]);
        path
    });
    fs::write(&work, noise(2, LENGTH)).unwrap();
    assert!(node.get("dfnode://release") == fs::read(release).unwrap());
    let log = node.log();
    assert_eq!(log.matches("was overwritten").count(), 1, "{log}");
}

#[test]
fn a_deleted_share_leaves_room_for_pins() {
    let cluster = Cluster::start(&["cache-size = '4M'"]);
    let [node] = cluster.each();
    let (file, content) = (node.path("file"), noise(1, 3_800_000));
    fs::write(&file, &content).unwrap();
    let shared = node.ok(&["share", &file]);
    fs::remove_file(&file).unwrap();
    node.stop();
    node.start();
    let url = cluster.source.publish("pinned", &noise(2, LENGTH));
    node.ok(&["pin", &url, "--hosts", "1", "--wait"]);
    assert!(node.has(&url) && node.get(shared.trim()) == content);
}

#[test]
fn sharing_again_replaces_a_damaged_copy() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let (file, content) = (node.path("file"), noise(1, LENGTH));
    fs::write(&file, &content).unwrap();
    node.ok(&["share", &file, "--copy"]);
    node.stop();
    let copy = fs::read_dir(node.data().join("cache"))
        .unwrap()
        .map(|it| it.unwrap().path())
        .find(|it| fs::read(it).is_ok_and(|bytes| bytes == content));
    let mut damaged = content.clone();
    damaged[0] ^= 1;
    fs::write(copy.unwrap(), damaged).unwrap();
    node.start();
    let shared = node.ok(&["share", &file, "--copy"]);
    fs::write(&file, "").unwrap();
    assert!(node.get(shared.trim()) == content);
}

#[test]
fn one_users_view_replaces_no_pin() {
    let cluster = Cluster::start(&[""]);
    let ([node], content) = (cluster.each(), noise(1, LENGTH));
    let url = cluster.source.publish("file", &content);
    node.ok(&["pin", &url, "--hosts", "1", "--wait"]);
    for view in ["first", "second"] {
        let resource = Resource::file(&content).but_for("Bearer a", view.as_bytes());
        cluster.source.put("file", &resource.with_separate_etag());
        let get = ["get", &url, "-o", "-", "--max-age", "0"];
        assert_eq!(
            node.ok(&[&get[..], &["-H", "Authorization: Bearer a"]].concat()),
            view
        );
    }
    node.ok(&["get", &url, "-o", "out", "--no-source"]);
    assert!(fs::read(node.path("out")).unwrap() == content);
}

#[test]
fn a_stalled_user_agent_holds_up_no_pin() {
    let cluster = Cluster::start(&["upstream-direct = ['127.0.0.1']"]);
    let ([node], server) = (cluster.each(), TcpListener::bind("127.0.0.1:0").unwrap());
    let url = format!("http://{}/file", server.local_addr().unwrap());
    let _robot = node.spawn(&["get", &url, "-o", "out", "-H", "User-Agent: robot"]);
    let _unanswered = server.accept().unwrap();
    std::thread::spawn(move || {
        let mut stalled = Vec::new();
        for mut stream in server.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            if head.contains("robot") {
                stalled.push(stream);
            } else {
                let response = "HTTP/1.1 200 OK\r\nETag: \"1\"\r\nContent-Length: 4\r\nConnection: close\r\n\r\ntext";
                let _ = stream.write_all(response.as_bytes());
            }
        }
    });
    node.ok(&["pin", &url, "--hosts", "1", "--wait"]);
}

#[test]
fn rm_leaves_a_pin_that_still_reads() {
    let cluster = Cluster::start(&[""]);
    let ([node], go_on) = (cluster.each(), CancellationToken::new());
    let first = cluster.source.publish("first", &noise(1, LENGTH));
    let halting = Resource {
        halt: Some((LENGTH / 2, go_on.clone())),
        ..Resource::file(&noise(2, LENGTH))
    };
    let second = cluster.source.put("second", &halting);
    node.ok(&["pin", &first, &second, "--hosts", "1"]);
    wait_until("the first file", || {
        let tasks = node.json(&["tasks"]);
        let mut tasks = tasks.as_array().unwrap().iter();
        tasks.any(|it| it["url"] == first && it["complete"] == true && it["readers"] == 0)
    });
    node.run(&["rm", "--all"]);
    go_on.cancel();
    node.wait_for_line(&["jobs"], &["ready", "1/1"]);
}

#[test]
fn part_of_a_newer_version_leaves_pins_ready() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let url = cluster.source.publish("file", &noise(1, LENGTH));
    node.ok(&["pin", &url, "--hosts", "1", "--wait"]);
    cluster.source.publish("file", &noise(2, 20 * LENGTH));
    node.ok(&["get", &url, "-o", "out", "--range", "0-9", "--max-age", "0"]);
    assert_eq!(node.json(&["jobs"])[0]["state"], "ready");
}

#[test]
fn a_hard_link_takes_no_shares_place() {
    let cluster = Cluster::start(&[""]);
    let ([node], content) = (cluster.each(), noise(1, LENGTH));
    fs::write(node.path("file"), &content).unwrap();
    fs::hard_link(node.path("file"), node.path("link")).unwrap();
    for name in ["file", "link"] {
        node.ok(&["share", name, "--name", name]);
    }
    node.ok(&["unshare", "link"]);
    fs::remove_file(node.path("link")).unwrap();
    node.stop();
    node.start();
    assert!(node.get("dfnode://file") == content);
}

#[test]
fn a_deleted_replica_is_not_acknowledged() {
    let cluster = Cluster::start(&["", ""]);
    let ([sharer, replica], content) = (cluster.each(), noise(1, LENGTH));
    fs::write(sharer.path("file"), &content).unwrap();
    let share = ["share", "file", "--replicas", "1", "--wait"];
    sharer.ok(&share);
    let cached = fs::read_dir(replica.data().join("cache"))
        .unwrap()
        .flatten();
    let mut copies = cached.filter(|it| it.metadata().unwrap().len() == LENGTH as u64);
    fs::remove_file(copies.next().unwrap().path()).unwrap();
    let address = sharer.ok(&share);
    sharer.kill();
    assert!(replica.get(address.trim()) == content);
}

#[test]
fn a_refused_shares_files_are_not_listed() {
    let cluster = Cluster::start(&["share-limit = 'size=10M'"]);
    let [node] = cluster.each();
    fs::create_dir(node.path("folder")).unwrap();
    // Files of this size are offered one by one, before the small ones are packed.
    for (name, length) in [("a", 9 * LENGTH), ("b", 11 * LENGTH)] {
        fs::write(node.path(&format!("folder/{name}")), noise(1, length)).unwrap();
    }
    assert_eq!(node.run(&["share", "folder"]).code, Some(1));
    wait_until("the first file's task", || node.tasks() == 1);
    let (status, listed) = node.api("/api/v1/tasks", &[]);
    assert!(status == 200 && !listed.contains("dfnode://"), "{listed}");
}

fn has_curl() -> bool {
    std::process::Command::new("curl")
        .arg("--version")
        .output()
        .is_ok()
}

#[test]
fn exec_without_a_daemon_downloads_from_peers() {
    if !has_curl() {
        return dfnode_testkit::skip::skip_unless_ci("needs curl");
    }
    let cluster = Cluster::prepare(&[""; 2]);
    let ([holder, bare], weights) = (cluster.each(), vec![1; 6 << 20]);
    cluster
        .source
        .hub
        .commit("team/model", &[("weights", &weights)]);
    holder.start();
    holder.load_model("team/model", &[]).unwrap();
    let load = "curl -fso got --noproxy '*' $HF_ENDPOINT/team/model/resolve/main/weights";
    let mut exec = bare.command(&["exec", "--data", "own", "--", "sh", "-c", load]);
    let done = exec.env_remove("HF_ENDPOINT").output().unwrap();
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(said.contains("6.00 MiB from peers"), "{said}");
    assert!(fs::read(bare.path("got")).unwrap() == weights);
}

#[test]
fn exec_tells_of_a_file_that_the_cache_has_no_room_for() {
    if !has_curl() {
        return dfnode_testkit::skip::skip_unless_ci("needs curl");
    }
    let cluster = Cluster::start(&["cache-size = '4M'"]);
    let [node] = cluster.each();
    let weights = vec![1; 6 << 20];
    cluster
        .source
        .hub
        .commit("team/model", &[("weights", &weights)]);
    let load = "curl -fso /dev/null --noproxy '*' $HF_ENDPOINT/team/model/resolve/main/weights";
    let mut exec = node.command(&["exec", "--", "sh", "-c", load]);
    let done = exec.env_remove("HF_ENDPOINT").output().unwrap();
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{said}");
    assert!(
        said.contains("past the cluster: the node's cache has no room"),
        "{said}"
    );
}
