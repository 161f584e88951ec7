//! The frames that carry any operation.

use serde::{Deserialize, Serialize};

use super::*;
use crate::ops::{OpErrorKind, Operation, Right};

#[derive(Serialize, Deserialize)]
struct Sleep(u64);

impl Operation for Sleep {
    const NAME: &'static str = "sleep";
    const RIGHT: Right = Right::Use;
    type Reply = String;
}

const CALL: &str = r#"{"call":{"name":"sleep","request":4}}"#;

fn frame(body: &str) -> Vec<u8> {
    let length = u32::try_from(body.len()).unwrap().to_le_bytes();
    [&[VERSION], &length[..], body.as_bytes()].concat()
}

/// Calls a node that sends `replies`.
async fn call_node_that_says(replies: &[&str]) -> Result<String, OpError> {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join(SOCKET_NAME);
    let listener = ControlListener::bind(&path, Guests::Everybody).unwrap();
    let mut client = Client::connect(&path).await.unwrap();
    let mut node = Channel::new(listener.inner.accept().await.unwrap().0);
    for reply in replies {
        node.write(&frame(reply), None).await.unwrap();
    }
    let outcome = client.call(&Sleep(4)).await.unwrap();
    let sent = node.read(MAX_REQUEST_BYTES).await.unwrap().unwrap();
    assert_eq!(sent, CALL.as_bytes());
    outcome
}

#[tokio::test(start_paused = true)]
async fn a_slow_call_gets_keepalives_and_its_principal() {
    for (caller, reply) in [
        (OWNER, r#"{"called":{"Ok":"Owner(Caller { uid: 4000 })"}}"#),
        (
            STRANGER,
            r#"{"called":{"Ok":"User(Caller { uid: 4001 })"}}"#,
        ),
    ] {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let connection = Server::of(OWNER).admit_as(caller, theirs).unwrap();
        let mut channel = Channel::new(ours);
        channel.write(&frame(CALL), None).await.unwrap();
        tokio::spawn(async move { connection.serve(&node().0).await });
        for expected in [r#""working""#, reply] {
            let body = channel.read(MAX_REPLY_BYTES).await.unwrap().unwrap();
            assert_eq!(String::from_utf8(body).unwrap(), expected);
        }
    }
}

#[tokio::test]
async fn the_client_waits_through_keepalives() {
    let replies = [
        r#""working""#,
        r#""working""#,
        r#"{"called":{"Ok":"done"}}"#,
    ];
    assert_eq!(call_node_that_says(&replies).await.unwrap(), "done");
}

#[tokio::test]
async fn a_released_node_is_named_too_old() {
    let refusal = r#"{"refused":"no such request: unknown variant `call`, expected one of `get`"}"#;
    let error = call_node_that_says(&[refusal]).await.unwrap_err();
    assert_eq!(error.kind, OpErrorKind::TooOld);
    assert_eq!(
        error.to_string(),
        "the node is too old for `sleep`; upgrade and restart it"
    );
}

#[tokio::test]
async fn a_later_kind_of_error_keeps_its_message() {
    let reply = r#"{"called":{"Err":{"kind":"new","message":"why"}}}"#;
    assert_eq!(
        call_node_that_says(&[reply]).await,
        Err(OpError::failed("why"))
    );
}
