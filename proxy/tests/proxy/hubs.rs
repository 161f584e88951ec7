//! The endpoint `/hf`, with a hub whose rights and health change.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use dfnode_node::OutagePulls;
use dfnode_node::notes::Reach;
use dfnode_proxy::Tools;
use hyper::{Method, Request, Response};
use reqwest::{Client, RequestBuilder};

use crate::registry::{content, digest_of};
use crate::scripted::{Scripted, file, header, reply};
use crate::world::{Got, World, collect, eventually};

const COMMIT: &str = "00000000000000000000000000000000000000c1";
const WEIGHTS: &str = "/o/r/resolve/main/weights";
const TREE: &str = "/api/models/o/r/tree/main";
const TOKEN: &str = "Bearer good";
/// A valid token without the right.
const STRANGER: &str = "Bearer stranger";

#[derive(Clone, Copy, Default)]
struct State {
    is_gated: bool,
    is_down: bool,
}

struct Site {
    world: World,
    hub: Scripted,
    state: Arc<Mutex<State>>,
}

fn weights() -> Bytes {
    content(7, 1_000_000)
}

fn respond(request: &Request<Bytes>, state: State) -> Response<Bytes> {
    let (path, commit) = (request.uri().path(), ("x-repo-commit", COMMIT));
    let has_token = header(request, "authorization") == TOKEN;
    let digest = digest_of(&weights()).replace("sha256:", "");
    match path.rsplit('/').next().unwrap() {
        _ if state.is_down => reply(503, &[], ""),
        _ if request.method() == Method::POST => Response::new(request.body().clone()),
        _ if path == TREE => {
            let tree = format!(r#"[{{"for_owner":{has_token},"xetHash":"x"}}]"#);
            reply(200, &[], &tree)
        }
        "cdn" => file(request, &weights(), "\"cdn\""),
        _ if state.is_gated && header(request, "authorization") == STRANGER => {
            reply(404, &[("x-error-code", "RepoNotFound")], "")
        }
        _ if state.is_gated && !has_token => reply(401, &[("x-error-code", "GatedRepo")], ""),
        size @ ("50000000000" | "50000000001") => {
            let linked = [("x-linked-etag", &*digest), ("x-linked-size", size), commit];
            let xet = [
                ("x-xet-hash", "x"),
                ("location", "/cdn"),
                ("link", "</token>; rel=\"xet-auth\""),
            ];
            reply(302, &[linked, xet].concat(), "")
        }
        "weights" => {
            let linked = [("x-linked-etag", &*digest), ("x-linked-size", "1000000")];
            let xet = [("x-xet-hash", "x"), ("location", "/cdn"), commit];
            reply(302, &[&linked[..], &xet].concat(), "")
        }
        _ => reply(404, &[commit, ("x-error-code", "EntryNotFound")], ""),
    }
}

impl Site {
    async fn start() -> Self {
        let state = Arc::<Mutex<State>>::default();
        let seen = Arc::clone(&state);
        let hub = Scripted::start(move |request| respond(request, *seen.lock().unwrap())).await;
        let (world, mut tools) = (World::start(2).await, Tools::default());
        tools.hub = hub.url.parse().ok();
        world.set_tools(&tools);
        Self { world, hub, state }
    }

    fn url(&self, host: usize, path: &str) -> String {
        format!("http://{}/hf{path}", self.world.host(host).addr())
    }

    fn request(&self, method: Method, host: usize, path: &str) -> RequestBuilder {
        let client = Client::builder().tls_backend_preconfigured(
            dfnode_node::outbound::trusting([&self.world.public_ca.pem()[..]]).unwrap(),
        );
        let client = client
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none());
        client
            .build()
            .unwrap()
            .request(method, self.url(host, path))
    }

    async fn get(&self, host: usize, path: &str, token: Option<&str>) -> Got {
        let mut request = self.request(Method::GET, host, path);
        if let Some(token) = token {
            request = request.header("authorization", token);
        }
        collect(request).await.unwrap()
    }

    async fn wait_for_note(&self, name: &str) {
        let topic = format!("{}/models/o/r", self.hub.url).parse().unwrap();
        let (node, names) = (self.world.host(1).node(), [name.to_owned()]);
        eventually(name, async || {
            let found = node.find_notes(&topic, &names, Reach::Wide).await;
            found[0].youngest.is_some()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_head_authorizes_one_get_of_its_caller() {
    let site = Site::start().await;
    site.state.lock().unwrap().is_gated = true;
    assert!(site.get(0, WEIGHTS, Some(TOKEN)).await.body == weights());
    let head = site.request(Method::HEAD, 0, WEIGHTS);
    let head = collect(head.header("authorization", TOKEN)).await.unwrap();
    assert_eq!(head.status, 200);
    assert_eq!(head.headers["x-repo-commit"], COMMIT);
    assert_eq!(head.headers["content-length"], "1000000");
    assert!(!head.headers.contains_key("x-xet-hash"));
    for token in [None, Some("Bearer bad")] {
        let refused = site.get(0, WEIGHTS, token).await;
        assert_eq!(refused.headers["x-error-code"], "GatedRepo");
    }
    site.state.lock().unwrap().is_down = true;
    assert!(site.get(0, WEIGHTS, Some(TOKEN)).await.body == weights());
    assert_eq!(site.get(0, WEIGHTS, Some(TOKEN)).await.status, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_node_may_be_both_endpoint_and_proxy() {
    let site = Site::start().await;
    let request = site.world.host(0).client().get(site.url(0, WEIGHTS));
    let got = collect(request.header("range", "bytes=400000-")).await;
    assert!(got.unwrap().body == weights().slice(400_000..));
    let upload = site.request(Method::POST, 0, "/api/models/o/r/commit/main");
    assert_eq!(collect(upload.body("new")).await.unwrap().body, "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_gives_only_what_anybody_could_get() {
    let site = Site::start().await;
    let absent = "/o/r/resolve/main/optional.json";
    for path in [TREE, WEIGHTS, absent] {
        site.get(0, path, Some(TOKEN)).await;
    }
    site.wait_for_note(&format!("page {TREE}")).await;
    site.wait_for_note("branch main").await;
    for name in ["weights", "optional.json"] {
        site.wait_for_note(&format!("file {COMMIT} {name}")).await;
    }
    site.state.lock().unwrap().is_down = true;
    let tree = site.get(1, TREE, None).await;
    assert_eq!(tree.body, r#"[{"for_owner":false}]"#);
    let got = site.get(1, WEIGHTS, None).await;
    assert!(got.body == weights() && got.headers.contains_key("warning"));
    let missing = site.get(1, absent, None).await;
    assert_eq!(missing.headers["x-error-code"], "EntryNotFound");
    assert_eq!(
        site.get(1, "/o/r/resolve/v2/weights", None).await.status,
        503
    );

    let off = |settings: &mut dfnode_node::Settings| settings.set_outage_pulls(OutagePulls::Off);
    site.world.host(1).node().update(off).await;
    assert_eq!(site.get(1, WEIGHTS, None).await.status, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_setting_exposes_a_gated_model() {
    let site = Site::start().await;
    site.state.lock().unwrap().is_gated = true;
    for host in 0..2 {
        assert!(site.get(0, WEIGHTS, Some(TOKEN)).await.body == weights());
        let node = site.world.host(host).node();
        node.update(|it| it.set_outage_pulls(OutagePulls::All))
            .await;
    }
    site.wait_for_note("closed").await;
    site.state.lock().unwrap().is_down = true;
    for host in 0..2 {
        assert_eq!(site.get(host, WEIGHTS, None).await.status, 503);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_closes_the_model_on_all_hosts() {
    closes_the_model("Bearer bad", 401).await;
    closes_the_model(STRANGER, 404).await;
}

async fn closes_the_model(token: &str, status: u16) {
    let site = Site::start().await;
    site.get(0, WEIGHTS, None).await;
    site.wait_for_note("branch main").await;
    site.state.lock().unwrap().is_gated = true;
    assert_eq!(site.get(0, WEIGHTS, Some(token)).await.status, status);
    site.wait_for_note("closed").await;
    site.state.lock().unwrap().is_down = true;
    for host in 0..2 {
        assert_eq!(site.get(host, WEIGHTS, None).await.status, 503);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn xet_is_offered_only_above_50_gb() {
    let site = Site::start().await;
    let head =
        |name: &str| collect(site.request(Method::HEAD, 0, &format!("/o/r/resolve/main/{name}")));
    assert!(
        !head("50000000000")
            .await
            .unwrap()
            .headers
            .contains_key("x-xet-hash")
    );
    let huge = head("50000000001").await.unwrap();
    assert_eq!(huge.status, 200);
    assert_eq!(huge.headers["x-xet-hash"], "x");
    assert_eq!(huge.headers["link"], "</hf/token>; rel=\"xet-auth\"");
    assert!(
        huge.headers["x-hf-warning"]
            .to_str()
            .unwrap()
            .contains("--hub-cache")
    );
    let metrics = site.world.host(0).node().metrics().render();
    assert!(metrics.contains("bypasses_total{reason=\"xet\"} 1\n"));
    let relayed = head("50000000001?unknown=1").await.unwrap();
    assert_eq!(relayed.headers["x-xet-hash"], "x");
}
