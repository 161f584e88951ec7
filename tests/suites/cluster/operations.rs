//! Operations, through each of their fronts.

use std::pin::pin;
use std::time::Duration;

use dfnode_node::control::{Client, SOCKET_NAME};
use dfnode_node::ops::{OpErrorKind, Operation, Principal, Right};
use dfnode_node::{Node, StartOptions};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::fixture::{Cluster, ME};

#[derive(Serialize, Deserialize)]
struct Double(u32);

impl Operation for Double {
    const NAME: &'static str = "double";
    const RIGHT: Right = Right::Manage;
    type Reply = u32;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_programs_operation_is_carried_and_guarded() {
    let cluster = Cluster::start_with(1, |_, config| config.control = true).await;
    let (node, socket) = (cluster.node(0), cluster.config(0).data.join(SOCKET_NAME));
    let mut client = Client::connect(&socket).await.unwrap();
    let unknown = client.call(&Double(2)).await.unwrap().unwrap_err();
    assert_eq!(unknown.kind, OpErrorKind::TooOld);
    node.offer(|_, Double(number)| async move { Ok(2 * number) });
    assert_eq!(client.call(&Double(2)).await.unwrap(), Ok(4));
    assert_eq!(node.call(Principal::Program, Double(3)).await, Ok(6));
    for who in [
        Principal::User(ME),
        Principal::Viewer,
        Principal::Peer(node.peer()),
    ] {
        let refused = node.call(who, Double(3)).await.unwrap_err();
        assert_eq!(refused.kind, OpErrorKind::Forbidden);
        assert_eq!(
            refused.message,
            "only root and the user that the node runs as may do this"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_early_call_waits_for_the_programs_operations() {
    let cluster = Cluster::start_with(0, |_, _| {}).await;
    let mut config = cluster.config(0);
    config.control = true;
    let socket = config.data.join(SOCKET_NAME);
    let mut options = StartOptions::new(config.source.routes().unwrap());
    options.answers_later = true;
    let node = Node::start_with(config, options).await.unwrap();
    let mut call = pin!(async {
        let mut client = Client::connect(&socket).await.unwrap();
        client.call(&Double(2)).await.unwrap()
    });
    let early = timeout(Duration::from_millis(200), call.as_mut()).await;
    assert!(early.is_err(), "{early:?}");
    let handle = node.handle();
    handle.offer(|_, Double(number)| async move { Ok(2 * number) });
    handle.hooks().start_answering();
    assert_eq!(call.await, Ok(4));
}
