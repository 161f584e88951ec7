//! Tells apart the content of names that are printed alike.
//!
//! The hashes are made as a task's id is, which the record has too. So they ignore signatures and logins, and reveal no more.

use dfnode_api::access::{task_of, task_of_url};
use dfnode_content::Target;
use dfnode_node::get::Fetch;
use dfnode_source::is_web;
use url::Url;

use crate::entries::job::ContentVariant;
use crate::error::printable;

/// The parameters of a store's or hub's URL that say how its server is reached.
const SERVER: [&str; 3] = ["endpoint", "region", "addressing"];

/// The variant of `target`. Its `request`, unless it is an image, has the normalized URL.
pub(in crate::jobs) fn of(target: &Target, request: Option<&Fetch>) -> ContentVariant {
    let key = target.key();
    let mut rest = String::new();
    if printable(&key) != key {
        rest = hash(key.trim_end_matches('/'));
    }
    let Some(request) = request.filter(|_| !matches!(target, Target::Share(_))) else {
        return ContentVariant {
            rest,
            ..ContentVariant::default()
        };
    };
    let task_at = |url: &Url| task_of_url(url, &request.filter, "", &[], None);
    // A user's own roots give a request a task of its own too, but select nothing.
    let mut without_roots = request.clone();
    without_roots.cacert = None;
    let (url, task) = (&request.url, task_of(&without_roots, None));
    // The key has a hub's revision, and the path.
    if target.place().is_none() {
        let selects = |name: &str| is_web(url) || !SERVER.contains(&name);
        let (mut bare, pairs) = (url.clone(), url.query_pairs());
        bare.set_query(None);
        bare.set_path("/");
        let mut selected = bare.clone();
        for (name, value) in pairs.filter(|it| selects(&it.0)) {
            selected.query_pairs_mut().append_pair(&name, &value);
        }
        let query = task_at(&selected);
        if query != task_at(&bare) {
            rest = hash(&format!("{rest}{query}"));
        }
    }
    let own = Some(task).filter(|it| *it != task_at(url));
    ContentVariant {
        rest,
        endpoint: endpoint_of(url).map_or_default(|it| hash(&it)),
        request: own.map_or_default(|it| hash(&it.to_string())),
    }
}

/// The server that the URL of a store or hub names.
pub(in crate::jobs) fn endpoint_of(url: &Url) -> Option<String> {
    let mut pairs = url.query_pairs().filter(|_| !is_web(url));
    Some(pairs.find(|it| it.0 == SERVER[0])?.1.into_owned())
}

pub(in crate::jobs) fn hash(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..16].to_owned()
}

#[cfg(test)]
mod tests {
    use dfnode_source::normalize;

    use super::*;

    fn variant(url: &str, headers: &[(&str, &str)]) -> ContentVariant {
        let mut request = Fetch::new(normalize(&url.parse().unwrap()).unwrap());
        let headers = headers.iter().map(|it| (it.0.to_owned(), it.1.to_owned()));
        request.headers = headers.collect();
        of(&url.parse().unwrap(), Some(&request))
    }

    #[test]
    fn only_what_selects_content_tells_names_apart() {
        let long = format!("http://h/{}", "x".repeat(300));
        let signed =
            "http://h/f?id=1&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=c&X-Amz-Signature=";
        for (start, is_same) in [
            ("http://h/f?id=", false),
            ("s3://b/k?endpoint=http://h", false),
            ("s3://b/k?versionId=", false),
            ("hf://a/b?endpoint=http://h", false),
            (long.as_str(), false),
            (signed, true),
            ("http://h/f#", true),
        ] {
            let [one, other] = [1, 2].map(|it| variant(&format!("{start}{it}"), &[]));
            assert_eq!(one == other, is_same, "{start}");
        }
        assert_eq!(variant("http://me:pw@h/f", &[]), ContentVariant::default());
        for (name, is_same) in [("Accept", false), ("Authorization", true)] {
            let [one, other] = ["a", "b"].map(|it| variant("http://h/f", &[(name, it)]));
            assert_eq!(one == other, is_same, "{name}");
        }
    }
}
