//! Reads the entries of a folder from the response to WebDAV's `PROPFIND`.

use url::Url;

use super::child;
use crate::listing::{Entry, bounded};
use crate::xml::{self, Fields};

/// Returns the children of `folder`, or `None` if `text` is malformed or too long.
pub(crate) fn entries(folder: &Url, text: &str) -> Option<Vec<Entry>> {
    let entry = |fields: &Fields| {
        let link = fields.get("href")?.trim();
        if fields.has("collection") {
            return child(folder, &format!("{}/", link.trim_end_matches('/')));
        }
        let mut entry = child(folder, link)?;
        entry.length = fields
            .get("getcontentlength")
            .and_then(|it| it.parse().ok());
        let etag = fields.get("getetag").filter(|tag| !tag.starts_with("W/"));
        entry.tag = etag.map(|etag| etag.trim_matches('"').to_owned());
        Some(entry)
    };
    let listing = xml::parse(text, &["response"])?;
    bounded(listing.records.iter().filter_map(entry)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_prefix_of_the_namespace_will_do() {
        let text = r#"<ns0:multistatus xmlns:ns0="DAV:">
            <ns0:response><ns0:href>/d/</ns0:href><ns0:collection/></ns0:response>
            <ns0:response><ns0:href>/d/sub</ns0:href><ns0:collection></ns0:collection></ns0:response>
            <response><href>http://h/d/a%20b&amp;c</href><getetag>&quot;7&#34;</getetag>
                <getcontentlength>3</getcontentlength></response>
            <response><href>/elsewhere</href></response></ns0:multistatus>"#;
        let entries = entries(&"http://h/d/".parse().unwrap(), text).unwrap();
        let found = entries
            .iter()
            .map(|it| (&*it.path, it.length, it.tag.as_deref()));
        let expected = [("sub/", None, None), ("a b&c", Some(3), Some("7"))];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}
