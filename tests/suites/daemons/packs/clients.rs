//! S3 clients of the proxy get the objects that `get` and jobs have brought, if they may.

use super::folder::{Folder, URL, name, url_of};
use crate::fixture::{Cluster, Node, STORE};

fn web_url(number: usize) -> String {
    format!("http://{STORE}/data/set/{}", name(number))
}

/// Reads an object with the signature of `user`, or without any.
fn read(node: &Node, user: Option<&str>, number: usize) -> Result<Vec<u8>, u16> {
    let signature = user.map(|user| {
        format!(
            "AWS4-HMAC-SHA256 Credential={user}/20270101/us-east-1/s3/aws4_request, SignedHeaders=host, Signature=00"
        )
    });
    let headers = signature.as_deref().map(|it| ("authorization", it));
    node.fetch(&web_url(number), headers.as_slice())
}

#[test]
fn a_public_pin_serves_clients_with_and_without_a_key() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    a.ok(&["pin", URL, "--hosts", a.name(), "--wait"]);
    folder.store.take_counts();
    let read_all = |first: usize| {
        let callers = [(a, None), (b, None), (a, Some("ann")), (b, Some("ann"))];
        for (number, (node, user)) in (first..).zip(callers) {
            let got = read(node, user, number);
            assert_eq!(got.as_deref(), Ok(folder.content(number)), "{number}");
        }
    };
    read_all(0);
    assert_eq!(folder.store.take_counts().files, 0);
    folder.store.fail_with(503);
    read_all(10);
    let head = a.ask_proxy("HEAD", &web_url(20), &[]);
    let length = folder.content(20).len().to_string();
    assert_eq!(head.status(), 200);
    assert_eq!(head.headers()["content-length"], length);
}

#[test]
fn a_private_pack_serves_only_its_readers_and_not_in_an_outage() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &["ann"]));
    folder.get(a, Some("ann"), "out");
    folder.store.take_counts();
    assert_eq!(read(a, Some("ann"), 1).as_deref(), Ok(folder.content(1)));
    assert_eq!(folder.store.take_counts().files, 0);
    for (user, number) in [(Some("bob"), 1), (None, 1), (Some("bob"), 2), (None, 2)] {
        assert_eq!(read(a, user, number), Err(403));
    }
    folder.store.fail_with(503);
    for (user, number) in [(Some("bob"), 1), (None, 1), (Some("bob"), 3), (None, 3)] {
        assert!(read(a, user, number).is_err(), "{user:?} {number}");
        assert_eq!(a.ask_proxy("HEAD", &web_url(number), &[]).status(), 503);
    }
}

#[test]
fn a_referer_opens_an_object_only_for_its_sender() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &["ann"]));
    folder.get(a, Some("ann"), "out");
    let got = a.fetch(&web_url(1), &[("referer", "ann")]);
    assert_eq!(got.as_deref(), Ok(folder.content(1)));
    for flags in [&[][..], &["--no-source"]] {
        let done = a.run(&[&["get", &url_of(1), "-o", "one"], flags].concat());
        assert_ne!(done.code, Some(0), "{flags:?}");
    }
    assert_eq!(read(a, None, 1), Err(403));
}

#[test]
fn in_an_outage_a_later_range_must_name_its_version() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    a.ok(&["pin", URL, "--hosts=1", "--wait"]);
    folder.store.fail_with(503);
    let head = a.ask_proxy("HEAD", &web_url(1), &[]);
    let etag = head.headers()["etag"].to_str().unwrap();
    for range in ["bytes=100-", "bytes=100-11999"].map(|it| ("range", it)) {
        assert_eq!(a.fetch(&web_url(1), &[range]), Err(503));
        let got = a.fetch(&web_url(1), &[range, ("if-match", etag)]).unwrap();
        assert_eq!(got[..11_900], folder.content(1)[100..12_000]);
    }
}
