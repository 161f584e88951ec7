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

/// Returns the names and URLs of the direct children of `folder` to which `page` links. A folder's name ends in `/`.
///
/// Other links are dropped, so the caller's headers go to no other server, and no name leads out of the output.
pub fn entries(folder: &Url, page: &str) -> BTreeMap<String, Url> {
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
        Some((child_name(folder, &url)?, url))
    };
    LINK.captures_iter(page).filter_map(entry).collect()
}

fn child_name(folder: &Url, url: &Url) -> Option<String> {
    let path = percent_decode_str(url.path()).decode_utf8_lossy();
    let name = path.strip_prefix(&*percent_decode_str(folder.path()).decode_utf8_lossy())?;
    let bare = name.strip_suffix('/').unwrap_or(name);
    let is_plain =
        !matches!(bare, "" | "." | "..") && !bare.contains(|c: char| c == '/' || c.is_control());
    (is_plain && url.origin() == folder.origin()).then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_direct_children_are_entries() {
        let page = r#"<a href="../">up</a> <a href="?C=N">sort</a> <A class=x HREF='a%20b'> <a href=sub/>
            <a href="/d/c&amp;d"> <a href="http://other/d/e"> <a href="..%2Ff"> <a href="%2Fg"> <a href="..%2F">"#;
        let entries = entries(&"http://h/d/?t=1".parse().unwrap(), page);
        assert_eq!(entries.keys().collect::<Vec<_>>(), ["a b", "c&d", "sub/"]);
        assert_eq!(entries["a b"].as_str(), "http://h/d/a%20b?t=1");
    }
}
