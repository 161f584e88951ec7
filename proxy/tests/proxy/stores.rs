//! S3 clients, with a store whose signatures cover the headers that they name.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use dfnode_node::ops::Principal;
use dfnode_proxy::{ShowUsage, Tools};
use hyper::{Request, Response};
use reqwest::RequestBuilder;
use serde_json::json;
use tempfile::NamedTempFile;

use crate::registry::content;
use crate::scripted::{Scripted, Stalls, file, header, reply};
use crate::world::{Got, World, collect, eventually};

const MIB: usize = 1024 * 1024;
const LENGTH: usize = 12 * MIB;

#[derive(Clone, Copy, PartialEq, Eq)]
enum NodeKey {
    None,
    Works,
    IsRefused,
    Stalls,
}

struct Site {
    world: World,
    store: Scripted,
    object: Arc<Mutex<Bytes>>,
    _key: NamedTempFile,
}

fn signature<'a>(key: &str, values: impl Iterator<Item = &'a str>) -> String {
    blake3::hash(
        values
            .fold(key.to_owned(), |all, value| all + value)
            .as_bytes(),
    )
    .to_string()
}

fn etag_of(object: &Bytes) -> String {
    format!("\"{:.32}\"", blake3::hash(object).to_hex())
}

/// Like MinIO of early 2024, it checks `If-None-Match` after the signature, but before the key's rights.
fn respond(request: &Request<Bytes>, object: &Bytes, node_key: NodeKey) -> Response<Bytes> {
    let field = |name| {
        let mut fields = header(request, "authorization").split([' ', ',']);
        fields.find_map(|it| it.strip_prefix(name)).unwrap_or("")
    };
    let (key, etag) = (field("Credential="), etag_of(object));
    let is_node = key.starts_with("node/");
    let signed = field("SignedHeaders=").split(';');
    let expected = signature(key, signed.map(|name| header(request, name)));
    if !is_node && field("Signature=") != expected {
        return reply(403, &[], "SignatureDoesNotMatch");
    }
    if header(request, "if-none-match") == etag {
        return reply(304, &[("etag", &etag)], "");
    }
    if key == "no-right" || is_node && node_key == NodeKey::IsRefused {
        return reply(403, &[], "AccessDenied");
    }
    if !["", &etag].contains(&header(request, "if-match")) {
        return reply(412, &[], "");
    }
    let mut response = file(request, object, &etag);
    let mine = "yes".parse().unwrap();
    response.headers_mut().insert("x-amz-meta-mine", mine);
    if is_node && node_key == NodeKey::Stalls {
        response.extensions_mut().insert(Stalls);
    }
    response
}

impl Site {
    async fn start(node_key: NodeKey) -> Self {
        let object = Arc::new(Mutex::new(content(1, LENGTH)));
        let served = Arc::clone(&object);
        let script = move |it: &_| respond(it, &served.lock().unwrap().clone(), node_key);
        let (world, store) = (World::start(2).await, Scripted::start(script).await);
        let mut tools = Tools::default();
        tools.stores = vec![store.url.parse().unwrap()];
        world.set_tools(&tools);
        let secret = NamedTempFile::new().unwrap();
        std::fs::write(&secret, "AWS_ACCESS_KEY_ID=node\nAWS_SECRET_ACCESS_KEY=s\n").unwrap();
        let key = json!({"url": "s3://bucket", "users": [], "endpoint": store.url, "credentials": secret.path()});
        for host in (0..2).filter(|_| node_key != NodeKey::None) {
            let keys = serde_json::from_value(json!({"k": key})).unwrap();
            let node = world.host(host).node();
            node.update(|settings| settings.set_source_keys(keys)).await;
        }
        Self {
            world,
            store,
            object,
            _key: secret,
        }
    }

    /// A GET that signs all of `headers`.
    fn request(&self, host: usize, key: &str, headers: &[(&str, &str)]) -> RequestBuilder {
        let url = format!("{}/bucket/a%20key?x-id=GetObject", self.store.url);
        let names: Vec<_> = headers.iter().map(|(name, _)| *name).collect();
        let (names, values) = (names.join(";"), headers.iter().map(|(_, value)| *value));
        let signature = signature(key, values);
        let login = format!("AWS4 Credential={key}, SignedHeaders={names}, Signature={signature}");
        let request = self.world.host(host).client().get(url);
        let add =
            |request: RequestBuilder, (name, value): &(&str, &str)| request.header(*name, *value);
        headers
            .iter()
            .fold(request, add)
            .header("authorization", login)
    }

    async fn get(&self, host: usize, key: &str, headers: &[(&str, &str)]) -> Got {
        collect(self.request(host, key, headers)).await.unwrap()
    }

    /// Reads the MiB with this number, and checks it.
    async fn read_part(&self, host: usize, number: usize) {
        let (first, end) = (number * MIB, (number + 1) * MIB);
        let range = format!("bytes={first}-{}", end - 1);
        let got = self.get(host, "owner", &[("range", &range)]).await;
        assert_eq!(got.status, 206);
        assert_eq!(got.headers["x-amz-meta-mine"], "yes");
        assert!(got.body == self.object().slice(first..end));
    }

    fn object(&self) -> Bytes {
        self.object.lock().unwrap().clone()
    }

    /// The bytes that the store has sent, or begun to send, to this key.
    fn sent_to(&self, key: &str) -> usize {
        self.responses_to(key).into_iter().sum()
    }

    /// The length of each response to this key, in order.
    fn responses_to(&self, key: &str) -> Vec<usize> {
        let seen = self.store.seen().into_iter();
        let word = format!("Credential={key}");
        let own = seen.filter(|it| header(&it.request, "authorization").contains(&word));
        own.map(|it| it.bytes).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn signed_ranges_cost_one_cut_response_per_host() {
    let site = Site::start(NodeKey::Works).await;
    for host in 0..2 {
        futures::future::join_all((0..12).map(|number| site.read_part(host, number))).await;
    }
    assert_eq!(site.sent_to("owner"), 2 * MIB);
    // The first read starts at the beginning, and is cut if a client of a later range has come first.
    let reads = site.responses_to("node");
    let rest: usize = reads[1..].iter().sum();
    assert!(
        rest < LENGTH + MIB && reads[0] + rest >= LENGTH,
        "{reads:?}"
    );
    let node = site.world.host(1).node();
    let usage = node.call(Principal::Program, ShowUsage::default()).await;
    let usage = usage.unwrap();
    assert_eq!((usage.shared, usage.from_source), (LENGTH as u64, 0));
    assert!(usage.from_peers > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_304_gives_nothing_without_a_right() {
    let site = Site::start(NodeKey::Works).await;
    site.read_part(0, 0).await;
    let (etag, range) = (etag_of(&site.object()), ("range", "bytes=0-999999"));
    for headers in [&[range][..], &[range, ("if-none-match", &etag)], &[]] {
        for _ in 0..2 {
            let got = site.get(0, "no-right", headers).await;
            assert!(!got.status.is_success() && got.body.len() < 100);
        }
    }
    // The owner's grant does not serve a wrong signature under the owner's name.
    let forged = "AWS4 Credential=owner, SignedHeaders=range, Signature=0";
    let mut request = site.request(0, "owner", &[range]).build().unwrap();
    let headers = request.headers_mut();
    headers.insert("authorization", forged.parse().unwrap());
    let refused = site.world.host(0).client().execute(request).await;
    assert_eq!(refused.unwrap().status(), 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clients_conditions_get_the_stores_answer() {
    let site = Site::start(NodeKey::Works).await;
    site.read_part(0, 0).await;
    let (etag, range) = (etag_of(&site.object()), ("range", "bytes=0-999999"));
    for (headers, status, length) in [
        (&[range, ("if-none-match", &etag)][..], 304, 0),
        (&[("if-none-match", &etag)], 304, 0),
        (&[range, ("if-none-match", "\"old\"")], 206, 1_000_000),
        (&[range, ("if-match", "\"old\"")], 412, 0),
        (&[("if-match", "\"old\"")], 412, 0),
        (&[range, ("if-match", &etag)], 206, 1_000_000),
        (&[("range", "bytes=99999999-")], 416, 0),
        (&[("range", "bytes=-300000")], 206, 300_000),
    ] {
        let got = site.get(0, "owner", headers).await;
        assert_eq!((got.status.as_u16(), got.body.len()), (status, length));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_object_is_seen_at_once() {
    let site = Site::start(NodeKey::Works).await;
    for seed in 2..5 {
        site.read_part(0, 1).await;
        site.read_part(1, 1).await;
        *site.object.lock().unwrap() = content(seed, LENGTH);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_key_only_whole_gets_are_shared() {
    let site = Site::start(NodeKey::None).await;
    for (host, date) in [(0, "1"), (1, "2")] {
        let signed = [("accept-encoding", "gzip"), ("x-amz-date", date)];
        assert!(site.get(host, "owner", &signed).await.body == site.object());
    }
    assert!(site.store.bytes() < LENGTH + MIB);
    site.read_part(1, 3).await;
    assert_eq!(site.world.host(1).unshared().await, [("no-key".into(), 1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_node_key_costs_only_the_sharing() {
    let site = Site::start(NodeKey::IsRefused).await;
    site.read_part(0, 2).await;
    site.read_part(0, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_head_precedes_a_stalled_nodes_bytes() {
    let site = Site::start(NodeKey::Stalls).await;
    let range = [("range", "bytes=1048576-")];
    let answer = site.request(0, "owner", &range).send().await.unwrap();
    // Only the authorization was sent so far. Failover then repeats the signed request.
    assert_eq!(site.sent_to("owner"), LENGTH - MIB);
    assert!(answer.bytes().await.unwrap() == site.object().slice(MIB..));
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_in_order_are_fetched_ahead() {
    let site = Site::start(NodeKey::Works).await;
    for number in 0..6 {
        site.read_part(0, number).await;
    }
    let tasks = async || site.world.host(0).node().tasks().await;
    eventually("later ranges are cached", async || {
        tasks()
            .await
            .iter()
            .any(|task| task.done >= 11 * MIB as u64)
    })
    .await;
}
