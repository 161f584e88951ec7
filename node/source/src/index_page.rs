//! Reads the entries of a folder from a web server's index page.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use percent_encoding::percent_decode_str;
use regex::Regex;
use url::Url;

static LINK: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"(?i)<a\s(?:[^>]*?\s)?href\s*=\s*(?:"([^"]*)"|'([^']*)'|([^\s>]+))"#)
        .expect("the pattern is constant")
});

/// The entities that servers use in links. `&amp;` is last, so that nothing is decoded twice.
const ENTITIES: [(&str, &str); 5] = [
    ("&#39;", "'"),
    ("&#x27;", "'"),
    ("&#43;", "+"),
    ("&quot;", "\""),
    ("&amp;", "&"),
];

/// Returns the names and URLs of all that `page` links to below `folder`.
///
/// Other links are dropped, so the caller's headers go to no other server.
pub(super) fn entries(folder: &Url, page: &str) -> BTreeMap<String, Url> {
    let entry = |found: regex::Captures<'_>| {
        let (_, [link]) = found.extract();
        let decode = |link: String, (entity, text)| link.replace::<&str>(entity, text);
        let mut url = folder
            .join(&ENTITIES.into_iter().fold(link.to_owned(), decode))
            .ok()?;
        if url.query().is_none() {
            // The query may hold a token for the whole folder.
            url.set_query(folder.query());
        }
        Some((name_below(folder, &url)?, url))
    };
    LINK.captures_iter(page).filter_map(entry).collect()
}

fn name_below(folder: &Url, url: &Url) -> Option<String> {
    let path = percent_decode_str(url.path()).decode_utf8_lossy();
    let name = path.strip_prefix(&*percent_decode_str(folder.path()).decode_utf8_lossy())?;
    (url.origin() == folder.origin()).then(|| name.to_owned())
}
