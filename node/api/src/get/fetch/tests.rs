//! What a request keeps, and what it hides.

use super::*;

fn signed(url: &str) -> Fetch {
    let (user, password) = ("hidden".to_owned(), "hidden".to_owned());
    let mut fetch = Fetch::new(url.parse().unwrap());
    fetch.headers = vec![("Cookie".to_owned(), "hidden".to_owned())];
    fetch.with_auth(Auth::Basic { user, password })
}

#[test]
fn no_secret_is_printed() {
    let fetch = signed("https://me:hidden@h/f?sig=hidden");
    let printed = format!("{fetch:?} {:?}", fetch.auth());
    assert_eq!(printed, "Fetch(https://h/f?…) Some(Auth(…))");
}

#[test]
fn another_origin_gets_no_credential() {
    for (from, to, is_kept) in [
        ("https://h/a", "https://h:443/b", true),
        ("s3://bucket/a", "s3://bucket/b", true),
        ("https://h/a", "http://h/a", false),
        ("https://h/a", "https://h:444/a", false),
        ("s3://bucket/a", "s3://other/a", false),
    ] {
        let moved = signed(from).with_url(to.parse().unwrap());
        let kept = (moved.auth().is_some(), !moved.headers.is_empty());
        assert_eq!(kept, (is_kept, is_kept), "{to}");
    }
}

#[test]
fn unknown_credentials_and_options_are_refused() {
    let text = serde_json::to_string(&signed("https://h/f")).unwrap();
    let read = |text: &str| serde_json::from_str::<Fetch>(text).ok();
    assert_eq!(read(&text), Some(signed("https://h/f")));
    for (known, newer) in [
        (r#""basic""#, r#""newer""#),
        (r#""user""#, r#""newer":1,"user""#),
        (r#""auth""#, r#""newer":1,"auth""#),
    ] {
        assert_eq!(read(&text.replace(known, newer)), None, "{newer}");
    }
}
