//! Reads the entries of a folder from a web server's index page: HTML, or nginx's JSON or XML.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use dfnode_tracker::SourceFailure;
use regex::Regex;
use serde::Deserialize;
use url::Url;

use super::child;
use crate::failure::final_;
use crate::listing::{Entry, bounded};
use crate::url_parts::encode;
use crate::xml::{self, Fields};

/// The limit on the links of a page, wherever they lead.
const MAX_LINKS: usize = 500_000;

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

#[derive(Deserialize)]
struct Listed {
    name: String,
    r#type: String,
}

/// Returns the children of `folder` that `page` names, each once.
pub(crate) fn entries(folder: &Url, page: &str) -> Result<Vec<Entry>, SourceFailure> {
    let links = in_json(page).or_else(|| in_xml(page));
    let links = links.unwrap_or_else(|| in_html(page));
    if links.len() > MAX_LINKS {
        return Err(final_(format!("the index page has over {MAX_LINKS} links")));
    }
    let entries = bounded(links.iter().filter_map(|link| child(folder, link)))?;
    let mut by_name = BTreeMap::new();
    for entry in entries {
        // Pages also link to views of a file, such as `name?raw=1` or `name?edit`.
        if entry.url.query() == folder.query() || !by_name.contains_key(&entry.path) {
            by_name.insert(entry.path.clone(), entry);
        }
    }
    Ok(by_name.into_values().collect())
}

fn link_to(name: &str, is_folder: bool) -> String {
    format!("{}{}", encode(name), if is_folder { "/" } else { "" })
}

fn in_json(page: &str) -> Option<Vec<String>> {
    let all: Vec<Listed> = serde_json::from_str(page).ok()?;
    let link = |it: &Listed| link_to(&it.name, it.r#type == "directory");
    Some(all.iter().map(link).collect())
}

fn in_xml(page: &str) -> Option<Vec<String>> {
    let listing = xml::parse(page, &["file", "directory"]).filter(|it| it.rest.has("list"))?;
    let link = |it: &Fields| match it.get("directory") {
        Some(name) => Some(link_to(name, true)),
        None => Some(link_to(it.get("file")?, false)),
    };
    Some(listing.records.iter().filter_map(link).collect())
}

fn in_html(page: &str) -> Vec<String> {
    let link = |found: regex::Captures<'_>| {
        let (_, [link]) = found.extract();
        let decode = |link: String, (entity, text)| link.replace::<&str>(entity, text);
        ENTITIES.into_iter().fold(link.to_owned(), decode)
    };
    LINK.captures_iter(page)
        .take(MAX_LINKS + 1)
        .map(link)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_direct_children_are_entries() {
        let html = r#"<a href="../">up</a> <a href="?C=N">sort</a> <A class=x HREF='a%20b'> <a href=sub/>
            <a href="a%20b?edit"> <a href="/d/c&amp;d"> <a href="http://other/d/e"> <a href="..%2Ff"> <a href="%2Fg">
            <a href="..%2F">"#;
        let json = r#"[{"name":"a b","type":"file"},{"name":"c&d","type":"file"},
            {"name":"sub","type":"directory"},{"name":"../f","type":"file"}]"#;
        let xml = r#"<list><directory>sub</directory><file size="1">a b</file><file>c&amp;d</file></list>"#;
        for page in [html, json, xml] {
            let entries = entries(&"http://h/d/?t=1".parse().unwrap(), page).unwrap();
            let names: Vec<_> = entries.iter().map(|entry| &entry.path).collect();
            assert_eq!(names, ["a b", "c&d", "sub/"]);
            assert_eq!(entries[0].url.as_str(), "http://h/d/a%20b?t=1");
        }
    }
}
