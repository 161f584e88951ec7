//! The socket's file.

use tokio::time::timeout;

use super::*;

#[tokio::test]
async fn the_socket_is_public_and_removed_on_shutdown() {
    let fixture = Fixture::new();
    let mode = std::fs::metadata(fixture.socket())
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o666);
    fixture.stop.cancel();
    while fixture.socket().exists() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(std::fs::read_dir(fixture.folder.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn an_owner_only_socket_has_mode_600() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join(SOCKET_NAME);
    let _listener = ControlListener::bind(&path, Guests::Owner).unwrap();
    let mode = std::fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[tokio::test]
async fn stale_sockets_are_replaced_at_long_paths() {
    let folder = TempDir::new().unwrap();
    let deep = folder.path().join("d".repeat(120));
    std::fs::create_dir(&deep).unwrap();
    let path = deep.join(SOCKET_NAME);
    let mut stale = std::fs::File::create(&path).unwrap();
    stale.write_all(b"stale").unwrap();
    stale.rewind().unwrap();
    let listener = ControlListener::bind(&path, Guests::Everybody).unwrap();
    assert_eq!(listener.path(), path);
    let (node, _downloads) = node();
    tokio::spawn(serve(listener, OWNER, node, CancellationToken::new()));
    assert_eq!(
        Client::connect(&path)
            .await
            .unwrap()
            .status()
            .await
            .unwrap()
            .peers,
        2
    );
}

#[tokio::test]
async fn dropping_a_listener_keeps_its_successors_socket() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join(SOCKET_NAME);
    let before = ControlListener::bind(&path, Guests::Everybody).unwrap();
    let after = ControlListener::bind(&path, Guests::Everybody).unwrap();
    drop(before);
    assert!(path.exists());
    drop(after);
    assert!(!path.exists());
}

#[tokio::test]
async fn unread_frames_mark_the_reader_as_behind() {
    let (one, other) = UnixStream::pair().unwrap();
    let (mut one, mut other) = (Channel::new(one), Channel::new(other));
    let frame = encode(&Request::Status, MAX_REQUEST_BYTES).unwrap();
    let mut sent = 0;
    while !one.is_behind() {
        let written = timeout(Duration::from_secs(10), one.write(&frame, None));
        written.await.expect("behind before it is full").unwrap();
        sent += 1;
    }
    assert!(sent > 1, "a frame on its way is nothing");
    for _ in 0..sent {
        other.read(MAX_REQUEST_BYTES).await.unwrap();
    }
    assert!(!one.is_behind());
}

#[tokio::test]
async fn an_older_nodes_refusal_advises_an_upgrade() {
    let folder = TempDir::new().unwrap();
    let socket = folder.path().join(SOCKET_NAME);
    let listener = tokio::net::UnixListener::bind(&socket).unwrap();
    let client = Client::connect(&socket).await.unwrap();
    let mut download = client.fetch(request("file").into()).await.unwrap();
    // Both releases answer like this.
    let refusal = Reply::Refused("no such request: unknown variant `fetch`".to_owned());
    let (mut older, _) = listener.accept().await.unwrap();
    older
        .write_all(&encode(&refusal, MAX_REPLY_BYTES).unwrap())
        .await
        .unwrap();
    let error = download.next().await.unwrap().unwrap_err();
    assert!(error.to_string().contains("upgrade"), "{error}");
}
