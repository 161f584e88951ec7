//! The status page.

use std::net::SocketAddr;

use dfnode_node::get::GetRequest;
use dfnode_tests::servers::counting::{Origin, Resource, noise};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::fixture::{Cluster, eventually, get};

async fn ask(addr: SocketAddr, path: &str, host: &str) -> String {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_page_accepts_any_host_header() {
    let cluster = Cluster::start_with(1, |_, config| {
        config.status = Some("0.0.0.0:0".parse().unwrap());
    })
    .await;
    let addr = cluster.node(0).status().await.status.unwrap();
    let addr = SocketAddr::from(([127, 0, 0, 1], addr.port()));
    assert!(
        ask(addr, "/metrics", "10.0.0.5")
            .await
            .starts_with("HTTP/1.1 200")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loopback_page_checks_host_and_hides_queries() {
    let origin = Origin::start(&[("/file", Resource::file(&noise(10_000, 60)))]).await;
    let cluster = Cluster::start_with(1, |_, config| {
        config.status = Some("127.0.0.1:0".parse().unwrap());
    })
    .await;
    let addr = cluster.node(0).status().await.status.unwrap();
    cluster
        .get(0, origin.url("/file?token=secret"))
        .await
        .unwrap();
    assert!(
        ask(addr, "/healthz", "localhost")
            .await
            .starts_with("HTTP/1.1 200")
    );
    assert!(
        ask(addr, "/readyz", "127.0.0.1")
            .await
            .starts_with("HTTP/1.1 200")
    );
    let metrics = ask(addr, "/metrics", "localhost").await;
    assert!(
        metrics.contains("dfnode_received_source_bytes_total 10000"),
        "{metrics}"
    );
    let tasks = ask(addr, "/api/v1/tasks", "localhost").await;
    assert!(
        tasks.contains("/file") && !tasks.contains("secret"),
        "{tasks}"
    );
    assert!(
        ask(addr, "/api/v1/status", "localhost")
            .await
            .contains("\"ready\":true")
    );
    assert!(
        ask(addr, "/", "localhost")
            .await
            .contains("<title>dfnode</title>")
    );
    let script = ask(addr, "/console/main.js", "localhost").await;
    assert!(script.contains("content-type: text/javascript"), "{script}");
    assert!(
        ask(addr, "/metrics", "evil.example")
            .await
            .starts_with("HTTP/1.1 403")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_hides_what_was_read_with_credentials() {
    let file = noise(10_000, 61);
    let secret = Resource::file(&file).only_for("Bearer right");
    let origin = Origin::start(&[("/public", Resource::file(&file)), ("/secret", secret)]).await;
    let cluster = Cluster::start_with(1, |_, config| {
        config.status = Some("127.0.0.1:0".parse().unwrap());
    })
    .await;
    cluster.get(0, origin.url("/public")).await.unwrap();
    let mut request = GetRequest::new(origin.url("/secret"));
    let header = ("Authorization".to_owned(), "Bearer right".to_owned());
    request.headers.push(header);
    get(&cluster.node(0), request).await.unwrap();
    let status = cluster.node(0).status().await;
    assert_eq!(status.tasks, 2);
    let addr = status.status.unwrap();
    let tasks = ask(addr, "/api/v1/tasks", "localhost").await;
    assert!(tasks.contains("/public"), "{tasks}");
    let newest = ask(addr, "/api/v1/tasks?newest=1", "localhost").await;
    assert!(newest.contains("/public"), "{newest}");
    for task in cluster.node(0).tasks().await {
        let pieces = ask(
            addr,
            &format!("/api/v1/pieces?task={}", task.task),
            "localhost",
        )
        .await;
        let status = if task.url.ends_with("/public") {
            200
        } else {
            404
        };
        assert!(
            pieces.starts_with(&format!("HTTP/1.1 {status}")),
            "{pieces}"
        );
    }
    let refused = ask(addr, "/api/v1/tasks?newest=all", "localhost").await;
    assert!(refused.starts_with("HTTP/1.1 400"), "{refused}");
    for path in [
        "/api/v1/tasks",
        "/api/v1/tasks?newest=9",
        "/api/v1/status",
        "/metrics",
        "/",
    ] {
        let answer = ask(addr, path, "localhost").await;
        assert!(!answer.contains("/secret"), "{path}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_api_says_where_each_piece_came_from() {
    const PIECE: usize = 4 << 20;
    let file = noise(PIECE + 1000, 63);
    let origin = Origin::start(&[("/file", Resource::file(&file))]).await;
    let cluster = Cluster::start_with(2, |_, config| {
        config.status = Some("127.0.0.1:0".parse().unwrap());
    })
    .await;
    let reader = cluster.node(0).status().await.peer;
    for node in 0..2 {
        let request = GetRequest::new(origin.url("/file"));
        get(&cluster.node(node), request).await.unwrap();
        let addr = cluster.node(node).status().await.status.unwrap();
        let task = cluster.node(node).tasks().await[0].task;
        let ask = async |query: &str| {
            let path = format!("/api/v1/pieces?task={task}{query}");
            ask(addr, &path, "localhost").await
        };
        let piece = |number: usize, length: usize| {
            let (from_source, from_peers) = match node {
                0 => (length, serde_json::json!({})),
                _ => (0, serde_json::json!({&reader: length})),
            };
            serde_json::json!({"piece": number, "length": length, "done": length, "from_source": from_source, "from_peers": from_peers})
        };
        let all = [piece(0, PIECE), piece(1, 1000)];
        for (query, pieces) in [("", &all[..]), ("&first=1", &all[1..]), ("&first=9", &[])] {
            let response = ask(query).await;
            let shown: serde_json::Value =
                serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
            let expected = serde_json::json!({"count": 2, "pieces": pieces, "next": null});
            assert_eq!(shown, expected);
        }
        assert!(ask("&first=x").await.starts_with("HTTP/1.1 400"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_api_names_the_next_block_and_its_peer() {
    let origin = Origin::start(&[("/file", Resource::file(&noise(20 << 20, 64)))]).await;
    let cluster = Cluster::start_with(2, |_, config| {
        config.status = Some("127.0.0.1:0".parse().unwrap());
    })
    .await;
    cluster.get(0, origin.url("/file")).await.unwrap();
    let holder = cluster.node(0).status().await.peer;
    let task = cluster.node(0).tasks().await[0].task;
    let (node, mut slow) = (cluster.node(1), GetRequest::new(origin.url("/file")));
    slow.local_limit = Some(20_000);
    let addr = node.status().await.status.unwrap();
    let named = eventually("the next block is the holder's", async || {
        let response = ask(addr, &format!("/api/v1/pieces?task={task}"), "localhost").await;
        let body = response.split_once("\r\n\r\n").unwrap().1;
        let shown: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
        shown["next"]["peer"] == holder && shown["next"]["block"].is_u64()
    });
    tokio::select! {
        () = named => {}
        _ = get(&node, slow) => panic!("the download has ended"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_api_has_the_schema_and_aliases() {
    let origin = Origin::start(&[("/file", Resource::file(&noise(10_000, 62)))]).await;
    let cluster = Cluster::start_with(2, |_, config| {
        config.status = Some("127.0.0.1:0".parse().unwrap());
    })
    .await;
    cluster.get(0, origin.url("/file")).await.unwrap();
    let addr = cluster.node(0).status().await.status.unwrap();
    let api = async |route: &str| -> serde_json::Value {
        let response = ask(addr, &format!("/api/v1/{route}"), "localhost").await;
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    };
    let (shown, tasks) = (api("tasks").await, cluster.node(0).tasks().await);
    assert_eq!(shown[0]["task"], tasks[0].task.to_string());
    assert_eq!(shown[0]["version"], tasks[0].version.unwrap().to_string());
    let status = api("status").await;
    assert_eq!(status["members"], 2);
    assert_eq!(status["from_source"], 10_000);
    assert_eq!(status["bytes"]["from_source"], 10_000);
    assert!(status["uptime"]["secs"].is_u64() && status.get("idle").is_some());
    let peers = api("peers").await;
    assert!(peers[0].get("rtt_ms").is_some() && peers[0].get("rtt").is_some());
}
