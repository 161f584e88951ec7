//! Authorization of requests.

use super::*;

/// Sends a request as `caller` and returns the response.
async fn ask_as(caller: Caller, request: Request) -> (Reply, FakeNode) {
    let (node, _downloads) = node();
    let (ours, theirs) = UnixStream::pair().unwrap();
    let connection = Server::of(OWNER).admit_as(caller, theirs).unwrap();
    let served = node.clone();
    tokio::spawn(async move { connection.serve(&served).await });
    let mut channel = Channel::new(ours);
    channel
        .write(&encode(&request, MAX_REQUEST_BYTES).unwrap(), None)
        .await
        .unwrap();
    let body = channel.read(MAX_REPLY_BYTES).await.unwrap().unwrap();
    (decode(&body).unwrap(), node)
}

#[tokio::test]
async fn shutdown_requires_root_or_the_owner() {
    let (reply, node) = ask_as(STRANGER, Request::Shutdown).await;
    assert!(matches!(reply, Reply::Refused(_)));
    assert!(!node.stopped.is_cancelled());
    for caller in [OWNER, Caller { uid: 0 }] {
        let (reply, node) = ask_as(caller, Request::Shutdown).await;
        assert_eq!(reply, Reply::Stopping);
        node.stopped.cancelled().await;
    }
}

#[tokio::test]
async fn cluster_removal_requires_root_or_the_owner() {
    let remove = |cluster| {
        let what = TaskName::Id(TaskId::from_bytes([1; 32]));
        Request::Remove(RemoveRequest { what, cluster })
    };
    assert_eq!(
        ask_as(STRANGER, remove(true)).await.0,
        Reply::Removed(Err(RemoveError::Forbidden))
    );
    assert!(matches!(
        ask_as(STRANGER, remove(false)).await.0,
        Reply::Removed(Ok(_))
    ));
    assert!(matches!(
        ask_as(OWNER, remove(true)).await.0,
        Reply::Removed(Ok(_))
    ));
}

#[tokio::test]
async fn private_tasks_are_hidden_from_other_users() {
    let seen = async |caller| {
        let (Reply::Tasks(tasks), _) = ask_as(caller, Request::Tasks).await else {
            panic!("tasks")
        };
        let owners = tasks.iter().map(|task| task.owners.clone());
        owners.collect::<Vec<_>>()
    };
    assert_eq!(seen(STRANGER).await, [None, Some(vec![STRANGER.uid])]);
    assert_eq!(seen(OWNER).await, [None, Some(vec![OWNER.uid])]);
    assert_eq!(seen(Caller { uid: 0 }).await.len(), 3);
}

#[tokio::test]
async fn downloads_beyond_the_user_limit_wait() {
    let (node, mut asked) = node();
    let server = Server::of(OWNER);
    let frame = encode(
        &Request::Get {
            request: Box::new(request("file")),
            wants_wait_reason: false,
            wants_source_wait: false,
        },
        MAX_REQUEST_BYTES,
    )
    .unwrap();
    let (mut callers, mut downloads) = (Vec::new(), Vec::new());
    for number in 0..=MAX_DOWNLOADS_PER_USER {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let connection = server.admit_as(STRANGER, theirs).unwrap();
        let node = node.clone();
        tokio::spawn(async move { connection.serve(&node).await });
        let mut caller = Channel::new(ours);
        caller.write(&frame, None).await.unwrap();
        callers.push(caller);
        if number < MAX_DOWNLOADS_PER_USER {
            downloads.push(asked.recv().await.unwrap());
        }
    }
    let waits = tokio::time::timeout(Duration::from_millis(50), asked.recv());
    assert!(waits.await.is_err());
    let (_, _, first) = downloads.swap_remove(0);
    first.fail(GetError::NotFound);
    assert!(asked.recv().await.is_some());
}
