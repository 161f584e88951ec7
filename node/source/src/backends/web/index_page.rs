//! One page of a web server: HTML, a style sheet, or nginx's JSON or XML. Tells a listing from other pages.

use dfnode_tracker::SourceFailure;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, LAST_MODIFIED, LINK, SERVER};
use serde::Deserialize;
use url::Url;

use super::html::{Link, LinkRole, MAX_LINKS, PageSummary};
use super::link_scope::{Folder, names_of};
use crate::backends::url_parts::encode;
use crate::backends::xml;
use crate::file_name_encoding::{self, extension, is_page};
use crate::response::failure::final_;
use crate::response::head;

/// How the titles of listings begin.
const TITLES: [&str; 2] = ["index of ", "directory listing "];
/// The servers whose listings name every entry, and end the link to each folder with a slash.
const SERVERS: [&str; 6] = [
    "nginx",
    "openresty",
    "Apache",
    "lighttpd",
    "SimpleHTTP",
    "rclone",
];
/// How nginx's listing begins, and links in Apache's, Caddy's and rclone's. A CDN hides only the server's name.
const NGINX: &[u8] = b"</h1><hr><pre><a href=\"../\">../</a>\r\n";
const MARKS: [&str; 3] = [
    "?C=N;O=D",
    "https://caddyserver.com",
    "?sort=namedirfirst&order=asc",
];
const SIGN_IN: [&str; 5] = ["sign in", "sign-in", "log in", "login", "sign on"];
/// Further words in the paths of sign-in pages.
const SIGN_IN_PATHS: [&str; 5] = ["signin", "logon", "sso", "auth", "oauth2"];

pub(crate) struct IndexPage {
    /// Where it was found, after any redirects.
    pub(super) url: Url,
    /// The URL to which its links are relative.
    base: Url,
    pub(crate) outline: PageSummary,
    /// Whether it says that it is a listing.
    pub(super) is_listing: bool,
    /// Whether it is a listing of one of the [`SERVERS`].
    pub(super) is_standard: bool,
    /// Whether it has a time of modification, as a file has.
    pub(super) is_dated: bool,
}

impl IndexPage {
    pub(crate) fn parse(url: Url, headers: &HeaderMap, body: &[u8]) -> Result<Self, SourceFailure> {
        let names = names_in(body);
        let mut outline = PageSummary::default();
        if let Some(names) = &names {
            for (name, is_folder) in names {
                let link = encode(name).replace("%25", "%") + if *is_folder { "/" } else { "" };
                outline.add(&link, LinkRole::Anchor);
            }
        } else if has_type(headers, "text/css") {
            outline.add_style(&file_name_encoding::text(body));
        } else {
            outline = PageSummary::of_html(body);
        }
        let values = headers
            .get_all(LINK)
            .iter()
            .filter_map(|it| it.to_str().ok());
        for link in values.flat_map(|it| it.split('<')) {
            if let Some((target, rest)) = link.split_once('>')
                && rest.replace('"', "").contains("rel=next")
            {
                outline.add(target, LinkRole::Next);
            }
        }
        if outline.links.len() > MAX_LINKS {
            return Err(final_(format!("the index page has over {MAX_LINKS} links")));
        }
        let start = &body[..body.len().min(4096)];
        let is_signed = names.is_some()
            || start.windows(NGINX.len()).any(|it| it == NGINX)
            || outline.links.iter().any(|it| MARKS.contains(&&*it.target));
        let has_title = TITLES.iter().any(|it| outline.title.starts_with(it));
        let server = head::text(headers, SERVER).unwrap_or_default();
        let base = outline.base.as_ref().and_then(|it| url.join(it).ok());
        let page = Self {
            base: base.unwrap_or_else(|| url.clone()),
            url,
            outline,
            is_listing: is_signed || has_title,
            is_standard: is_signed || has_title && SERVERS.iter().any(|it| server.starts_with(it)),
            is_dated: headers.contains_key(LAST_MODIFIED),
        };
        if page.is_listing && !page.is_dated && names.is_none() {
            if !headers.contains_key(CONTENT_LENGTH) && page.is_cut(body) {
                return Err(final_("the folder's listing is cut off; try again"));
            }
            if page.outline.is_garbled {
                return Err(final_(
                    "the listing does not escape a name with <!-- in it; name the files in a list, with -i",
                ));
            }
        }
        Ok(page)
    }

    /// Whether this listing's `body` ends before its list does. An unknown server may leave out end tags.
    fn is_cut(&self, body: &[u8]) -> bool {
        let html = String::from_utf8_lossy(body).to_ascii_lowercase();
        let ends = ["</html", "</body", "</pre", "</table", "</ul"];
        let is_in_tag = html.rfind('<') > html.rfind('>');
        (is_in_tag || self.is_standard && html.contains("<html"))
            && !ends.iter().any(|it| html.contains(it))
    }

    /// Ignores a base that names `folder` by its path behind a reverse proxy, so that no link leads to an entry.
    pub(super) fn ignore_inner_base(&mut self, folder: &Folder) {
        let is_inner = self.outline.base.is_some()
            && names_of(&self.base).last() == names_of(&folder.url).last()
            && !folder.is_at(&self.base)
            && self.links().all(|(_, url)| folder.entry(&url).is_none());
        if is_inner {
            self.base.clone_from(&self.url);
        }
    }

    /// Its links, each with its whole URL.
    pub(crate) fn links(&self) -> impl Iterator<Item = (&Link, Url)> {
        self.outline.links.iter().filter_map(|link| {
            let mut url = self.base.join(&link.target).ok()?;
            // The start of a name with a time in it, such as `log-12:30`, reads like a scheme.
            let has_time = url.cannot_be_a_base()
                && url.scheme().ends_with(char::is_numeric)
                && url.path().starts_with(char::is_numeric);
            if has_time && link.label == link.target {
                url = self.base.join(&format!("./{}", link.target)).ok()?;
            }
            url.set_fragment(None);
            Some((link, url))
        })
    }

    /// Whether it calls itself a listing, or shows a file or folder under its own name as listings do.
    pub(super) fn shows_files(&self) -> bool {
        self.is_listing
            || self.outline.links.iter().any(|Link { target, label, .. }| {
                let is_file = extension(label).is_some() && !is_page(label);
                let is_folder = label.len() > 1 && label.ends_with('/');
                (is_file || is_folder) && !target.contains(':') && target.ends_with(label)
            })
    }

    /// Whether a page to which `asked` has redirected wants something of its reader: it has a form that is no search,
    /// or its title or the new part of its path speaks of signing in. Without a redirect, these signs are too weak.
    pub(super) fn may_be_gate(&self, asked: &Url, body: &[u8]) -> bool {
        let says = |text: &str, phrases: &[&str]| {
            let words = text
                .to_lowercase()
                .replace(|it: char| !it.is_alphanumeric(), " ");
            let words = format!(" {words} ");
            phrases.iter().any(|it| words.contains(&format!(" {it} ")))
        };
        let has = |word: &[u8]| {
            body.windows(word.len())
                .any(|it| it.eq_ignore_ascii_case(word))
        };
        let known = names_of(asked);
        let is_named_so = names_of(&self.url)
            .iter()
            .any(|it| !known.contains(it) && (says(it, &SIGN_IN) || says(it, &SIGN_IN_PATHS)));
        is_named_so || says(&self.outline.title, &SIGN_IN) || has(b"<form") && !has(b"search")
    }

    pub(super) fn is_sign_in(&self) -> bool {
        let (title, path) = (&self.outline.title, self.url.path().to_lowercase());
        // A listing may have the name of its folder as its title.
        let says_so = SIGN_IN
            .iter()
            .any(|it| title.contains(it) && !path.contains(&encode(it)));
        (self.outline.asks_for_password || says_so && !self.is_dated) && !self.shows_files()
    }
}

pub(super) fn has_type(headers: &HeaderMap, kind: &str) -> bool {
    head::text(headers, CONTENT_TYPE).is_some_and(|it| it.to_ascii_lowercase().contains(kind))
}

/// The names in a listing in JSON or XML, and whether each is a folder's. `%` and what is not UTF-8 are escaped.
fn names_in(body: &[u8]) -> Option<Vec<(String, bool)>> {
    #[derive(Deserialize)]
    struct Listed {
        name: String,
        r#type: String,
    }

    let start = body.trim_ascii_start();
    if !["[", "<?xml", "<list"]
        .iter()
        .any(|it| start.starts_with(it.as_bytes()))
    {
        return None;
    }
    let mut text = String::new();
    for part in body.split_inclusive(|byte| *byte == b'%') {
        text.push_str(&file_name_encoding::text(part));
        text.push_str(if part.ends_with(b"%") { "25" } else { "" });
    }
    if let Ok(all) = serde_json::from_str::<Vec<Listed>>(&text) {
        return Some(
            all.into_iter()
                .map(|it| (it.name, it.r#type == "directory"))
                .collect(),
        );
    }
    let kinds = ["file", "directory", "other"];
    let listing = xml::parse(&text, &kinds).filter(|it| it.rest.has("list"))?;
    let name = |fields: &xml::Fields| {
        let name = kinds.iter().find_map(|kind| fields.get(kind))?;
        Some((name.to_owned(), fields.has("directory")))
    };
    Some(listing.records.iter().filter_map(name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(body: &str) -> IndexPage {
        let url = "http://h/d/".parse().unwrap();
        IndexPage::parse(url, &HeaderMap::new(), body.as_bytes()).unwrap()
    }

    #[test]
    fn rclone_is_known_without_a_title() {
        assert!(page("<a href='?sort=namedirfirst&order=asc'></a>").is_standard);
    }

    #[test]
    fn a_gate_differs_from_a_manual() {
        let asked: Url = "http://h/auth/latest/".parse().unwrap();
        for (target, body, expected) in [
            ("../door/", "<FORM></FORM>", true),
            ("../door/", "<title>Sign-in</title>", true),
            ("../sso/", "<a href=go>Continue</a>", true),
            ("../1.2/", "<form action=search.html></form>", false),
            ("../lessons/", "<title>Catalog index</title>", false),
        ] {
            let mut found = page(body);
            found.url = asked.join(target).unwrap();
            assert_eq!(
                found.may_be_gate(&asked, body.as_bytes()),
                expected,
                "{body}"
            );
        }
    }

    #[test]
    fn a_cut_listing_is_refused() {
        let start = "<html><pre><a href='?C=N;O=D'>Name</a><a href=a>a</a>";
        let url = "http://h/d/".parse().unwrap();
        assert!(IndexPage::parse(url, &HeaderMap::new(), start.as_bytes()).is_err());
        assert!(page(&format!("{start}</pre>")).is_standard);
    }

    #[test]
    fn a_time_in_a_name_is_no_scheme() {
        let page = page("<a href='log-12:30'>log-12:30</a><a href='tel:1'>tel:1</a>");
        let urls: Vec<_> = page.links().map(|(_, url)| String::from(url)).collect();
        assert_eq!(urls, ["http://h/d/log-12:30", "tel:1"]);
    }
}
