//! Pods that use their host's node: through its listener for pods, or its extra socket.

use std::fs;

use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::cluster::{Node, started, summary};
use dfnode_tests::files::{noise, sha256, sha256_of};
use dfnode_tests::lab::{Host, Job, Lab, Process, Shape, program, share_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;

/// A link-local address that the test gives to the node's own namespace.
const LINK_LOCAL: &str = "169.254.7.7";
/// Hosts that pods must not reach. The operator has named all but the first.
const FORBIDDEN: [&str; 6] = [
    "other.test",
    "127.0.0.1",
    "0.0.0.0",
    LINK_LOCAL,
    "loopback.named.test",
    "link.named.test",
];

/// A registry whose repository `plain` has the blobs. `to/HOST` redirects there on HOST. So does `late/HOST`, except for
/// the proxy's authorization check.
const REGISTRY: &str = r#"
daemon off; master_process off; user root; pid DIR/pid; error_log DIR/error.log;
events {}
http {
    log_format hosts '$host';
    access_log DIR/hosts.log hosts;
    client_body_temp_path DIR; proxy_temp_path DIR; fastcgi_temp_path DIR; uwsgi_temp_path DIR; scgi_temp_path DIR;
    server {
        listen 80;
        location /v2/plain/blobs/ { alias BLOBS/; }
        location ~ ^/v2/to/(?<to>.*)/blobs/(?<blob>.*) { return 302 http://$to/v2/plain/blobs/$blob; }
        location ~ ^/v2/late/(?<to>.*)/blobs/(?<blob>.*) {
            if ($http_range != "bytes=0-0") { return 302 http://$to/v2/plain/blobs/$blob; }
            rewrite ^ /v2/plain/blobs/$blob last;
        }
    }
}"#;

/// A node, a pod on another host, a registry, and a server on the node's own host with the same blobs.
struct Scene<'lab> {
    lab: &'lab Lab,
    node: Node<'lab>,
    own_server: Origin,
    _registry: Process,
}

fn lab() -> Lab {
    let mut lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    lab.add_private_root("", &["named.test", "cdn.named.test", "other.test"]);
    lab
}

impl<'lab> Scene<'lab> {
    fn new(lab: &'lab Lab) -> Self {
        let (host, dir) = (&lab.hosts()[0], lab.source().dir());
        host.configure(&format!(
            "ip address add {LINK_LOCAL}/32 dev lo
             printf '127.0.0.1 loopback.named.test\n{LINK_LOCAL} link.named.test\n' >>/etc/hosts"
        ));
        let own_server = Origin::start(host);
        let blobs = own_server.file("v2/plain/blobs");
        fs::create_dir_all(&blobs).unwrap();
        let config = REGISTRY.replace("DIR", dir.to_str().unwrap());
        fs::write(
            dir.join("conf"),
            config.replace("BLOBS", blobs.to_str().unwrap()),
        )
        .unwrap();
        let mut nginx = lab.source().command(program("nginx").unwrap());
        let registry = Process::start(nginx.arg("-c").arg(dir.join("conf")), &dir.join("log"));
        wait_until("the registry's start", || dir.join("pid").exists());
        let named = format!("--pod-upstream=.named.test,127.0.0.1,0.0.0.0,{LINK_LOCAL}");
        let node = started(host, &["--pod-proxy=0.0.0.0:65003", &named]);
        wait_until("the proxy's start", || node.log().contains("serving pods"));
        Self {
            lab,
            node,
            own_server,
            _registry: registry,
        }
    }

    /// Adds a blob, and returns its digest.
    fn blob(&self, seed: u64) -> String {
        let content = noise(seed, 100_000);
        let digest = format!("sha256:{}", sha256(&content));
        let file = self.own_server.file(&format!("v2/plain/blobs/{digest}"));
        fs::write(file, content).unwrap();
        digest
    }

    /// Runs curl in the pod, where `NODE` stands for the listener for pods.
    fn in_pod(&self, args: &[&str]) -> String {
        let listener = format!("http://{}:65003", self.node.host().v4());
        let args: Vec<_> = args
            .iter()
            .map(|it| it.replace("NODE", &listener))
            .collect();
        status(&self.lab.hosts()[1], &args)
    }

    /// Has the host itself fetch `url` through its proxy.
    fn on_host(&self, url: &str) -> String {
        let args = ["-x", "http://127.0.0.1:65001", url];
        status(self.node.host(), &args.map(str::to_owned))
    }

    fn pods_file(&self) -> std::path::PathBuf {
        self.lab.hosts()[1].dir().join("body")
    }

    fn metric(&self, name: &str) -> u64 {
        let mut curl = self.node.host().command("curl");
        curl.arg("http://127.0.0.1:65002/metrics");
        let (page, start) = (Job::new(curl).run().stdout, format!("dfnode_{name} "));
        let value = page.lines().find_map(|line| line.strip_prefix(&start));
        value.unwrap().parse().unwrap()
    }

    /// How many requests the forbidden hosts have had.
    fn trespasses(&self) -> usize {
        let hosts = fs::read_to_string(self.lab.source().dir().join("hosts.log")).unwrap();
        hosts.matches("other.test").count() + self.own_server.requests().len()
    }
}

/// Returns the status of curl's CONNECT and that of its request.
fn status(host: &Host, args: &[String]) -> String {
    let mut curl = host.command("curl");
    curl.args(["-s", "-w", "%{http_connect} %{http_code}", "-o"]);
    curl.arg(host.dir().join("body")).args(args);
    Job::new(curl).run().stdout
}

#[test]
fn pods_share_blobs_of_named_upstreams() {
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = lab();
    let scene = Scene::new(&lab);
    let digest = scene.blob(1);
    let path = format!("/v2/to/cdn.named.test/blobs/{digest}");
    let (url, mirrored) = (format!("http://named.test{path}"), format!("NODE{path}"));
    let registry = "X-Dragonfly-Registry: http://named.test";
    for args in [["-x", "NODE", &url], ["-H", registry, &mirrored]] {
        assert_eq!(scene.in_pod(&args), "000 200", "{}", scene.node.log());
        assert_eq!(sha256_of(&scene.pods_file()).unwrap(), digest[7..]);
    }
    assert_eq!(scene.in_pod(&["-px", "NODE", &url]), "200 302");
    assert_eq!(scene.on_host(&url), "000 200");
    assert_eq!(scene.metric("proxy_shared_total"), 3);
    assert_eq!(scene.metric("received_source_bytes_total"), 100_000);
    assert_eq!(scene.metric("proxy_pod_refusals_total"), 0);
}

#[test]
fn pods_reach_no_forbidden_host_at_any_hop() {
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = lab();
    let scene = Scene::new(&lab);
    for (seed, host) in (1..).zip(FORBIDDEN) {
        let digest = scene.blob(seed);
        let path = format!("/v2/plain/blobs/{digest}");
        let (url, mirrored) = (format!("http://{host}{path}"), format!("NODE{path}"));
        assert_eq!(scene.in_pod(&["-px", "NODE", &url]), "403 000", "{host}");
        let refused: [&[&str]; 4] = [
            &["-x", "NODE", &url],
            &["-x", "NODE", "-H", "Via: 1.1 dfnode-0", &url],
            &[&format!("{mirrored}?ns={host}:80")],
            &[
                "-H",
                &format!("X-Dragonfly-Registry: http://{host}"),
                &mirrored,
            ],
        ];
        for args in refused {
            assert_eq!(scene.in_pod(args), "000 403", "{args:?}");
            let body = fs::read_to_string(scene.pods_file()).unwrap();
            assert!(body.contains(host) && body.contains("pods may"), "{body}");
        }
        for repository in ["to", "late"] {
            let before = scene.metric("proxy_pod_refusals_total");
            let url = format!("http://named.test/v2/{repository}/{host}/blobs/{digest}");
            // The pod gets the redirect, and may follow it through its own network.
            assert_eq!(scene.in_pod(&["-x", "NODE", &url]), "000 302", "{url}");
            assert!(scene.metric("proxy_pod_refusals_total") > before, "{url}");
        }
        let mirror = format!("X-Dfnode-Mirror: http://{host}/v2");
        let registry = "X-Dragonfly-Registry: http://named.test";
        assert_eq!(
            scene.in_pod(&["-H", &mirror, "-H", registry, &mirrored]),
            "000 200"
        );
        assert_eq!(scene.trespasses(), 0, "{host}\n{}", scene.node.log());
    }
    // The host itself reaches them all, and what it has cached stays its own.
    for (seed, host) in (101..).zip(FORBIDDEN) {
        let url = format!("http://{host}/v2/plain/blobs/{}", scene.blob(seed));
        assert_eq!(scene.on_host(&url), "000 200", "{url}");
        assert_eq!(scene.in_pod(&["-x", "NODE", &url]), "000 403", "{url}");
    }
    assert!(scene.trespasses() >= FORBIDDEN.len());
}

#[test]
fn an_open_proxy_warns_with_its_remedy() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let node = started(&lab.hosts()[0], &["--proxy=0.0.0.0:65001"]);
    wait_until("the warning", || node.log().contains("--pod-proxy instead"));
}

#[test]
fn get_uses_the_extra_socket_or_says_so() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let (host, origin) = (&lab.hosts()[0], Origin::start(lab.source()));
    let content = noise(1, 100_000);
    origin.publish("file", &content);
    let folder = host.dir().join("run/socket");
    let node = started(host, &["--extra-socket", folder.to_str().unwrap()]);
    let url = origin.url("file");
    node.get(&url, &output(&node)).run().expect_success("get");
    let in_pod = |data: &std::path::Path| {
        let mut get = host.command("env");
        get.args(["-i", "KUBERNETES_SERVICE_HOST=192.0.2.1"]);
        get.arg(node.program()).args(["get", &url, "--json", "-o"]);
        get.arg(output(&node)).arg("--data").arg(data);
        let done = Job::new(get).run();
        expect_right(&node, &done, &sha256(&content));
        let is_noted = done.stderr.contains("does not see its host's node");
        (summary(&done)["from_cache"].as_u64().unwrap(), is_noted)
    };
    assert_eq!(in_pod(&folder), (100_000, false));
    let names = fs::read_dir(&folder).unwrap();
    let names: Vec<_> = names.map(|it| it.unwrap().file_name()).collect();
    assert_eq!(names, ["dfnode.sock"]);
    assert_eq!(in_pod(&host.dir().join("pod")), (0, true));
}
