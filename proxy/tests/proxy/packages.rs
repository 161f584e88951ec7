//! `--packages` shares packages, and no index.

use dfnode_proxy::Tools;

use crate::registry::content;
use crate::scripted::{Scripted, file};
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
