//! A hub's files by every route: behind a filter that replaces them, from mirrors, and from the endpoints of nodes.

use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use dfnode_node::get::{Auth, Caller, Fetch, GetError, GetEvent, SourcePolicy};
use dfnode_node::ops::{ListFolder, Principal};
use dfnode_proxy::{ShowTools, Tools};
use dfnode_tracker::{TaskId, VersionId};
use hyper::{Method, Request, Response};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use serde_json::json;
use tokio::time::Instant;

use crate::registry::content;
use crate::scripted::{Chunked, Scripted, file, header, reply};
use crate::world::{World, collect};

const LENGTH: usize = 300_000;
const CALLER: Caller = Caller { uid: 0 };

/// What a filter makes of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Filter {
    Page,
    PageWithTag,
    PageWithoutLength,
    SameLength,
    SameLengthWithoutTag,
}

const FILTERS: [Filter; 5] = [
    Filter::Page,
    Filter::PageWithTag,
    Filter::PageWithoutLength,
    Filter::SameLength,
    Filter::SameLengthWithoutTag,
];

/// Each repository has the one file `f`. The words in its name say how the hub behaves.
fn right(name: &str) -> Bytes {
    [name.as_bytes(), &content(1, LENGTH - name.len())]
        .concat()
        .into()
}

fn oid(name: &str) -> String {
    let algorithm = if name.contains("sha256") {
        &SHA256
    } else {
        &SHA1_FOR_LEGACY_USE_ONLY
    };
    hex::encode(digest(
        algorithm,
        &[format!("blob {LENGTH}\0").as_bytes(), &right(name)].concat(),
    ))
}

fn respond(request: &Request<Bytes>, filter: Option<Filter>) -> Response<Bytes> {
    let path = request.uri().path();
    let name = path.split('/').skip_while(|it| *it != "o").nth(1).unwrap();
    let (body, oid, is) = (right(name), oid(name), |word| name.contains(word));
    let (commit, sha256) = ("c".repeat(oid.len()), hex::encode(digest(&SHA256, &body)));
    if is("private") && header(request, "authorization") != "Bearer good" {
        return reply(401, &[], "");
    }
    let listing = if path.contains("/revision/") {
        json!({"sha": commit})
    } else if path.ends_with("/repo/files") {
        json!({"Data": {"Files": [{"Path": "f", "Type": "blob", "Size": LENGTH, "Sha256": sha256}]}})
    } else {
        let lfs = is("lfs").then(|| json!({"oid": sha256}));
        json!([{"type": "file", "path": "f", "size": LENGTH, "oid": oid, "lfs": lfs}])
    };
    if path.starts_with("/api/") && !path.ends_with("/repo") {
        return reply(
            if is("unlisted") { 404 } else { 200 },
            &[],
            &listing.to_string(),
        );
    }
    let digits = [7, 40, 64]
        .into_iter()
        .find(|it| name.contains(&format!("tag{it}")));
    let tag = format!("\"{}\"", digits.map_or(oid, |it| "e".repeat(it)));
    let mut page = reply(200, &[("content-type", "text/html")], "<html>");
    let mut answer = match filter.filter(|_| request.method() == Method::GET) {
        None if is("chunked") && request.method() == Method::GET => {
            Response::builder().extension(Chunked).body(body).unwrap()
        }
        None => file(request, &body, &tag),
        Some(Filter::Page) => page,
        Some(Filter::PageWithTag) => file(request, page.body(), &tag),
        Some(Filter::PageWithoutLength) => {
            page.extensions_mut().insert(Chunked);
            page
        }
        Some(Filter::SameLength) => file(request, &content(2, LENGTH), &tag),
        Some(Filter::SameLengthWithoutTag) => Response::new(content(2, LENGTH)),
    };
    let headers = answer.headers_mut();
    headers.insert("x-repo-commit", commit.parse().unwrap());
    if is("lfs") {
        headers.insert("x-linked-etag", sha256.parse().unwrap());
        headers.insert("x-linked-size", LENGTH.into());
    }
    answer
}

struct Site {
    world: World,
    hub: Scripted,
    filter: Arc<Mutex<Option<Filter>>>,
}

fn request_at(endpoint: &str, name: &str) -> Fetch {
    let scheme = if name.contains("modelscope") {
        "modelscope"
    } else {
        "hf"
    };
    let mut request = Fetch::new(
        format!("{scheme}://o/{name}/f?endpoint={endpoint}")
            .parse()
            .unwrap(),
    );
    request.timeout = Some(Duration::from_mins(1));
    request
}

impl Site {
    async fn start(hosts: usize) -> Self {
        let filter = Arc::<Mutex<Option<Filter>>>::default();
        let seen = Arc::clone(&filter);
        let hub = Scripted::start(move |request| respond(request, *seen.lock().unwrap())).await;
        let (world, mut tools) = (World::start(hosts).await, Tools::default());
        (tools.hub, tools.modelscope) = (hub.url.parse().ok(), hub.url.parse().ok());
        world.set_tools(&tools);
        Self { world, hub, filter }
    }

    fn set_filter(&self, filter: Option<Filter>) {
        *self.filter.lock().unwrap() = filter;
    }

    fn request(&self, name: &str) -> Fetch {
        request_at(&self.hub.url, name)
    }

    /// Downloads from the first byte on.
    async fn get(&self, host: usize, request: Fetch) -> Result<(TaskId, Vec<u8>), GetError> {
        let mut download = self.world.host(host).node().fetch(CALLER, request).await?;
        let mut last = None;
        loop {
            match download.next().await.unwrap()? {
                GetEvent::Started(started) => last = Some(started),
                GetEvent::Done(summary) => {
                    let (started, mut bytes) =
                        (last.unwrap(), vec![0; summary.bytes.try_into().unwrap()]);
                    started.file.0.read_exact_at(&mut bytes, 0).unwrap();
                    return Ok((started.task, bytes));
                }
                GetEvent::Progress(_) | GetEvent::Restarted => {}
            }
        }
    }

    /// The body that a client of the proxy takes for the file, if any.
    async fn by_proxy(&self, host: usize, name: &str) -> Option<Bytes> {
        let host = self.world.host(host);
        let url = if name.contains("modelscope") {
            format!(
                "http://{}/modelscope/models/o/{name}/resolve/master/f",
                host.addr()
            )
        } else {
            format!("http://{}/hf/o/{name}/resolve/main/f", host.addr())
        };
        let got = collect(host.client().get(url)).await.ok()?;
        got.status.is_success().then_some(got.body)
    }

    async fn expect_right(&self, host: usize, name: &str) {
        let got = self.get(host, self.request(name)).await;
        assert_eq!(got.map(|it| it.1 == right(name)), Ok(true), "{name}");
        assert!(
            self.by_proxy(host, name).await == Some(right(name)),
            "{name}"
        );
    }

    async fn expect_only_right(&self, kind: &str, filter: Filter) {
        let name = &format!("{kind}-{filter:?}");
        self.set_filter(Some(filter));
        let [whole, mut direct, mut range] = [(); 3].map(|()| self.request(name));
        (direct.source, range.range) = (SourcePolicy::Only, Some((0, Some(3))));
        for (route, request) in [whole, direct, range].into_iter().enumerate() {
            let error = self.get(0, request).await.err();
            // The cache takes content with a SHA-256 only from a response that names its length.
            let lacks_length = matches!(&error, Some(GetError::SourceFailed { what }) if what.contains("how long"));
            assert!(
                lacks_length || matches!(error, Some(GetError::DigestMismatch { .. })),
                "{name} {route}: {error:?}"
            );
        }
        assert!(self.by_proxy(0, name).await.is_none(), "{name}");
        self.set_filter(None);
        self.expect_right(1, name).await;
        self.expect_right(0, name).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_file_fails_and_does_not_stay() {
    let site = Site::start(2).await;
    for kind in ["sha1", "sha256", "tag40", "tag64", "tag7"] {
        for filter in FILTERS {
            site.expect_only_right(kind, filter).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_file_must_have_its_length() {
    let site = Site::start(2).await;
    for kind in ["lfs", "modelscope", "unlisted-tag40", "unlisted-tag7"] {
        for filter in &FILTERS[..3] {
            site.expect_only_right(kind, *filter).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_needs_no_listing_or_length() {
    let site = Site::start(1).await;
    for name in ["unlisted-tag64", "unlisted-sha256", "chunked"] {
        site.expect_right(0, name).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn right_files_cost_no_listing() {
    let site = Site::start(1).await;
    site.expect_right(0, "sha1").await;
    site.expect_right(0, "lfs").await;
    assert!(
        site.hub
            .seen()
            .iter()
            .all(|it| it.request.uri().path().contains("/resolve/"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_members_wrong_copy_reaches_no_caller() {
    let site = Site::start(3).await;
    for filter in FILTERS {
        let name = &format!("{filter:?}");
        // This is the request of a release that checks nothing.
        let (mut unchecked, oid) = (site.request(name), oid(name));
        unchecked
            .url
            .query_pairs_mut()
            .clear()
            .extend_pairs([("endpoint", &site.hub.url), ("digest", &oid)]);
        unchecked.url.set_fragment(Some(&"c".repeat(40)));
        let version = VersionId::derive("etag", format!("\"{oid}\"").as_bytes());
        unchecked.seen = Some((version, Instant::now()));
        site.set_filter(Some(filter));
        assert!(site.get(0, unchecked).await.unwrap().1 != right(name));
        site.set_filter(None);
        for host in [1, 2, 0] {
            site.expect_right(host, name).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_own_endpoint_names_the_hubs_tasks() {
    let site = Site::start(1).await;
    let own = site.world.host(0);
    let with_token = |request: Fetch| {
        request.with_auth(Auth::Bearer {
            token: "good".to_owned(),
        })
    };
    for (name, path) in [
        ("private", "hf"),
        ("private-lfs", "hf/"),
        ("private-modelscope", "modelscope"),
    ] {
        for host in ["127.0.0.1", "localhost", "[::1]", "0.0.0.0"] {
            let endpoint = format!("http://{host}:{}/{path}", own.addr().port());
            let mut request = with_token(request_at(&endpoint, name));
            let got = site.get(0, request.clone()).await.unwrap();
            assert!(
                got == site.get(0, with_token(site.request(name))).await.unwrap(),
                "{endpoint}"
            );

            request.url.set_path(&format!("/{name}/"));
            let listing = ListFolder {
                request,
                cursor: None,
            };
            let page = own
                .node()
                .call(Principal::User(CALLER), listing)
                .await
                .unwrap()
                .unwrap();
            let (_, listed) = page.entries[0].url.query_pairs().next().unwrap();
            assert_eq!(listed, endpoint.trim_end_matches('/'));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_members_endpoint_costs_one_copy() {
    let site = Site::start(2).await;
    for (name, path) in [
        ("sha256", "hf"),
        ("lfs", "hf"),
        ("modelscope", "modelscope"),
    ] {
        let (endpoint, before) = (
            format!("http://{}/{path}", site.world.host(1).addr()),
            site.hub.bytes(),
        );
        let (task, bytes) = site.get(0, request_at(&endpoint, name)).await.unwrap();
        assert!(bytes == right(name));
        // In one task, each node would wait for the other.
        assert_ne!(task, site.get(1, site.request(name)).await.unwrap().0);
        assert!(site.hub.bytes() - before < LENGTH + 5000, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_never_its_own_hub() {
    let (world, mut tools) = (World::start(2).await, Tools::default());
    let central = format!("http://localhost:{}/hf", world.host(0).addr().port());
    tools.hub = central.parse().ok();
    world.set_tools(&tools);
    for (host, hub) in [(0, "https://huggingface.co"), (1, &central)] {
        let view = world
            .host(host)
            .node()
            .call(Principal::User(CALLER), ShowTools::default());
        assert_eq!(view.await.unwrap().hub, hub);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_relayed_file_cannot_be_resumed() {
    let mut site = Site::start(1).await;
    site.world.kill_node(0).await;
    let host = site.world.host(0);
    let url = format!("http://{}/hf/o/sha1/resolve/main/f", host.addr());
    let resume = async || {
        collect(host.client().get(&url).header("range", "bytes=9-"))
            .await
            .unwrap()
            .status
    };
    assert_eq!(resume().await, 206);
    site.set_filter(Some(Filter::SameLength));
    assert!(site.by_proxy(0, "sha1").await.is_none());
    site.set_filter(None);
    assert_eq!(resume().await, 502);
    assert!(site.by_proxy(0, "sha1").await == Some(right("sha1")));
}
