//! Pulls while the registry is down.

mod publicity;

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use dfnode_node::OutagePulls;
use dfnode_node::ops::Principal;
use dfnode_proxy::{ImagePart, ListImageParts};
use reqwest::{Method, StatusCode};

use crate::registry::{Kind, Registry, content, digest_of};
use crate::world::{Got, Host, World, collect, eventually};

const ANONYMOUS: Option<&str> = Some("Bearer anonymous");
const ALICE: Option<&str> = Some("Bearer alice");

/// An image of one layer, tagged `latest`.
pub(crate) struct Image {
    pub(crate) repository: &'static str,
    pub(crate) layer: Bytes,
}

impl Image {
    pub(crate) fn push(registry: &Registry, repository: &'static str, seed: u64) -> Self {
        let layer = content(seed, 300_000);
        registry.put_manifest(repository, &[&registry.put(repository, &layer)]);
        Self { repository, layer }
    }

    pub(crate) fn layer_path(&self) -> String {
        format!("/v2/{}/blobs/{}", self.repository, digest_of(&self.layer))
    }

    pub(crate) fn manifest_path(&self, reference: &str) -> String {
        format!("/v2/{}/manifests/{reference}", self.repository)
    }

    /// Pulls as containerd does. Returns the manifest's digest, or the first status that is no success.
    async fn pull(
        &self,
        host: &Host,
        registry: &Registry,
        reference: &str,
        login: Option<&str>,
    ) -> Result<String, StatusCode> {
        let ask = |method, path: String| ask(host, method, registry.url(&path), login);
        let resolved = ask(Method::HEAD, self.manifest_path(reference)).await?;
        let digest = resolved.headers["docker-content-digest"].to_str().unwrap();
        let manifest = ask(Method::GET, self.manifest_path(digest)).await?;
        assert_eq!(digest_of(&manifest.body), digest);
        assert_eq!(manifest.headers["content-type"], "application/json");
        assert!(ask(Method::GET, self.layer_path()).await?.body == self.layer);
        Ok(digest.to_owned())
    }

    /// Pulls the tag, and waits until the host has noted the image.
    async fn pull_and_note(&self, host: &Host, registry: &Registry, login: Option<&str>) -> String {
        let digest = self.pull(host, registry, "latest", login).await.unwrap();
        noted(host, &digest).await;
        noted(host, &digest_of(&self.layer)).await;
        digest
    }
}

async fn ask(
    host: &Host,
    method: Method,
    url: String,
    login: Option<&str>,
) -> Result<Got, StatusCode> {
    let mut request = host.client().request(method, url);
    if let Some(login) = login {
        request = request.header("authorization", login);
    }
    let got = collect(request)
        .await
        .map_err(|_| StatusCode::BAD_GATEWAY)?;
    if got.status.is_success() {
        Ok(got)
    } else {
        Err(got.status)
    }
}

async fn parts(host: &Host) -> Vec<ImagePart> {
    let request = ListImageParts::default();
    host.node().call(Principal::Program, request).await.unwrap()
}

pub(crate) async fn noted(host: &Host, digest: &str) {
    eventually("the content is noted", async || {
        parts(host).await.iter().any(|part| part.digest == digest)
    })
    .await;
}

async fn set(host: &Host, mode: OutagePulls) {
    host.node()
        .update(|settings| settings.set_outage_pulls(mode))
        .await;
}

/// A registry that wants a token for everything, and alice's for private repositories.
async fn with_tokens(world: &World) -> Registry {
    let registry = world.registry(Kind::default()).await;
    let realm = Some(registry.url("/token"));
    registry.configure(|kind| {
        (kind.realm, kind.wants_token) = (realm, true);
        kind.reader = ALICE.map(str::to_owned);
    });
    registry
}

#[tokio::test(flavor = "multi_thread")]
async fn public_images_outlive_every_kind_of_outage() {
    let outages: [fn(&Registry); 4] = [
        Registry::stop,
        |registry| registry.configure(|kind| kind.fails = Some(StatusCode::SERVICE_UNAVAILABLE)),
        |registry| registry.configure(|kind| kind.busy = (u64::MAX, "3600")),
        |registry| registry.configure(|kind| kind.is_silent = true),
    ];
    let world = World::start(2).await;
    for (seed, outage) in (600..).zip(outages) {
        let registry = with_tokens(&world).await;
        let image = Image::push(&registry, "app", seed);
        let [first, second] = [0, 1].map(|number| world.host(number));
        let digest = image.pull_and_note(first, &registry, ANONYMOUS).await;
        outage(&registry);
        let by_digest = async {
            let ping = second.get(&registry.url("/v2/")).await;
            assert_eq!(ping.status, StatusCode::OK, "{seed}");
            image.pull(second, &registry, &digest, None).await
        };
        let pulled = tokio::join!(by_digest, image.pull(first, &registry, "latest", None));
        assert_eq!(pulled, (Ok(digest.clone()), Ok(digest)), "{seed}");
    }
    let page = world.host(1).node().metrics().render();
    let count = page
        .lines()
        .find_map(|line| line.strip_prefix("dfnode_proxy_outage_responses_total "));
    assert!(count.unwrap().parse::<u64>().unwrap() >= 16, "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_login_is_confirmed_during_an_outage() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), with_tokens(&world).await);
    let image = Image::push(&registry, "app", 604);
    image.pull_and_note(host, &registry, ANONYMOUS).await;
    registry.configure(|kind| kind.fails = Some(StatusCode::SERVICE_UNAVAILABLE));
    for login in [None, ALICE] {
        let answer = ask(host, Method::GET, registry.url("/v2/"), login).await;
        assert_eq!(answer.is_ok(), login.is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_registry_still_decides_a_tag() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), world.registry(Kind::default()).await);
    let image = Image::push(&registry, "app", 605);
    let old = image.pull_and_note(host, &registry, None).await;
    Image::push(&registry, "app", 606);
    // A registry that answered nothing at all would count as down by then.
    registry.configure(|kind| kind.delay = Duration::from_secs(30));
    let url = registry.url(&image.manifest_path("latest"));
    let got = ask(host, Method::HEAD, url, None).await.unwrap();
    assert_ne!(got.headers["docker-content-digest"], old);
    assert!(host.node().hooks().incidents().current().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_gets_this_hosts_last_digest() {
    let world = World::start(3).await;
    let registry = world.registry(Kind::default()).await;
    let old = Image::push(&registry, "app", 610);
    let old_digest = old.pull_and_note(world.host(0), &registry, None).await;
    let new = Image::push(&registry, "app", 611);
    let new_digest = new.pull_and_note(world.host(1), &registry, None).await;
    registry.stop();
    assert_eq!(
        old.pull(world.host(0), &registry, "latest", None).await,
        Ok(old_digest)
    );
    assert!(
        new.pull(world.host(2), &registry, "latest", None)
            .await
            .is_err()
    );
    let tag = world
        .host(0)
        .client()
        .head(registry.url(&old.manifest_path("latest")));
    let other_kind = collect(tag.header("accept", "application/x-other")).await;
    assert_eq!(other_kind.unwrap().status, StatusCode::BAD_GATEWAY);
    for host in [0, 2].map(|number| world.host(number)) {
        set(host, OutagePulls::All).await;
        assert_eq!(
            new.pull(host, &registry, "latest", None).await.as_ref(),
            Ok(&new_digest)
        );
    }
    set(world.host(1), OutagePulls::Off).await;
    assert!(
        new.pull(world.host(1), &registry, &new_digest, None)
            .await
            .is_err()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn private_images_need_the_setting() {
    let world = World::start(3).await;
    let registry = with_tokens(&world).await;
    let [first, second, third] = [0, 1, 2].map(|number| world.host(number));
    let private = Image::push(&registry, "private/a", 620);
    let digest = private.pull_and_note(first, &registry, ALICE).await;
    // Anybody can push a public manifest that names a foreign layer.
    registry.put_manifest("bait", &[&digest_of(&private.layer), "sha256:0"]);
    let bait = Image {
        repository: "bait",
        layer: private.layer.clone(),
    };
    assert_eq!(
        bait.pull(first, &registry, "latest", ANONYMOUS).await,
        Err(StatusCode::NOT_FOUND)
    );
    set(second, OutagePulls::All).await;
    let told = Image::push(&registry, "private/b", 621);
    let told_digest = told.pull_and_note(second, &registry, ALICE).await;
    registry.configure(|kind| kind.fails = Some(StatusCode::BAD_GATEWAY));
    for path in [
        private.manifest_path(&digest),
        private.layer_path(),
        bait.layer_path(),
        told.layer_path(),
    ] {
        let got = ask(first, Method::GET, registry.url(&path), None).await;
        assert_eq!(got.err(), Some(StatusCode::BAD_GATEWAY), "{path}");
    }
    set(third, OutagePulls::All).await;
    assert!(
        private.pull(third, &registry, &digest, None).await.is_err(),
        "its host told nobody"
    );
    assert_eq!(
        told.pull(third, &registry, "latest", None).await,
        Ok(told_digest)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_setting_exposes_no_earlier_pull() {
    use OutagePulls::{All, Off, Public};
    let world = World::start(2).await;
    let (registry, mut pulled) = (with_tokens(&world).await, Vec::new());
    let [first, second] = [0, 1].map(|number| world.host(number));
    set(second, All).await;
    let pulls = [
        ("private/a", Public),
        ("private/b", All),
        ("private/c", Public),
        ("private/d", Off),
    ];
    for (seed, (repository, mode)) in (660..).zip(pulls) {
        set(first, mode).await;
        let image = Image::push(&registry, repository, seed);
        let digest = image.pull_and_note(first, &registry, ALICE).await;
        pulled.push((image, digest, mode == All));
    }
    set(first, All).await;
    registry.configure(|kind| kind.fails = Some(StatusCode::BAD_GATEWAY));
    // The proxy retries each refused request for a while.
    let mut checks = Vec::new();
    for (image, digest, is_given) in pulled {
        for path in [
            image.manifest_path("latest"),
            image.manifest_path(&digest),
            image.layer_path(),
        ] {
            for host in [first, second] {
                let url = registry.url(&path);
                checks.push(async move {
                    let got = ask(host, Method::GET, url.clone(), None).await;
                    assert_eq!(got.is_ok(), is_given, "{url}");
                });
            }
        }
    }
    futures::future::join_all(checks).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_repository_needs_a_new_pull() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), with_tokens(&world).await);
    let image = Image::push(&registry, "closed", 670);
    let digest = image.pull_and_note(host, &registry, ANONYMOUS).await;
    registry.configure(|kind| kind.closed = "closed");
    assert!(
        image
            .pull(host, &registry, "latest", ANONYMOUS)
            .await
            .is_err()
    );
    eventually("the manifest is withdrawn", async || {
        parts(host).await.iter().all(|part| part.digest != digest)
    })
    .await;
    set(host, OutagePulls::All).await;
    let gets_layer = async || {
        registry.configure(|kind| kind.fails = Some(StatusCode::BAD_GATEWAY));
        ask(host, Method::GET, registry.url(&image.layer_path()), None)
            .await
            .is_ok()
    };
    assert!(!gets_layer().await);
    registry.configure(|kind| kind.fails = None);
    image.pull_and_note(host, &registry, ALICE).await;
    eventually("the layer is given", gets_layer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_withdraws_only_its_own_repository() {
    let world = World::start(2).await;
    let registry = with_tokens(&world).await;
    let [first, second] = [0, 1].map(|number| world.host(number));
    let kept = Image::push(&registry, "kept", 630);
    let kept_digest = kept.pull_and_note(first, &registry, ANONYMOUS).await;
    let built_on_it = Image {
        repository: "private/a",
        layer: kept.layer.clone(),
    };
    let refused = ask(
        second,
        Method::GET,
        registry.url(&built_on_it.layer_path()),
        ANONYMOUS,
    )
    .await;
    assert_eq!(refused.err(), Some(StatusCode::UNAUTHORIZED));
    let closed = Image::push(&registry, "closed", 631);
    let digest = closed.pull_and_note(first, &registry, ANONYMOUS).await;
    registry.configure(|kind| kind.closed = "closed");
    assert_eq!(
        closed.pull(first, &registry, "latest", ANONYMOUS).await,
        Err(StatusCode::UNAUTHORIZED)
    );
    eventually("the manifest is withdrawn", async || {
        parts(first).await.iter().all(|part| part.digest != digest)
    })
    .await;
    registry.stop();
    for host in [first, second] {
        eventually("the layer is withdrawn too", async || {
            let url = registry.url(&closed.layer_path());
            ask(host, Method::GET, url, None).await.is_err()
        })
        .await;
        assert!(closed.pull(host, &registry, &digest, None).await.is_err());
        assert!(kept.pull(host, &registry, &kept_digest, None).await.is_ok());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_outlives_the_token_server() {
    let world = World::start(2).await;
    let registry = with_tokens(&world).await;
    let image = Image::push(&registry, "app", 640);
    let digest = image
        .pull_and_note(world.host(0), &registry, ANONYMOUS)
        .await;
    let pull = || image.pull(world.host(1), &registry, &digest, None);
    for _ in 0..2 {
        assert_eq!(pull().await, Err(StatusCode::UNAUTHORIZED));
    }
    registry.configure(|kind| kind.has_no_tokens = true);
    eventually("the pull succeeds", async || {
        pull().await.as_ref() == Ok(&digest)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_in_any_header_is_private() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), world.registry(Kind::default()).await);
    for (seed, repository, needs_header) in [(645, "a", None), (646, "b", Some("x-key"))] {
        registry.configure(|kind| kind.needs_header = needs_header);
        let image = Image::push(&registry, repository, seed);
        let request = host.client().get(registry.url(&image.layer_path()));
        assert!(collect(request.header("x-key", "1")).await.unwrap().body == image.layer);
        noted(host, &digest_of(&image.layer)).await;
        let part = parts(host).await.pop().unwrap();
        assert_eq!(part.is_public, needs_header.is_none(), "{part:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_finds_no_layer_of_another_repository() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), world.registry(Kind::default()).await);
    let base = Image::push(&registry, "base", 647);
    base.pull_and_note(host, &registry, None).await;
    registry.configure(|kind| kind.fails = Some(StatusCode::SERVICE_UNAVAILABLE));
    let has = async |method, repository| {
        let url = registry.blob_url(repository, &digest_of(&base.layer));
        ask(host, method, url, None).await.is_ok()
    };
    assert!(has(Method::HEAD, "base").await && has(Method::GET, "app").await);
    assert!(!has(Method::HEAD, "app").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn layers_outlive_the_registrys_cdn() {
    let world = World::start(2).await;
    let [registry, cdn] = [
        world.registry(Kind::default()).await,
        world.registry(Kind::default()).await,
    ];
    cdn.configure(|kind| kind.is_cdn = true);
    registry.configure(|kind| kind.cdn = Some(cdn.url("")));
    let image = Image::push(&registry, "app", 648);
    cdn.put("app", &image.layer);
    let digest = image.pull_and_note(world.host(0), &registry, None).await;
    cdn.stop();
    let pulled = image.pull(world.host(1), &registry, "latest", None).await;
    assert_eq!(pulled, Ok(digest));
}

#[tokio::test(flavor = "multi_thread")]
async fn layers_keep_the_name_and_tag() {
    let world = World::start(2).await;
    let registry = with_tokens(&world).await;
    let image = Image::push(&registry, "team/app", 650);
    image
        .pull_and_note(world.host(0), &registry, ANONYMOUS)
        .await;
    let tokens = registry.counts().tokens.load(SeqCst);
    image.pull_and_note(world.host(1), &registry, ALICE).await;
    assert_eq!(
        registry.counts().tokens.load(SeqCst),
        tokens,
        "one host asks for all"
    );
    let (parts, name) = (
        parts(world.host(1)).await,
        format!("{}/team/app:latest", registry.addr()),
    );
    assert_eq!(parts.len(), 2);
    assert!(
        parts
            .iter()
            .all(|part| part.image == name && part.is_public),
        "{parts:?}"
    );
}
