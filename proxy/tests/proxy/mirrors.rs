//! The proxy as a mirror.

use std::sync::atomic::Ordering::SeqCst;

use dfnode_node::ops::Principal;
use dfnode_node::outbound::trusting;
use dfnode_proxy::ShowPulls;
use reqwest::{Client, StatusCode};

use crate::outages::{Image, noted};
use crate::registry::{Kind, PublicCa, Registry, content, digest_of};
use crate::world::{Got, Host, World, collect, eventually};

pub(crate) fn client() -> Client {
    Client::builder()
        .tls_backend_preconfigured(trusting([]).unwrap())
        .no_proxy()
        .build()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn docker_finds_the_configured_registry_behind_the_mirror() {
    let public_ca = PublicCa::new();
    let hub = Registry::start(
        &public_ca,
        Kind {
            is_plain: true,
            ..Kind::default()
        },
    )
    .await;
    let upstream = hub.url("").parse().unwrap();
    let world =
        World::start_with(2, |config| config.mirror_upstream = Clone::clone(&upstream)).await;
    let bytes = content(50, 2_000_000);
    let digest = hub.put("library/a", &bytes);
    hub.put_manifest("library/a", &[&digest]);
    for host in 0..2 {
        let base = format!("http://{}", world.host(host).addr());
        let get = |path: String| collect(client().get(format!("{base}{path}")));
        assert_eq!(get("/v2/".to_owned()).await.unwrap().status, StatusCode::OK);
        let manifest = get("/v2/library/a/manifests/latest".to_owned()).await;
        assert_eq!(manifest.unwrap().status, StatusCode::OK);
        let blob = get(format!("/v2/library/a/blobs/{digest}")).await.unwrap();
        assert!(blob.body == bytes);
    }
    assert!(hub.counts().blob_bytes.load(SeqCst) < 2_100_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_and_proxy_clients_share_blobs() {
    let world = World::start(1).await;
    let registry = world
        .registry(Kind {
            is_plain: true,
            reader: Some("Bearer alice".to_owned()),
            ..Kind::default()
        })
        .await;
    let bytes = content(51, 1_000_000);
    let digest = registry.put("private/a", &bytes);
    let base = format!("http://{}", world.host(0).addr());
    let url = format!("{base}/v2/private/a/blobs/{digest}?ns={}", registry.addr());
    let refused = collect(client().get(&url)).await.unwrap();
    assert_eq!(refused.status, StatusCode::UNAUTHORIZED);
    assert!(refused.headers.contains_key("www-authenticate"));
    let allowed = client().get(&url).header("authorization", "Bearer alice");
    assert!(collect(allowed).await.unwrap().body == bytes);
    let sent = registry.counts().blob_bytes.load(SeqCst);
    let other = registry.blob_url("private/a", &digest);
    assert!(world.host(0).get_as(&other, "Bearer alice").await.body == bytes);
    assert_eq!(registry.counts().blob_bytes.load(SeqCst), sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mirror_returns_503_for_unreachable_registries() {
    let world = World::start(1).await;
    let base = format!("http://{}", world.host(0).addr());
    let gone = client().get(format!("{base}/v2/a/manifests/latest?ns=127.0.0.1:1"));
    assert_eq!(
        collect(gone).await.unwrap().status,
        StatusCode::SERVICE_UNAVAILABLE
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_web_page_cannot_use_the_mirror() {
    let world = World::start(1).await;
    let registry = world
        .registry(Kind {
            is_plain: true,
            ..Kind::default()
        })
        .await;
    let digest = registry.put("a", &content(54, 1000));
    let url = format!(
        "http://{}/v2/a/blobs/{digest}?ns={}",
        world.host(0).addr(),
        registry.addr()
    );
    let ask = |name: &'static str, value: &'static str| {
        collect(client().get(url.clone()).header(name, value))
    };
    for (name, value) in [
        ("origin", "https://page.example"),
        ("origin", "null"),
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-site", "same-site"),
    ] {
        let got = ask(name, value).await.unwrap();
        assert_eq!(got.status, StatusCode::FORBIDDEN, "{name}: {value}");
    }
    assert_eq!(registry.counts().requests.load(SeqCst), 0);
    let typed = ask("sec-fetch-site", "none").await.unwrap();
    assert_eq!(typed.status, StatusCode::OK);
}

/// Asks a host's mirror as containerd does, for a registry behind these mirrors.
async fn through(host: &Host, path: &str, registry: &str, mirrors: &[String]) -> Got {
    let url = format!("http://{}{path}?ns={registry}", host.addr());
    let mut request = client().get(url).header("authorization", "Bearer alice");
    for mirror in mirrors {
        request = request.header("x-dfnode-mirror", mirror);
    }
    collect(request).await.unwrap()
}

fn plain() -> Kind {
    Kind {
        is_plain: true,
        ..Kind::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engines_mirrors_are_read_in_order() {
    let world = World::start(2).await;
    let (empty, full) = (world.registry(plain()).await, world.registry(plain()).await);
    let registry = world.registry(plain()).await;
    let realm = Some(full.url("/token"));
    full.configure(|kind| (kind.realm, kind.wants_token) = (realm, true));
    let mirrored = Image::push(&full, "hub/app", 660);
    let unmirrored = Image::push(&registry, "other", 661);
    let mirrors = [
        "http://127.0.0.1:1/v2".to_owned(),
        empty.url("/v2"),
        full.url("/v2/hub"),
    ];
    let (path, name) = (
        mirrored.layer_path().replace("hub/", ""),
        registry.addr().to_string(),
    );
    for host in [0, 1].map(|number| world.host(number)) {
        assert!(through(host, &path, &name, &mirrors).await.body == mirrored.layer);
    }
    assert_eq!(registry.counts().requests.load(SeqCst), 0);
    assert!(full.counts().blob_bytes.load(SeqCst) < 310_000);
    assert_eq!(
        full.counts().queries.lock().unwrap().first(),
        Some(&format!("ns={name}"))
    );
    let got = through(world.host(0), &unmirrored.layer_path(), &name, &mirrors).await;
    assert!(got.body == unmirrored.layer);
}

#[tokio::test(flavor = "multi_thread")]
async fn tags_come_from_whoever_may_and_can_answer() {
    let world = World::start(1).await;
    let (mirror, registry) = (world.registry(plain()).await, world.registry(plain()).await);
    let (old, new) = (
        Image::push(&mirror, "app", 662),
        Image::push(&registry, "app", 663),
    );
    let (host, path, name) = (
        world.host(0),
        old.manifest_path("latest"),
        registry.addr().to_string(),
    );
    let names = |got: &Got, image: &Image| {
        String::from_utf8_lossy(&got.body).contains(&digest_of(&image.layer))
    };
    assert!(names(
        &through(host, &path, &name, &[mirror.url("/v2;digests")]).await,
        &new
    ));
    let mirrors = [mirror.url("/v2")];
    let got = through(host, &path, &name, &mirrors).await;
    assert!(names(&got, &old));
    noted(host, &digest_of(&got.body)).await;
    mirror.stop();
    let got = through(host, &path, &name, &mirrors).await;
    assert!(names(&got, &new), "{got:?}");
    registry.stop();
    eventually("the mirror's notes stand in", async || {
        names(&through(host, &path, &name, &mirrors).await, &old)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_mirror_is_no_failed_pull() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), world.registry(plain()).await);
    let image = Image::push(&registry, "app", 665);
    let (path, name) = (image.layer_path(), registry.addr().to_string());
    let mirrors = ["http://127.0.0.1:1/v2".to_owned()];
    assert!(through(host, &path, &name, &mirrors).await.body == image.layer);
    noted(host, &digest_of(&image.layer)).await;
    registry.stop();
    assert!(through(host, &path, &name, &mirrors).await.body == image.layer);
    let asked = host.node().call(Principal::Program, ShowPulls::default());
    let pulls = asked.await.unwrap().pulls;
    let counts: Vec<_> = pulls.iter().map(|one| (one.shared, one.unshared)).collect();
    assert_eq!(counts, [(2, 0)], "{pulls:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_never_gets_the_registrys_login() {
    let world = World::start(1).await;
    let reader = Some("Bearer alice".to_owned());
    let mirror = world.registry(Kind { reader, ..plain() }).await;
    let path = Image::push(&mirror, "private/a", 664).layer_path();
    let got = through(world.host(0), &path, "127.0.0.1:1", &[mirror.url("/v2")]).await;
    assert_eq!(got.status, StatusCode::NOT_FOUND);
    assert_eq!(
        world.host(0).unshared().await,
        [("mirror-login".to_owned(), 1)]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_on_loopback_may_need_tls() {
    let world = World::start(1).await;
    let registry = world.registry(Kind::default()).await;
    let image = Image::push(&registry, "app", 665);
    let name = format!("localhost:{}", registry.addr().port());
    for _ in 0..2 {
        assert!(
            through(world.host(0), &image.layer_path(), &name, &[])
                .await
                .body
                == image.layer
        );
    }
    assert!(registry.counts().blob_bytes.load(SeqCst) < 310_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_untrusted_registry_is_counted_and_left() {
    let world = World::start(1).await;
    let registry = Registry::start(&PublicCa::new(), Kind::default()).await;
    let url = format!(
        "http://{}/v2/typo/manifests/latest?ns=r.example",
        world.host(0).addr()
    );
    let request = client()
        .head(url)
        .header("x-dragonfly-registry", registry.url(""));
    // containerd passes over a 404, and reports what the registry itself says.
    assert_eq!(
        collect(request).await.unwrap().status,
        StatusCode::NOT_FOUND
    );
    assert_eq!(
        world.host(0).unshared().await,
        [("untrusted-host".to_owned(), 1)]
    );
}
