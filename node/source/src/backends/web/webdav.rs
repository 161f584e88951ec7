//! Reads the entries of a folder from the response to WebDAV's `PROPFIND`.

use dfnode_tracker::SourceFailure;
use url::Url;

use super::link_scope::{Folder, names_of};
use crate::backends::xml::{self, Fields};
use crate::listing::{Entry, PageMemoryBudget, listed_tag};
use crate::response::failure::final_;

/// Returns the entries of `folder`. Fails unless each record of `text` is the folder or lies in it.
///
/// A server behind a reverse proxy writes its inner host and path, so only the part below the folder is taken from it.
pub(crate) fn entries(folder: &Folder, text: &str) -> Result<Vec<Entry>, SourceFailure> {
    let malformed =
        || final_("the WebDAV listing is malformed, too long, or that of another folder");
    let listing = xml::parse(text, &["response"]).filter(|it| it.rest.has("multistatus"));
    let records = listing.ok_or_else(malformed)?.records;
    let link = |fields: &Fields| {
        folder
            .url
            .join(&fields.get("href")?.trim().replace('#', "%23"))
            .ok()
    };
    let paths = || records.iter().filter_map(link).map(|it| names_of(&it));
    let (outer, shortest) = (names_of(&folder.url), paths().min_by_key(Vec::len));
    // The shortest path is the folder's own, but some servers leave that record out.
    let is_child = |path: Vec<String>| path.len() == outer.len() + 1 && path.starts_with(&outer);
    let inner = shortest.filter(|_| !paths().all(is_child)).unwrap_or(outer);
    let (mut entries, mut budget) = (Vec::new(), PageMemoryBudget::default());
    for fields in &records {
        if fields.get("status").is_some_and(|it| it.contains(" 507")) {
            return Err(final_(
                "the WebDAV server lists only a part of the folder; raise its limit",
            ));
        }
        let link = link(fields).ok_or_else(malformed)?;
        match names_of(&link)
            .strip_prefix(&inner[..])
            .ok_or_else(malformed)?
        {
            [] => {}
            below => {
                let entry = entry(folder, &link, below.len(), fields);
                let entry = entry.filter(|it| it.path.trim_end_matches('/') == below.join("/"));
                let entry = entry.ok_or_else(malformed)?;
                budget.spend_on(&entry)?;
                entries.push(entry);
            }
        }
    }
    Ok(entries)
}

/// The entry for the last `levels` names of `link`.
fn entry(folder: &Folder, link: &Url, levels: usize, fields: &Fields) -> Option<Entry> {
    let path = link.path().replace("%2F", "/").replace("%2f", "/");
    let segments: Vec<_> = path.split('/').filter(|it| !it.is_empty()).collect();
    let below = segments[segments.len().checked_sub(levels)?..].join("/");
    let is_folder = fields.has("collection") || path.ends_with('/');
    let end = if is_folder { "/" } else { "" };
    let mut url = folder.url.join(&format!("./{below}{end}")).ok()?;
    url.set_query(link.query());
    let mut entry = folder.entry(&url)?;
    if !is_folder {
        entry.length = fields
            .get("getcontentlength")
            .and_then(|it| it.parse().ok());
        entry.tag = listed_tag(fields.get("getetag"));
    }
    Some(entry)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder() -> Folder {
        let url = "http://h/d/".parse().unwrap();
        Folder::new(&url, &url, 0)
    }

    #[test]
    fn inner_names_become_the_users() {
        let urls = |links: [&str; 2]| {
            let records = links.map(|it| format!("<response><href>{it}</href></response>"));
            let text = format!("<multistatus>{}</multistatus>", records.concat());
            let entries = entries(&folder(), &text).ok()?;
            Some(
                entries
                    .iter()
                    .map(|it| it.url.as_str())
                    .collect::<Vec<_>>()
                    .join(" "),
            )
        };
        for inner in ["http://backend:8080/d/", "/", "/x/y/", "/d/d/"] {
            assert_eq!(urls([&format!("{inner}a"), inner]).unwrap(), "http://h/d/a");
        }
        assert_eq!(
            urls(["a#1", "a#2"]).unwrap(),
            "http://h/d/a%231 http://h/d/a%232"
        );
        assert_eq!(urls(["/d/", "/other/a"]), None);
        assert_eq!(urls(["/d/", "/d/..%2Fa"]), None);
    }

    #[test]
    fn any_prefix_of_the_namespace_will_do() {
        let text = r#"<ns0:multistatus xmlns:ns0="DAV:">
            <ns0:response><ns0:href>/d/</ns0:href><ns0:collection/></ns0:response>
            <ns0:response><ns0:href>/d/sub</ns0:href><ns0:collection></ns0:collection></ns0:response>
            <response><href>http://h/d/a%20b&amp;c</href><getetag>&quot;7&#34;</getetag>
                <getcontentlength>3</getcontentlength></response>
            </ns0:multistatus>"#;
        let entries = entries(&folder(), text).unwrap();
        let found = entries
            .iter()
            .map(|it| (&*it.path, it.length, it.tag.as_deref()));
        let expected = [("sub/", None, None), ("a b&c", Some(3), Some("7"))];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}
