//! `--packages` shares packages, and no index.

use dfnode_proxy::Tools;

use crate::registry::content;
use crate::scripted::{Scripted, file, header, reply};
use crate::world::{World, collect};

#[tokio::test(flavor = "multi_thread")]
async fn packages_are_shared_and_indexes_relayed() {
    let (world, bytes) = (World::start(2).await, content(1, 100_000));
    let payload = bytes.clone();
    let server = Scripted::start(move |request| file(request, &payload, "\"abc\"")).await;
    let copies = async |path: &str| {
        let before = server.bytes();
        for host in 0..2 {
            let request = world
                .host(host)
                .client()
                .get(format!("{}{path}", server.url));
            let request = request.header("pacote-integrity", "sha512-a");
            let request = request.header("anaconda-telemetry-install", "a");
            let request = request.header("anaconda-tos-accept", "CI=true");
            let got = collect(request.header("npm-command", "ci")).await;
            assert!(got.unwrap().body == bytes);
        }
        (server.bytes() - before) / bytes.len()
    };
    assert_eq!(copies("/a/-/a-1.tgz").await, 2);
    let mut tools = Tools::default();
    tools.packages = true;
    world.set_tools(&tools);
    assert_eq!(copies("/a/-/a-1.tgz").await, 1);
    assert_eq!(copies("/a").await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_package_is_shared_from_behind_a_redirect() {
    let (world, bytes) = (World::start(2).await, content(2, 100_000));
    let mut tools = Tools::default();
    tools.packages = true;
    world.set_tools(&tools);
    let payload = bytes.clone();
    let store = Scripted::start(move |request| match request.uri().path() {
        "/page" => reply(200, &[("content-type", "text/html")], "sign in"),
        "/refused" => reply(403, &[], ""),
        _ => file(request, &payload, "\"abc\""),
    });
    let store = store.await;
    let there = store.url.clone();
    let server = Scripted::start(move |request| {
        let name = request.uri().path().trim_end_matches(".conda");
        let location = match (name, header(request, "authorization")) {
            (_, "wrong") => return reply(401, &[], ""),
            ("/secret", _) => format!("{there}{name}"),
            (_, user) => format!("{there}{name}?X-Amz-Signature={user}"),
        };
        reply(302, &[("location", &location)], "")
    });
    let server = server.await;
    let get = async |host, name: &str, user: &str| {
        let url = format!("{}/{name}.conda", server.url);
        let request = world.host(host).client().get(url);
        collect(request.header("authorization", user))
            .await
            .unwrap()
    };
    assert!(get(0, "signed", "a").await.body == bytes);
    assert!(get(1, "signed", "b").await.body == bytes);
    assert_eq!(store.bytes() / bytes.len(), 1);
    assert_eq!(get(1, "signed", "wrong").await.status, 401);
    for name in ["page", "refused", "secret"] {
        assert_eq!(get(0, name, "a").await.status, 302, "{name}");
    }
    for seen in store.seen() {
        assert_eq!(header(&seen.request, "authorization"), "");
    }
}
