//! Reads with a credential that is no header of the caller.

use super::*;

const SENT: &str = "authorization: Basic bWU6cGE6c3M=";

fn signed(url: Url, extent: Extent) -> ReadRequest {
    let auth = Auth::Basic {
        user: "me".to_owned(),
        password: "pa:ss".to_owned(),
    };
    ReadRequest::new(request(url, extent), Some(auth))
}

fn were_signed(server: &Server) -> Vec<bool> {
    let requests = server.asked();
    requests.iter().map(|head| head.contains(SENT)).collect()
}

#[tokio::test]
async fn a_signed_response_is_never_public() {
    let server = Server::start(|head| good(head, b"content", "\"1\"")).await;
    assert!(probe(server.url("/f")).await.head().public);
    let request = signed(server.url("/f"), Extent::Probe);
    assert!(!collect(source().fetch(request.clone())).await.head().public);
    assert_eq!(source().fetch_sample(&request, 1..3).await.unwrap(), "on");
    assert_eq!(were_signed(&server), [false, true, true]);
}

#[tokio::test]
async fn signing_ends_where_redirects_leave_the_origin() {
    let store = Server::start(|head| good(head, b"content", "\"9e107d9d372bb6826bd8\"")).await;
    let elsewhere = format!("Location: {}", store.url("/object"));
    let portal = Server::start(move |head| {
        let is_first = head.starts_with("get /first");
        status(
            302,
            &[if is_first {
                "Location: /second"
            } else {
                &elsewhere
            }],
        )
    })
    .await;
    let (source, url) = (source(), portal.url("/first"));
    let first = collect(source.fetch(signed(url.clone(), Extent::Probe))).await;
    // This read starts at the remembered target.
    let meta = Meta::of(first.head(), [0; 32]).unwrap();
    let again = collect(source.fetch(signed(url, Extent::Blocks { meta, run: 0..1 }))).await;
    assert_eq!(again.bytes, b"content");
    assert_eq!(were_signed(&portal), [true, true]);
    assert_eq!(were_signed(&store), [false, false]);
}
