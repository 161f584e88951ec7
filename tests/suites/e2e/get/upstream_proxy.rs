//! Nodes behind a corporate proxy, and proxy variables that lead back to a node.
//!
//! The node runs on `peer-a` and squid on `peer-b`. The source's log shows which of them connected.

use std::cell::Cell;
use std::fs;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::curl::curl;
use dfnode_tests::engines::{Client, Engines, Way};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::images::expected;
use dfnode_tests::lab::{Finished, Host, Job, Lab, Shape, share_turn};
use dfnode_tests::proxy_nodes;
use dfnode_tests::registries::{self, ALICE, BOB, Registries};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::servers::squid;
use dfnode_tests::wait::wait_until;

const PROGRAMS: &[&str] = &["nginx", "curl", "squid"];
const HTTP: &str = "http://source.test";
const HTTPS: &str = "https://source.test";
const VARIABLES: &str = "http_proxy=http://peer-b:3128 https_proxy=http://peer-b:3128";
/// The numbers of the hosts from which requests arrive.
const DIRECT: usize = 0;
const PROXIED: usize = 1;

struct Scene {
    origin: Origin,
    lab: Lab,
    files: Cell<u64>,
}

impl Scene {
    fn run(test: impl FnOnce(&Self)) {
        let Some(_turn) = share_turn(PROGRAMS) else {
            return;
        };
        let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
        let origin = Origin::start(lab.source());
        test(&Self {
            origin,
            lab,
            files: Cell::new(0),
        });
    }

    fn host(&self, number: usize) -> &Host {
        &self.lab.hosts()[number]
    }

    /// Starts a node that shares all files. `words` are its variables and flags.
    fn node(&self, number: usize, words: &str) -> Node<'_> {
        let mut options = options(words);
        let trust = format!("--cacert={}", self.origin.ca().display());
        options.run.extend([trust, "--proxy-rule=file".to_owned()]);
        let mut node = Node::new(self.host(number), options);
        let starts = node.log().matches("serving").count();
        node.start();
        wait_until(words, || node.log().matches("serving").count() > starts);
        node
    }

    /// Runs `dfnode get` with these variables. It uses the node of `peer-a` if that is running.
    fn get(&self, variables: &str, url: &str) -> Finished {
        let host = self.host(DIRECT);
        let mut get = host.command("env");
        get.arg("-i").args(variables.split_whitespace());
        get.args([dfnode_path(), "get", url, "--max-age=0s", "--data"])
            .arg(host.dir().join("data"));
        get.arg("--cacert").arg(self.origin.ca());
        get.arg("-o").arg(host.dir().join("got"));
        Job::new(get).run()
    }

    /// Publishes a new file, and checks that `fetch` gets it by requests from the host `from`.
    #[track_caller]
    fn expect(&self, site: &str, from: usize, fetch: impl Fn(&str) -> Finished) {
        self.files.update(|count| count + 1);
        let name = format!("file-{}", self.files.get());
        let content = noise(self.files.get(), 100_000);
        self.origin.publish(&name, &content);
        let url = format!("{site}/{name}");
        fetch(&url).expect_success(&url);
        assert!(fs::read(self.host(DIRECT).dir().join("got")).unwrap() == content);
        wait_until("the log entry", || {
            self.origin.copies(&name).body_bytes >= 100_000
        });
        for request in self.origin.requests() {
            let is_right = is_address_of(self.host(from), &request.from);
            assert!(
                is_right || !request.path.ends_with(&name),
                "{url}: {request:?}"
            );
        }
    }

    /// Checks the route of the node's own downloads and that of its proxy's clients.
    #[track_caller]
    fn expect_both(&self, node: &Node<'_>, site: &str, from: usize) {
        let ca = self.origin.ca().display().to_string();
        self.expect(site, from, |url| self.get("", url));
        self.expect(site, from, |url| {
            Job::new(curl(node, url, &["--cacert", &ca])).run()
        });
    }
}

fn options(words: &str) -> Options {
    let mut options = Options::default();
    for word in words.split_whitespace() {
        match word.split_once('=').filter(|_| !word.starts_with('-')) {
            Some((name, value)) => options.env.push((name.to_owned(), value.to_owned())),
            None => options.run.push(word.to_owned()),
        }
    }
    options
}

fn is_address_of(host: &Host, address: &str) -> bool {
    address.ends_with(&host.v4().to_string()) || address == host.v6().to_string()
}

#[test]
fn node_and_proxy_follow_variables_and_flags() {
    Scene::run(|scene| {
        let _squid = squid::start(scene.host(PROXIED), "");
        let both = |more: &str| format!("{VARIABLES} {more}");
        for (words, http, https) in [
            ("HTTP_PROXY=peer-b:3128 http_proxy=", PROXIED, DIRECT),
            ("HTTPS_PROXY=peer-b:3128", DIRECT, PROXIED),
            (
                &both("HTTPS_PROXY=peer-b:1 no_proxy=ource.test"),
                PROXIED,
                PROXIED,
            ),
            (&both("NO_PROXY=other,*.test"), DIRECT, DIRECT),
            (&both("no_proxy=source.test:443"), PROXIED, DIRECT),
            (
                &both("no_proxy=* --upstream-direct=test:80"),
                DIRECT,
                PROXIED,
            ),
            (
                "http_proxy=peer-b:1 --upstream-proxy=http://peer-b:3128",
                PROXIED,
                PROXIED,
            ),
        ] {
            eprintln!("{words}");
            let node = scene.node(DIRECT, words);
            scene.expect_both(&node, HTTP, http);
            scene.expect_both(&node, HTTPS, https);
        }
    });
}

#[test]
fn get_without_a_daemon_follows_its_variables() {
    Scene::run(|scene| {
        let _squid = squid::start(scene.host(PROXIED), "");
        let v4 = format!("http://{}", scene.lab.source().v4());
        for (variables, site, from) in [
            (VARIABLES, HTTPS, PROXIED),
            ("ALL_PROXY=peer-b:3128 no_proxy=10.98.0.0/16", &v4, PROXIED),
            ("ALL_PROXY=peer-b:3128 no_proxy=10.99.0.0/16", &v4, DIRECT),
            ("HTTP_PROXY=peer-b:3128 REQUEST_METHOD=GET", HTTP, DIRECT),
            // The daemon that this variable names is down.
            ("HTTPS_PROXY=http://127.0.0.1:65001", HTTPS, DIRECT),
        ] {
            scene.expect(site, from, |url| scene.get(variables, url));
        }
    });
}

#[test]
fn an_https_proxy_carries_requests_and_tunnels() {
    Scene::run(|scene| {
        let issued = rcgen::generate_simple_self_signed(["peer-b".to_owned()]).unwrap();
        let [certificate, key] =
            ["squid.pem", "squid.key"].map(|name| scene.host(PROXIED).dir().join(name));
        fs::write(&certificate, issued.cert.pem()).unwrap();
        fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
        let (certificate, key) = (certificate.display(), key.display());
        let port = format!("https_port 3129 tls-cert={certificate} tls-key={key}");
        let _squid = squid::start(scene.host(PROXIED), &port);
        let variables = "all_proxy=https://peer-b:3129";
        let refused = scene.get(variables, &scene.origin.url("a"));
        for words in ["upstream proxy", "does not trust"] {
            assert!(refused.stderr.contains(words), "{refused:#?}");
        }
        let roots = fs::read_to_string(scene.origin.ca()).unwrap() + &issued.cert.pem();
        fs::write(scene.origin.ca(), roots).unwrap();
        scene.expect(HTTPS, PROXIED, |url| scene.get(variables, url));
        let node = scene.node(DIRECT, "--upstream-proxy=https://peer-b:3129");
        scene.expect_both(&node, HTTP, PROXIED);
        scene.expect_both(&node, HTTPS, PROXIED);
    });
}

#[test]
fn a_proxy_that_leads_back_is_bypassed() {
    Scene::run(|scene| {
        let a = scene.host(DIRECT).v4();
        let parent = format!(
            "cache_peer {a} parent 65001 0 no-query no-digest no-netdb-exchange\nnever_direct allow all"
        );
        for (proxy, loops) in [
            ("localhost:65001", 0),
            ("peer-a:65001", 1),
            ("peer-b:3128", 2),
        ] {
            let words = format!("HTTP_PROXY={proxy} HTTPS_PROXY={proxy} --proxy=[::]:65001");
            let node = scene.node(DIRECT, &words);
            let _squid = proxy
                .ends_with("3128")
                .then(|| squid::start(scene.host(PROXIED), &parent));
            scene.expect_both(&node, HTTP, DIRECT);
            scene.expect_both(&node, HTTPS, DIRECT);
            // The first request for this origin has a body. nginx refuses it, so it has arrived.
            let url = format!("http://{}/file-1", scene.lab.source().v4());
            let posted = Job::new(curl(&node, &url, &["-d", "body"])).run();
            assert!(posted.stderr.contains("405"), "{proxy}: {posted:#?}");
            assert_eq!(
                node.log().matches("leads back").count(),
                loops,
                "{}",
                node.log()
            );
        }
    });
}

#[test]
fn two_nodes_naming_each_other_still_download() {
    Scene::run(|scene| {
        let node = scene.node(DIRECT, "all_proxy=peer-b:65001 --proxy=[::]:65001");
        let _other = scene.node(PROXIED, "all_proxy=peer-a:65001 --proxy=[::]:65001");
        scene.expect_both(&node, HTTP, DIRECT);
        // The other node receives the 508 for its CONNECT, and goes direct.
        scene.origin.publish("secure", b"content");
        let done = scene.get("", &scene.origin.https_url("secure"));
        expect_right(&node, &done, &sha256(b"content"));
    });
}

#[test]
fn proxy_failures_name_the_proxy() {
    const LOGIN: &str = "acl known req_header Proxy-Authorization bWU6c0BjcmV0\n\
                         acl looping urlpath_regex loop\n\
                         deny_info 407:ERR_ACCESS_DENIED known\n\
                         deny_info 508:ERR_ACCESS_DENIED looping\n\
                         http_access deny !known\n\
                         http_access deny looping";
    Scene::run(|scene| {
        let _squid = squid::start(scene.host(PROXIED), LOGIN);
        for site in [HTTP, HTTPS] {
            let refused = scene
                .get("all_proxy=me:wr0ng@peer-b:3128", &format!("{site}/a"))
                .stderr;
            assert!(
                refused.contains("407; give a valid login") && !refused.contains("wr0ng"),
                "{refused}"
            );
        }
        let node = scene.node(
            DIRECT,
            "all_proxy=me:s%40cret@peer-b:3128 --log-level=trace",
        );
        // A 508 for a request that did not come back is an ordinary response.
        let looping = Job::new(curl(&node, &scene.origin.url("loop"), &[])).run();
        assert!(looping.stderr.contains("508"), "{looping:#?}");
        scene.expect_both(&node, HTTP, PROXIED);
        scene.expect_both(&node, HTTPS, PROXIED);
        let denied = scene.get(VARIABLES, &scene.origin.untrusted_url("a"));
        for words in [
            "proxy peer-b:3128 did not connect",
            "403",
            "not this command's https_proxy",
        ] {
            assert!(denied.stderr.contains(words), "{denied:#?}");
        }
        for secret in ["s%40cret", "s@cret", "bWU6c0BjcmV0"] {
            assert!(!node.log().contains(secret), "{secret}");
        }
    });
}

#[test]
fn a_caching_proxy_never_answers_for_the_source() {
    Scene::run(|scene| {
        let _squid = squid::start(scene.host(PROXIED), "");
        let node = scene.node(DIRECT, VARIABLES);
        let url = scene.origin.url("page");
        for content in ["old", "newer"] {
            scene.origin.publish("page", content.as_bytes());
            // A relayed request fills squid's cache, and is then served from it.
            expect_right(
                &node,
                &Job::new(curl(&node, &url, &[])).run(),
                &sha256(b"old"),
            );
        }
        expect_right(&node, &scene.get("", &url), &sha256(b"newer"));
    });
}

#[test]
fn host_local_urls_stay_on_their_host() {
    Scene::run(|scene| {
        let _squid = squid::start(scene.host(PROXIED), "");
        let cluster = Cluster::start_with(&scene.lab, &options(VARIABLES));
        let mut servers = Vec::new();
        for node in cluster.nodes().iter().rev() {
            let (server, content) = (Origin::start(node.host()), node.host().name().as_bytes());
            server.publish("name", content);
            servers.push(server);
            for url in ["http://localhost/name", "http://127.0.0.1/name"] {
                expect_right(node, &node.get(url, &output(node)).run(), &sha256(content));
            }
        }
    });
}

#[test]
fn images_are_shared_and_guarded_behind_squid() {
    let Some(_turn) =
        share_turn(&[&["squid", "skopeo", "iptables"][..], &registries::PROGRAMS].concat())
    else {
        return;
    };
    let mut lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let storage = registries.storage();
    let image = storage.image("private/secret", storage.layers(9, &[2 << 20]));
    let _squid = squid::start(lab.source(), "");
    // Only squid, on the registries' own host, can reach them.
    let mut firewall = lab.source().command("iptables");
    firewall.args("-A INPUT -i eth0 -p tcp ! --dport 3128 -j DROP".split(' '));
    Job::new(firewall).run().expect_success("iptables");
    let _cluster = proxy_nodes::start(&lab, &[("HTTPS_PROXY", "http://source.test:3128")]);
    for host in lab.hosts() {
        let mut engines = Engines::new(host, Way::Proxy);
        let mut pull = |user| engines.pull(Client::Skopeo, "token.test/private/secret", Some(user));
        assert_eq!(pull(ALICE).unwrap(), expected(Client::Skopeo, &image));
        assert!(pull(BOB).is_err());
    }
    assert!(registries.blob_bytes(&image) <= image.wire_bytes() * 11 / 10);
}
