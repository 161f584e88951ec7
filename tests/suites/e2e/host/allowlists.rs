//! Allowlists bind redirects whose targets the cluster has cached.

use std::fs;
use std::time::{Duration, SystemTime};

use dfnode_tests::checks::output;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Job, Lab, Process, Shape, program, share_turn};
use dfnode_tests::wait::wait_until;
use rustix::process::Signal;

/// `/to/HOST` and the hub's file `HOST` redirect to that host. `/moved` leads to `other.test` until it exists. A path with
/// `hashed` has an `ETag` that belongs to no URL.
const SERVER: &str = r#"
daemon off; master_process off; user root; pid DIR/pid; error_log DIR/error.log;
events {}
http {
    access_log off;
    client_body_temp_path DIR; proxy_temp_path DIR; fastcgi_temp_path DIR; uwsgi_temp_path DIR; scgi_temp_path DIR;
    server {
        listen 80;
        root DIR;
        if (-f DIR/down) { return 503; }
        location = /hashed { etag off; add_header ETag '"DIGEST"'; }
        location = /moved { if (!-f DIR/moved) { return 302 http://other.test/file; } }
        location ~ ^/to/(?<to>.*) { return 302 http://$to; }
        location ~ ^/o/r/resolve/.*/(?<to>.*) {
            add_header X-Repo-Commit 00000000000000000000000000000000000000c1;
            add_header X-Linked-Etag '"DIGEST"';
            add_header X-Linked-Size 100000;
            return 302 http://$to/file;
        }
    }
}"#;

const FLAGS: [&str; 5] = [
    "--api-upstream=.named.test",
    "--pod-upstream=.named.test",
    "--pod-proxy=127.0.0.1:65003",
    "--proxy-rule=file|hashed",
    "--hub-upstream=http://named.test",
];
const API: &str = "http://127.0.0.1:65002/api/v1";
const PODS: &str = "http://127.0.0.1:65003";
/// Paths at `named.test`, and whether all their hops are listed.
const PATHS: [(&str, bool); 5] = [
    ("file", true),
    ("hashed", true),
    ("to/cdn.named.test/file", true),
    ("to/other.test/file", false),
    ("to/other.test/hashed", false),
];

fn publish(lab: &Lab, name: &str, content: &[u8]) {
    let path = lab.source().dir().join(name);
    fs::write(&path, content).unwrap();
    let long_ago = SystemTime::UNIX_EPOCH + Duration::from_hours(1);
    fs::File::open(path)
        .unwrap()
        .set_modified(long_ago)
        .unwrap();
}

fn serve(lab: &Lab) -> Process {
    let (dir, content) = (lab.source().dir(), noise(1, 100_000));
    publish(lab, "file", &content);
    publish(lab, "hashed", &content);
    let config = SERVER.replace("DIGEST", &sha256(&content));
    publish(
        lab,
        "conf",
        config.replace("DIR", dir.to_str().unwrap()).as_bytes(),
    );
    let mut nginx = lab.source().command(program("nginx").unwrap());
    let server = Process::start(nginx.arg("-c").arg(dir.join("conf")), &dir.join("log"));
    wait_until("the server's start", || dir.join("pid").exists());
    server
}

/// Whether curl gets a success on the node's host.
fn succeeds(node: &Node<'_>, args: &[&str]) -> bool {
    let mut curl = node.host().command("curl");
    curl.args(["-s", "-w", "%{http_code}", "-o"])
        .arg(output(node))
        .args(args);
    Job::new(curl).run().stdout.starts_with('2')
}

fn child_gets(node: &Node<'_>, token: &str, path: &str) -> bool {
    let url = format!("{API}/content?url=http://named.test/{path}");
    succeeds(node, &["--oauth2-bearer", token, "-r", "0-2", &url])
}

fn pod_gets(node: &Node<'_>, path: &str) -> bool {
    succeeds(node, &["-x", PODS, &format!("http://named.test/{path}")])
}

fn check_all_routes(lab: &Lab, node: &Node<'_>, token: &str) {
    for (path, is_listed) in PATHS {
        let (job, jobs) = (
            format!(r#"{{"names":["http://named.test/{path}"]}}"#),
            format!("{API}/jobs"),
        );
        let got = [
            child_gets(node, token, path),
            succeeds(node, &["--oauth2-bearer", token, "--json", &job, &jobs]),
        ];
        assert_eq!(got, [is_listed; 2], "{path}\n{}", node.log());
    }
    for (host, is_listed) in [("cdn.named.test", true), ("other.test", false)] {
        let url = format!("{PODS}/hf/o/r/resolve/main/{host}");
        assert_eq!(succeeds(node, &[&url]), is_listed, "{url}\n{}", node.log());
    }
    assert!(pod_gets(node, "hashed"));
    publish(lab, "down", b"");
    for (path, _) in PATHS {
        assert_eq!(
            pod_gets(node, path),
            !path.starts_with("to/"),
            "{path}\n{}",
            node.log()
        );
    }
    fs::remove_file(lab.source().dir().join("down")).unwrap();
}

#[test]
fn cached_redirects_stay_within_the_lists() {
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let mut lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    lab.add_private_root("", &["named.test", "cdn.named.test", "other.test"]);
    let (_server, run) = (serve(&lab), FLAGS.map(str::to_owned).into());
    let mut cluster = Cluster::start_with(
        &lab,
        &Options {
            run,
            ..Options::default()
        },
    );
    let [holder, peer] = cluster.nodes() else {
        unreachable!()
    };
    for path in PATHS.map(|(path, _)| path).into_iter().chain(["moved"]) {
        let url = format!("http://named.test/{path}");
        holder
            .get(&url, &output(holder))
            .run()
            .expect_success("get");
    }
    let grant = holder.command(&["access", "grant", "program", "--role", "operator"]);
    let token = Job::new(grant).run().stdout.trim().to_owned();
    peer.wait_until_printed(&["access", "list"], "program");

    publish(&lab, "moved", b"new content");
    assert!(child_gets(holder, &token, "moved"));
    assert_eq!(fs::read(output(holder)).unwrap(), b"new");

    check_all_routes(&lab, peer, &token);
    check_all_routes(&lab, holder, &token);
    let holder = cluster.node_mut(0);
    holder.process().signal(Signal::TERM);
    holder.process().wait();
    holder.start_and_wait();
    check_all_routes(&lab, holder, &token);
}
