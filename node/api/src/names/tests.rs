use dfnode_store::About;
use dfnode_tracker::{Digest, Meta, SourceHead, TaskId};

use super::*;
use crate::access::Access;
use crate::get::ContentName;

const DIGEST: Digest = Digest::Sha256([1; 32]);
const SECRET: &str = "https://me:login@h/v2/secret/blobs/x?ns=a#public";
const SECRET_WITHOUT_LOGIN: &str = "https://h/v2/secret/blobs/x";
const BASE: &str = "https://h/v2/base/blobs/x";
const HUB: &str = "https://hub/models/acme/open";

fn request(url: &str) -> Fetch {
    let mut request = Fetch::new(url.parse().unwrap());
    request.content = Some(ContentName::new(DIGEST, &request.url));
    request
}

/// A version that [`HUB`] gave without a login.
fn public() -> Meta {
    let head = SourceHead {
        length: Some(5),
        ranges: true,
        digest: Some(DIGEST),
        authority: Some(HUB.to_owned()),
        public: true,
        ..SourceHead::default()
    };
    Meta::of(&head, [0; 32]).unwrap()
}

fn audience(url: &TaskUrl) -> Audience {
    let task = TaskId::of_digest(&DIGEST);
    url.privacy().audience(&Access::default(), task, Some(true))
}

fn restored(url: Option<String>) -> Audience {
    let about = About {
        url,
        digest: Some(DIGEST),
        authorities: [HUB.to_owned(), "https://hub/models/acme/secret".to_owned()].into(),
        ..About::default()
    };
    audience(&TaskUrl::restore(
        TaskId::of_digest(&DIGEST),
        &about,
        &public(),
    ))
}

#[test]
fn only_the_same_url_widens_its_audience() {
    let mut url = TaskUrl::default();
    url.note_request(&request(SECRET), Some(1));
    url.note_request(&request(BASE), Some(2));
    url.note_request(&request("https://you:login@h/v2/yours/blobs/x"), Some(3));
    url.note_request(&request(SECRET_WITHOUT_LOGIN), None);
    let mut in_outage = request(SECRET_WITHOUT_LOGIN);
    in_outage.source = SourcePolicy::Never;
    url.note_request(&in_outage, Some(4));
    assert_eq!(audience(&url), Audience::Users(vec![1, 4]));
    assert_eq!(
        url.for_store().unwrap(),
        "https://h/v2/secret/blobs/x?%E2%80%A6#private"
    );
    assert_eq!(restored(url.for_store()), Audience::OPERATORS);

    assert!(url.note_request(&request(SECRET_WITHOUT_LOGIN), Some(2)));
    assert_eq!(
        url.for_store().unwrap(),
        "https://h/v2/secret/blobs/x?%E2%80%A6#public"
    );
    assert_eq!(restored(url.for_store()), Audience::Everybody);
}

#[test]
fn older_releases_content_needs_evidence() {
    for (url, expected) in [
        (SECRET_WITHOUT_LOGIN, Audience::OPERATORS),
        ("hf://acme/secret/weights", Audience::OPERATORS),
        ("hf://acme/op/weights", Audience::OPERATORS),
        ("hf://acme/open/weights", Audience::Everybody),
    ] {
        assert_eq!(restored(Some(url.to_owned())), expected, "{url}");
    }
}

#[test]
fn debug_output_lacks_the_name() {
    let name = Confidential::new("secret", Audience::OPERATORS);
    assert!(!format!("{name:?}").contains("secret"));
}

#[test]
fn a_replica_without_its_digest_has_a_private_url() {
    for (mark, stored) in [("", "#private"), ("#public", "#public")] {
        let mut replica = Fetch::new(format!("{SECRET_WITHOUT_LOGIN}{mark}").parse().unwrap());
        presume_private(&mut replica.url);
        let mut url = TaskUrl::default();
        url.note_request(&replica, None);
        assert_eq!(
            url.for_store(),
            Some(format!("{SECRET_WITHOUT_LOGIN}{stored}"))
        );
    }
}
