//! The real client of Hugging Face, by the node's endpoint and by its proxy.

use dfnode_tests::cluster::{Cluster, Node};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::Job;
use dfnode_tests::sizes::skips_long_form;
use dfnode_tests::stores::{Kind, SECRET, Store};
use dfnode_tests::tools::{HUB, Nginx, Site, exec, expect_success, home, shell};
use rustix::process::Signal;

use super::{Digests, digests};

const WEIGHTS_BYTES: usize = 8_000_000;

/// How a client reaches the node.
#[derive(Clone, Copy)]
enum Route {
    /// By `HF_ENDPOINT` and no other variable.
    Endpoint,
    /// By `HTTPS_PROXY`, with the hub's own URL.
    Proxy,
}

impl Route {
    /// Runs `script` as `user`.
    fn job(self, node: &Node<'_>, user: &str, script: &str) -> Job {
        match self {
            Self::Endpoint => {
                let script = format!("export HF_ENDPOINT=http://127.0.0.1:65001/hf\n{script}");
                shell(node, user, &script)
            }
            Self::Proxy => exec(node, user, &format!("export HF_ENDPOINT={HUB}\n{script}")),
        }
    }

    /// Downloads `repository` as a new `user`, and returns the digests of its files.
    fn download(self, node: &Node<'_>, user: &str, repository: &str, token: &str) -> Digests {
        let script = format!("HF_TOKEN={token} hf download {repository} --local-dir out");
        expect_success(node, &self.job(node, user, &script).run());
        digests(&home(node, user).join("out"))
    }
}

fn start(site: &Site) -> (Store<'_>, Nginx, Cluster<'_>) {
    let hub = Store::start(site.lab(), Kind::StandIn("hf"));
    let cluster = super::cluster(site, &format!("--hub-upstream {HUB}"), Vec::new());
    (hub, site.nginx(), cluster)
}

/// Commits a model whose files differ with `seed`.
fn commit_model(hub: &Store<'_>, seed: u64) -> Digests {
    let (weights, config) = (noise(seed, WEIGHTS_BYTES), noise(seed + 100, 200_000));
    let files = [
        ("weights", &weights[..]),
        ("a folder/config", &config),
        ("empty", b""),
    ];
    hub.put(&files);
    let digest = |(path, content): (&str, &[u8])| (path.to_owned(), sha256(content));
    files.map(digest).into()
}

/// The bytes of the bodies in a stand-in's log.
fn body_bytes(log: &str) -> usize {
    let bytes = |line: &str| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap();
    log.lines().map(bytes).sum()
}

#[test]
fn no_client_asks_for_a_xet_token() {
    let Some((site, _turn)) = super::site(1, &[]) else {
        return;
    };
    let (hub, _nginx, cluster) = start(&site);
    let (node, model) = (&cluster.nodes()[0], commit_model(&hub, 1));
    // The client learns of Xet from the listing of a repository, and from the HEAD of a single file.
    let downloads = ["owner/xet", "owner/xet weights"];
    for (name, route) in [("endpoint", Route::Endpoint), ("proxy", Route::Proxy)] {
        for (index, what) in downloads.iter().enumerate() {
            let got = route.download(node, &format!("{name}-{index}"), what, "");
            assert_eq!(got["weights"], model["weights"]);
        }
    }
    assert!(!hub.log().contains("xet-read-token"), "{}", hub.log());

    for (index, what) in downloads.iter().enumerate() {
        let seen = hub.log().len();
        let script = format!("HF_ENDPOINT={HUB} hf download {what}");
        let script = format!("SSL_CERT_FILE={} {script}", site.authority().display());
        let done = shell(node, &format!("direct-{index}"), &script).run();
        assert!(hub.log()[seen..].contains("xet-read-token"), "{done:#?}");
    }
}

#[test]
fn clients_and_get_share_one_copy() {
    let Some((site, _turn)) = super::site(3, &[]) else {
        return;
    };
    let (hub, nginx, cluster) = start(&site);
    let nodes = cluster.nodes();
    let read = |index: usize, user: &str| match index {
        0 => Route::Endpoint.download(&nodes[0], user, "owner/xet", ""),
        1 => Route::Proxy.download(&nodes[1], user, "owner/xet", ""),
        _ => {
            let script = format!("HF_ENDPOINT={HUB} dfnode get hf://owner/xet -o out");
            expect_success(&nodes[2], &shell(&nodes[2], user, &script).run());
            digests(&home(&nodes[2], user).join("out"))
        }
    };
    for (seed, order) in [(1, [0, 1, 2]), (2, [2, 1, 0])] {
        let (model, user) = (commit_model(&hub, seed), format!("user-{seed}"));
        assert_eq!(read(order[0], &user), model);
        let seen = hub.log().len();
        for index in &order[1..] {
            assert_eq!(read(*index, &user), model);
        }
        let log = &hub.log()[seen..];
        assert!(body_bytes(log) < 100_000, "{log}");
    }
    assert!(!nginx.log().contains("huggingface.co"), "{}", nginx.log());
    // The small file came by the hub's 307, and the large one by a 302 to another host.
    let log = hub.log();
    assert!(
        log.contains("GET /api/resolve-cache/") && log.contains("GET /cdn/"),
        "{log}"
    );
}

/// The first host downloads two models. Each further host has neither, and meets another failure of the hub.
fn only_public_models_outlast_the_hub(route: Route, first_token: &str) {
    let Some((site, _turn)) = super::site(3, &[]) else {
        return;
    };
    let (hub, nginx, cluster) = start(&site);
    let nodes = cluster.nodes();
    let gated = commit_model(&hub, 1);
    let got = route.download(&nodes[0], "owner", "owner/gated-xet", SECRET);
    assert_eq!(got, gated);
    let public = commit_model(&hub, 2);
    let got = route.download(&nodes[0], "first", "owner/xet", first_token);
    assert_eq!(got, public);

    let only_public_is_there = |node| {
        assert_eq!(route.download(node, "late", "owner/xet", ""), public);
        let got = route.download(node, "late-with-token", "owner/xet weights", SECRET);
        assert_eq!(got["weights"], public["weights"]);
        // curl sends the GET that the client leaves out once its HEAD has failed. The stand-in's commit is the number of
        // its uploads.
        let script = format!(
            r"for token in '' {SECRET}; do for revision in main {:040x}; do for file in weights a%20folder/config; do
                curl -sSL -o got -w '%{{http_code}}\n' ${{token:+--oauth2-bearer $token}} \
                    $HF_ENDPOINT/owner/gated-xet/resolve/$revision/$file || true
            done; done; done
            if hf download owner/gated-xet --local-dir out; then exit 1; fi",
            gated.len()
        );
        let done = route.job(node, "stranger", &script).run();
        expect_success(node, &done);
        let statuses: Vec<_> = done.stdout.lines().take(8).collect();
        let is_failure = |status: &&str| ["429", "502", "503", "504"].contains(status);
        assert!(
            statuses.len() == 8 && statuses.iter().all(is_failure),
            "{done:#?}"
        );
    };
    hub.fail_with(429);
    only_public_is_there(&nodes[1]);
    drop(nginx);
    only_public_is_there(&nodes[2]);
}

#[test]
fn only_public_models_outlast_a_failing_hub() {
    only_public_models_outlast_the_hub(Route::Endpoint, "");
}

#[test]
fn a_token_keeps_no_public_model_from_others() {
    only_public_models_outlast_the_hub(Route::Endpoint, SECRET);
}

#[test]
fn public_models_outlast_the_hub_by_proxy() {
    only_public_models_outlast_the_hub(Route::Proxy, SECRET);
}

/// Pins a gated model, ends the hub, restarts the daemons and adds a host. `script` must put the file `weights` in `out`.
fn a_pin_keeps_access_for(script: &str) {
    let Some((site, _turn)) = super::site(2, &[]) else {
        return;
    };
    let hub = Store::start(site.lab(), Kind::StandIn("hf"));
    let flags = format!("--hub-upstream {HUB} --drain-timeout 0s");
    let (nginx, mut cluster) = (
        site.nginx(),
        Cluster::prepare(site.lab(), &super::options(&flags, Vec::new())),
    );
    let model = commit_model(&hub, 1);
    cluster.node_mut(0).start_and_wait();
    let pin = format!(
        "HF_ENDPOINT={HUB} HF_TOKEN={SECRET} dfnode pin hf://owner/gated-xet --hosts all --keep-access 1h --wait"
    );
    expect_success(
        &cluster.nodes()[0],
        &shell(&cluster.nodes()[0], "operator", &pin).run(),
    );
    drop(nginx);
    let first = cluster.node_mut(0).process();
    first.signal(Signal::TERM);
    first.wait();
    cluster.start_all();
    let nodes = cluster.nodes();
    nodes[1].wait_until_shown("jobs", r#""ready": 2"#);
    for (node, route) in nodes.iter().zip([Route::Proxy, Route::Endpoint]) {
        let done = route
            .job(
                node,
                "owner",
                &format!("export HF_TOKEN={SECRET}; {script}"),
            )
            .run();
        expect_success(node, &done);
        assert_eq!(
            digests(&home(node, "owner").join("out"))["weights"],
            model["weights"]
        );
    }
    let strangers = r"for token in '' no-rights-secret; do
        curl -sSL -o got -w '%{http_code}\n' ${token:+--oauth2-bearer $token} $HF_ENDPOINT/owner/gated-xet/resolve/main/weights
    done";
    let done = Route::Endpoint.job(&nodes[1], "stranger", strangers).run();
    assert_eq!(done.stdout, "502\n502\n", "{done:#?}");
}

#[test]
fn hf_downloads_a_gated_pin_in_an_outage() {
    a_pin_keeps_access_for("hf download owner/gated-xet --local-dir out");
}

#[test]
fn transformers_loads_a_gated_pin_in_an_outage() {
    if skips_long_form() {
        return;
    }
    // `from_pretrained` looks for optional files and gets its weights by this function, which needs no PyTorch.
    a_pin_keeps_access_for(
        r#"mkdir out; cp "$($TOOLS/data/bin/python -c "from transformers.utils import cached_file
assert cached_file('owner/gated-xet', 'optional.json', _raise_exceptions_for_missing_entries=False) is None
print(cached_file('owner/gated-xet', 'weights'))")" out/weights"#,
    );
}

#[test]
fn a_listing_of_several_pages_is_whole() {
    let Some((site, _turn)) = super::site(2, &[]) else {
        return;
    };
    let (hub, _nginx, cluster) = start(&site);
    let names: Vec<_> = (0..2001).map(|index| format!("many/{index:04}")).collect();
    hub.put(
        &names
            .iter()
            .map(|name| (&**name, &[][..]))
            .collect::<Vec<_>>(),
    );
    // On the last page, which must not offer Xet either.
    let weights = noise(1, WEIGHTS_BYTES);
    hub.put(&[("weights", &weights)]);
    let list = "import huggingface_hub as hub; print(*hub.list_repo_files('owner/private-xet'), sep='\\n')";
    let script = format!(
        "export HF_TOKEN={SECRET}; python -c \"{list}\"
        hf download owner/private-xet --include 'w*' --local-dir out > /dev/null"
    );
    for (node, route) in cluster.nodes().iter().zip([Route::Endpoint, Route::Proxy]) {
        let done = route.job(node, "user", &script).run();
        expect_success(node, &done);
        let expected = names.iter().map(String::as_str).chain(["weights"]);
        assert!(done.stdout.lines().eq(expected), "{}", done.stdout);
        let got = digests(&home(node, "user").join("out"));
        assert_eq!(got["weights"], sha256(&weights));
    }
    let log = hub.log();
    assert!(
        log.contains("cursor=2000") && !log.contains("xet-read-token"),
        "{log}"
    );
}

#[test]
fn commands_under_exec_read_the_hub_itself() {
    let Some((site, _turn)) = super::site(1, &[]) else {
        return;
    };
    let (hub, _nginx, cluster) = start(&site);
    let (node, model) = (&cluster.nodes()[0], commit_model(&hub, 1));
    let get = format!("export HF_TOKEN={SECRET}; dfnode get hf://owner/private -o out");
    let script = format!(
        "{get} && dfnode preheat hf://owner/private --wait && dfnode has hf://owner/private"
    );
    expect_success(node, &exec(node, "inside", &script).run());
    assert_eq!(digests(&home(node, "inside").join("out")), model);
    let seen = hub.log().len();
    let script = format!("export HF_ENDPOINT={HUB}; {get}");
    expect_success(node, &shell(node, "outside", &script).run());
    assert!(body_bytes(&hub.log()[seen..]) < 10_000);
    let tasks = node.json("tasks").unwrap().to_string();
    assert_eq!(tasks.matches("/config").count(), 1, "{tasks}");
}
