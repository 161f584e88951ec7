//! A draining proxy serves on until it is idle.

use std::pin::pin;
use std::time::Duration;

use futures::poll;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::mirrors;
use crate::registry::{Kind, content};
use crate::world::{Host, TIMEOUT, World, collect};

/// Longer than any pause that a drain takes for the end of a client's work.
const LONG_PAUSE: Duration = Duration::from_secs(3);

/// A registry that sends the first megabyte of a blob, and the rest when it is resumed.
fn stalling(is_plain: bool) -> Kind {
    Kind {
        is_plain,
        stalls: Some(1 << 20),
        ..Kind::default()
    }
}

/// Opens a tunnel through the proxy, and returns its client's end and its server's end.
async fn tunnel(host: &Host) -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = listener.local_addr().unwrap();
    let mut client = TcpStream::connect(host.addr()).await.unwrap();
    let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(client.read_u8().await.unwrap());
    }
    assert!(head.starts_with(b"HTTP/1.1 200"));
    (client, listener.accept().await.unwrap().0)
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_do_not_delay_a_drain() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), world.registry(Kind::default()).await);
    let mut silent = TcpStream::connect(host.addr()).await.unwrap();
    let kept_alive = host.client();
    collect(kept_alive.get(registry.url("/v2/"))).await.unwrap();
    let (mut tunnelled, _server) = tunnel(host).await;
    timeout(TIMEOUT, host.proxy().drain()).await.unwrap();
    for client in [&mut silent, &mut tunnelled] {
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxied_pull_gets_its_remaining_layers() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), world.registry(stalling(false)).await);
    let layers = [content(90, 3_000_000), content(91, 1000)];
    let [first, second] = layers
        .each_ref()
        .map(|layer| registry.blob_url("a", &registry.put("a", layer)));
    let under_way = host.client().get(first).send().await.unwrap();
    let mut drain = pin!(host.proxy().drain());
    assert!(timeout(LONG_PAUSE, &mut drain).await.is_err());

    assert!(host.get(&registry.url("/v2/")).await.status.is_success());
    assert!(host.get(&second).await.body == layers[1]);
    registry.resume();
    assert!(under_way.bytes().await.unwrap() == layers[0]);
    timeout(TIMEOUT, drain).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_listens_until_it_is_idle() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), world.registry(stalling(true)).await);
    let layer = content(92, 3_000_000);
    let (mirror, digest) = (host.addr(), registry.put("a", &layer));
    let url = format!("http://{mirror}/v2/a/blobs/{digest}?ns={}", registry.addr());
    let under_way = mirrors::client().get(url).send().await.unwrap();
    let mut drain = pin!(host.proxy().drain());
    assert!(poll!(&mut drain).is_pending());
    let digest = registry.put("a", &content(93, 1000));
    let url = format!("http://{mirror}/v2/a/blobs/{digest}?ns={}", registry.addr());
    let new_pull = collect(mirrors::client().get(url)).await.unwrap();
    assert!(new_pull.body == content(93, 1000));
    registry.resume();
    assert!(under_way.bytes().await.unwrap() == layer);
    timeout(TIMEOUT, drain).await.unwrap();
    assert!(TcpStream::connect(mirror).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tunnel_waits_for_its_slow_client() {
    let world = World::start(1).await;
    let (mut client, mut server) = tunnel(world.host(0)).await;
    // The server sends without end, so the proxy always has bytes for the client.
    tokio::spawn(async move { tokio::io::copy(&mut tokio::io::repeat(7), &mut server).await });
    client.read_u8().await.unwrap();
    let mut drain = pin!(world.host(0).proxy().drain());
    assert!(timeout(LONG_PAUSE, &mut drain).await.is_err());
    drop(client);
    timeout(TIMEOUT, drain).await.unwrap();
}
