//! Requests between members.

use super::*;
use crate::connection::key_proof;
use crate::requests::{
    MAX_REPLY_BYTES, MAX_REQUEST_BYTES, MAX_WAITING, RequestError, ask, connect, serve,
};
use crate::streams::request_reply;

fn cluster_keys() -> ClusterKeys {
    ClusterKeys::new(Token::generate())
}

/// Starts a node that replies with the asker's id and two copies of the request.
async fn doubler(keys: &ClusterKeys) -> Node {
    let node = Node::start(keys).await;
    let double = |peer, text: String| async move { (peer, text.repeat(2)) };
    tokio::spawn(serve(node.transport.clone(), double));
    node
}

async fn asks(from: &Node, to: &Node, text: &str) -> Result<(PeerId, String), RequestError> {
    ask(&from.transport, to.me(), &[to.addr()], &text).await
}

/// Opens the connection for a request.
async fn admitted(from: &Node, to: &Node) -> key_proof::AdmittedConnection {
    let shared = &from.transport.0;
    let connection = connect(shared, to.me(), to.addr()).await.unwrap();
    key_proof::dial(shared.admission(), connection, to.me())
        .await
        .unwrap()
}

#[tokio::test]
async fn a_request_neither_needs_nor_disturbs_a_link() {
    let keys = cluster_keys();
    let (a, b) = (Node::start(&keys).await, doubler(&keys).await);
    assert_eq!(asks(&a, &b, "x").await, Ok((a.me(), "xx".to_owned())));
    assert!(a.transport.links().is_empty() && b.transport.links().is_empty());
    let link = a.connect(&b).await.unwrap();
    assert_eq!(asks(&a, &b, "y").await, Ok((a.me(), "yy".to_owned())));
    assert!(link.connection().close_reason().is_none());
}

#[tokio::test]
async fn requests_are_bare_json_under_their_protocol() {
    let keys = cluster_keys();
    let (a, b) = (Node::start(&keys).await, Node::start(&keys).await);
    tokio::spawn(serve(b.transport.clone(), |_, n: [u8; 1]| async move {
        [n[0] + 1]
    }));
    let mut admitted = admitted(&a, &b).await;
    assert!(request_reply::speaks(
        &admitted.connection,
        "dfnode-request/1"
    ));
    admitted.send.write_all(b"[1]").await.unwrap();
    admitted.send.finish().unwrap();
    assert_eq!(admitted.recv.read_to_end(100).await.unwrap(), b"[2]");
}

#[tokio::test]
async fn both_releases_are_named_too_old() {
    let keys = cluster_keys();
    let a = Node::start(&keys).await;
    for release in [&tls::RELEASED, &tls::SECOND_RELEASE] {
        let old = Node::speaking(release, &keys);
        assert_eq!(asks(&a, &old, "x").await, Err(RequestError::TooOld));
    }
}

#[tokio::test]
async fn strangers_and_isolated_members_are_refused() {
    let keys = cluster_keys();
    let (a, b) = (doubler(&keys).await, doubler(&keys).await);
    let stranger = Node::start(&cluster_keys()).await;
    assert_eq!(asks(&stranger, &b, "x").await, Err(RequestError::Refused));
    b.transport
        .refuse(a.me(), ambient::Clock::now() + Duration::from_mins(1));
    assert_eq!(asks(&a, &b, "x").await, Err(RequestError::Refused));
    assert_eq!(asks(&b, &a, "x").await, Err(RequestError::Refused));
}

#[tokio::test]
async fn only_the_named_peer_gets_the_request() {
    let keys = cluster_keys();
    let (a, other) = (Node::start(&keys).await, doubler(&keys).await);
    let b = Node::start(&keys).await;
    tokio::spawn(serve(b.transport.clone(), |peer, _: String| async move {
        (peer, "b")
    }));
    let addrs = [other.addr(), b.addr()];
    let reply = ask::<(PeerId, String)>(&a.transport, b.me(), &addrs[..1], &"x").await;
    assert_eq!(reply, Err(RequestError::Silent));
    let reply = ask(&a.transport, b.me(), &addrs, &"x").await;
    assert_eq!(reply, Ok((a.me(), "b".to_owned())));
}

#[tokio::test]
async fn requests_and_replies_are_bounded() {
    let keys = cluster_keys();
    let (a, b) = (Node::start(&keys).await, Node::start(&keys).await);
    tokio::spawn(serve(
        b.transport.clone(),
        |_, (length, _): (usize, String)| async move { "r".repeat(length) },
    ));
    for (request, reply, expected) in [
        (
            MAX_REQUEST_BYTES - 20,
            MAX_REPLY_BYTES - 2,
            Ok(MAX_REPLY_BYTES - 2),
        ),
        (MAX_REQUEST_BYTES, 1, Err(RequestError::Malformed)),
        (1, MAX_REPLY_BYTES, Err(RequestError::Malformed)),
    ] {
        let request = (reply, "q".repeat(request));
        let reply = ask::<String>(&a.transport, b.me(), &[b.addr()], &request).await;
        assert_eq!(reply.map(|text| text.len()), expected);
    }
}

#[tokio::test]
async fn a_full_queue_refuses_further_requests() {
    let keys = cluster_keys();
    let (a, unserved) = (Node::start(&keys).await, Node::start(&keys).await);
    for _ in 0..MAX_WAITING {
        admitted(&a, &unserved).await;
    }
    assert_eq!(asks(&a, &unserved, "x").await, Err(RequestError::Refused));
}
