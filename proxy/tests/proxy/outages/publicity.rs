//! Which answers make a part of an image public, and which withdraw that.

use dfnode_content::registry::publicity::NotedPart;
use dfnode_content::upstream::Client;
use dfnode_proxy::Config;
use reqwest::{Method, StatusCode};

use super::{ALICE, ANONYMOUS, Image, ask, noted, parts, with_tokens};
use crate::registry::{Kind, ToNodes, digest_of};
use crate::world::{World, eventually};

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
    let (world, data) = (World::start(1).await, tempfile::tempdir().unwrap());
    let (host, config) = (world.host(0), Config::new(data.path().to_owned()).client());
    let client = Client::new(config, host.node().clone(), None, Box::new(|_| {})).unwrap();
    // No check can know the last query.
    for (seed, query, is_private, is_served) in [
        (627, "", false, true),
        (628, "", true, false),
        (640, "ns=docker.io", false, true),
        (641, "ns=docker.io", true, false),
        (642, "ns=other.test", true, false),
    ] {
        let registry = world
            .registry(Kind {
                is_plain: true,
                ..Kind::default()
            })
            .await;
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

        let mut notes = host.node().own_notes().into_iter();
        let mut note = notes.find(|it| it.text.contains(&digest)).unwrap();
        note.text = note.text.replace(r#","is_checked":true"#, "");
        let (topic, name) = (
            registry.url("/").parse().unwrap(),
            format!("blob   {query} {digest}"),
        );
        host.node().write_notes(&topic, vec![(name, note)]).await;
        registry.configure(|kind| {
            (kind.hides_blobs, kind.reader) = (is_private, ALICE.map(str::to_owned));
        });
        assert!(unchecked().await.is_some());
        for part in NotedPart::of_older_pulls(host.node()).await {
            part.check(&client).await.unwrap();
        }
        assert!(NotedPart::of_older_pulls(host.node()).await.is_empty());

        registry.configure(|kind| kind.fails = Some(StatusCode::BAD_GATEWAY));
        assert_eq!(
            ask(host, Method::GET, url, None).await.is_ok(),
            is_served,
            "{seed}"
        );
    }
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
