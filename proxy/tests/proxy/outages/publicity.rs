//! Which answers make a part of an image public, and which withdraw that.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use dfnode_content::registry::public_check::NotedPart;
use dfnode_content::upstream::Client;
use dfnode_node::notes::Reach;
use dfnode_proxy::Config;
use reqwest::{Method, StatusCode};
use tokio::time::Instant;

use super::{ALICE, ANONYMOUS, Image, ask, noted, parts, with_tokens};
use crate::registry::{Kind, Registry, ToNodes, digest_of};
use crate::world::{Host, World, eventually};

async fn plain_registry(world: &World) -> Registry {
    let kind = Kind {
        is_plain: true,
        ..Kind::default()
    };
    world.registry(kind).await
}

/// Rewrites a note as release 0.5.0 would have written it just now, in a pull of `image`.
async fn make_guess(host: &Host, registry: &Registry, name: String, image: &str) {
    let topic: reqwest::Url = registry.url("/").parse().unwrap();
    let names = [name.clone()];
    let own = async || {
        let mut found = host.node().find_notes(&topic, &names, Reach::Here).await;
        found.pop()?.own
    };
    eventually("the part is noted", async || own().await.is_some()).await;
    let mut note = own().await.unwrap();
    note.text = note.text.replace(r#","is_checked":true"#, "");
    (note.label, note.age) = (format!("{}/{image}", topic.authority()), Duration::ZERO);
    host.node().write_notes(&topic, vec![(name, note)]).await;
}

async fn check_guesses(host: &Host) {
    let data = tempfile::tempdir().unwrap();
    let config = Config::new(data.path().to_owned()).client();
    let client = Client::new(config, host.node().clone(), None, Box::new(|_| {})).unwrap();
    for part in NotedPart::of_older_pulls(host.node()).await {
        part.check(&client).await.unwrap();
    }
    assert!(NotedPart::of_older_pulls(host.node()).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_manifest_opens_no_layer() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), with_tokens(&world).await);
    let open = Image::push(&registry, "app", 629);
    let open_digest = open.pull_and_note(host, &registry, ANONYMOUS).await;
    registry.configure(|kind| kind.hides_blobs = true);
    let image = Image::push(&registry, "app", 625);
    let tag = registry.url(&image.manifest_path("latest"));
    let manifest = ask(host, Method::GET, tag, ALICE).await.unwrap();
    noted(host, &digest_of(&manifest.body)).await;
    image.pull_and_note(host, &registry, ALICE).await;
    registry.configure(|kind| kind.fails = Some(StatusCode::BAD_GATEWAY));
    let got = ask(host, Method::GET, registry.url(&image.layer_path()), None).await;
    assert_eq!(got.err(), Some(StatusCode::BAD_GATEWAY));
    open.pull(host, &registry, &open_digest, None)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_layers_that_an_older_release_noted_are_checked() {
    let world = World::start(1).await;
    let host = world.host(0);
    // No check can know the last query.
    for (seed, query, is_private, is_served) in [
        (627, "", false, true),
        (628, "", true, false),
        (640, "ns=docker.io", false, true),
        (641, "ns=docker.io", true, false),
        (642, "ns=other.test", true, false),
    ] {
        let registry = plain_registry(&world).await;
        let image = Image::push(&registry, "app", seed);
        let url = format!("{}?{query}", registry.url(&image.layer_path()));
        let (digest, url) = (
            digest_of(&image.layer),
            url.trim_end_matches('?').to_owned(),
        );
        ask(host, Method::GET, url.clone(), ALICE).await.unwrap();
        noted(host, &digest).await;
        let unchecked = async || {
            NotedPart::unchecked(host.node(), &[url.parse().unwrap()])
                .await
                .pop()
        };
        assert!(unchecked().await.is_none());

        make_guess(host, &registry, format!("blob   {query} {digest}"), "app").await;
        registry.configure(|kind| {
            (kind.hides_blobs, kind.reader) = (is_private, ALICE.map(str::to_owned));
        });
        assert!(unchecked().await.is_some());
        check_guesses(host).await;

        registry.configure(|kind| kind.fails = Some(StatusCode::BAD_GATEWAY));
        assert_eq!(
            ask(host, Method::GET, url, None).await.is_ok(),
            is_served,
            "{seed}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_manifest_withdraws_its_tag() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), plain_registry(&world).await);
    let image = Image::push(&registry, "app", 643);
    let digest = image.pull_and_note(host, &registry, None).await;
    make_guess(host, &registry, format!("manifest    {digest}"), "app").await;
    registry.configure(|kind| (kind.closed, kind.reader) = ("app", ALICE.map(str::to_owned)));
    check_guesses(host).await;
    registry.configure(|kind| kind.fails = Some(StatusCode::BAD_GATEWAY));
    let tag = registry.url(&image.manifest_path("latest"));
    let got = ask(host, Method::GET, tag, None).await;
    assert_eq!(got.err(), Some(StatusCode::BAD_GATEWAY));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_layer_outlasts_one_repositorys_refusal() {
    for (seed, closed) in [(644, "app"), (645, "base")] {
        let world = World::start(1).await;
        let (host, registry) = (world.host(0), plain_registry(&world).await);
        let [app, base] = ["app", "base"].map(|it| Image::push(&registry, it, seed));
        let other = Image::push(&registry, "app", 646);
        for image in [&other, &base] {
            let digest = image.pull_and_note(host, &registry, None).await;
            let name = format!("manifest    {digest}");
            make_guess(host, &registry, name, image.repository).await;
        }
        let name = format!("blob    {}", digest_of(&app.layer));
        make_guess(host, &registry, name, "app").await;
        registry.configure(|kind| (kind.closed, kind.reader) = (closed, ALICE.map(str::to_owned)));
        check_guesses(host).await;
        registry.configure(|kind| kind.fails = Some(StatusCode::BAD_GATEWAY));
        let open = if closed == "app" { base } else { app };
        let got = ask(host, Method::GET, registry.url(&open.layer_path()), None).await;
        assert!(got.is_ok_and(|it| it.body == open.layer), "{closed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_hosts_check_serves_the_others() {
    let world = World::start(2).await;
    let (hosts, registry) = (
        [0, 1].map(|it| world.host(it)),
        plain_registry(&world).await,
    );
    let image = Image::push(&registry, "app", 647);
    for host in hosts {
        image.pull_and_note(host, &registry, None).await;
    }
    for host in hosts {
        let name = format!("blob    {}", digest_of(&image.layer));
        make_guess(host, &registry, name, "app").await;
    }
    let mut requests = Vec::new();
    for host in hosts {
        let before = registry.counts().requests.load(SeqCst);
        check_guesses(host).await;
        requests.push(registry.counts().requests.load(SeqCst) - before);
        noted(host, &digest_of(&image.layer)).await;
    }
    assert_eq!(requests, [1, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_pull_reopens_a_repository() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), with_tokens(&world).await);
    let image = Image::push(&registry, "app", 648);
    let digest = image.pull_and_note(host, &registry, ANONYMOUS).await;
    let pull = async |login| image.pull(host, &registry, "latest", login).await.is_ok();
    let close = async || {
        registry.configure(|kind| kind.closed = "app");
        assert!(!pull(ANONYMOUS).await);
        eventually("the manifest is withdrawn", async || {
            parts(host).await.iter().all(|part| part.digest != digest)
        })
        .await;
    };
    close().await;
    registry.configure(|kind| kind.closed = "");
    eventually("the image is served again", async || {
        // Only a token without an authorization brings a new answer for the layer.
        let token = format!("Bearer {:?}", Instant::now());
        let pulled = image.pull(host, &registry, "latest", Some(&token)).await;
        assert_eq!(pulled.as_ref(), Ok(&digest));
        registry.configure(|kind| kind.fails = Some(StatusCode::BAD_GATEWAY));
        let is_served = pull(None).await;
        registry.configure(|kind| kind.fails = None);
        is_served
    })
    .await;

    close().await;
    registry.configure(|kind| kind.fails = Some(StatusCode::BAD_GATEWAY));
    let got = ask(host, Method::GET, registry.url(&image.layer_path()), None).await;
    assert_eq!(got.err(), Some(StatusCode::BAD_GATEWAY));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_servers_denial_counts() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), with_tokens(&world).await);
    let image = Image::push(&registry, "app", 630);
    let digest = image.pull_and_note(host, &registry, ANONYMOUS).await;
    registry.configure(|kind| (kind.closed, kind.refuses_tokens) = ("app", true));
    eventually("the manifest is withdrawn", async || {
        image
            .pull(host, &registry, "latest", None)
            .await
            .unwrap_err();
        parts(host).await.iter().all(|part| part.digest != digest)
    })
    .await;
    registry.configure(|kind| kind.fails = Some(StatusCode::BAD_GATEWAY));
    let got = ask(host, Method::GET, registry.url(&image.layer_path()), None).await;
    assert_eq!(got.err(), Some(StatusCode::BAD_GATEWAY));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denial_counts_although_nothing_confirms_it() {
    deny_without_confirming(ToNodes::Failing).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denial_waits_for_no_silent_registry() {
    deny_without_confirming(ToNodes::Silent).await;
}

async fn deny_without_confirming(to_nodes: ToNodes) {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), world.registry(Kind::default()).await);
    let image = Image::push(&registry, "app", 626);
    image.pull_and_note(host, &registry, None).await;
    registry.configure(|kind| {
        (kind.closed, kind.reader) = ("app", ALICE.map(str::to_owned));
        kind.to_nodes = to_nodes;
    });
    let resolve = || {
        ask(
            host,
            Method::HEAD,
            registry.url(&image.manifest_path("latest")),
            None,
        )
    };
    assert_eq!(resolve().await.err(), Some(StatusCode::UNAUTHORIZED));
    registry.configure(|kind| kind.fails = Some(StatusCode::BAD_GATEWAY));
    eventually("the tag is withdrawn", async || resolve().await.is_err()).await;
}
