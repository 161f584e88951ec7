//! Says where a link leads, seen from the folder that is being listed.

use std::collections::BTreeSet;

use url::Url;

use crate::file_name_encoding::{of_segment, text};
use crate::listing::Entry;

/// The parameters that only sort a listing or change its look. The capitals are Apache's.
const VIEWS: [&str; 21] = [
    "C", "O", "N", "M", "S", "D", "F", "V", "sort", "sortby", "sort_by", "order", "orderby",
    "layout", "view", "format", "lang", "theme", "raw", "json", "qrcode",
];
/// The words of links that do something with a folder. They are never followed.
const ACTIONS: [&str; 18] = [
    "delete", "del", "remove", "rm", "rename", "move", "copy", "edit", "upload", "mkdir", "login",
    "logout", "signout", "archive", "zip", "tar", "trash", "tgz",
];
/// The parameters whose value may be such a word.
const VERBS: [&str; 9] = [
    "a", "mode", "task", "action", "act", "do", "op", "cmd", "download",
];

pub(crate) struct Folder {
    /// Its path ends in `/`. Its query may hold a token for all that is in it.
    pub(super) url: Url,
    names: Vec<String>,
    /// How many folders above it belong to the download too.
    depth: usize,
}

/// The names in the path of `url`.
pub(super) fn names_of(url: &Url) -> Vec<String> {
    let decoded: Vec<_> = url
        .path()
        .split('/')
        .map(|it| text(&of_segment(it)))
        .collect();
    let names = decoded.iter().flat_map(|it| it.split('/'));
    names
        .filter(|it| !it.is_empty())
        .map(str::to_owned)
        .collect()
}

pub(super) fn with_slash(url: &Url) -> Url {
    let mut folder = url.clone();
    folder.set_path(&format!("{}/", url.path().trim_end_matches('/')));
    folder
}

impl Folder {
    /// The folder that was `asked` for, whose listing was `found` after any redirects.
    pub(crate) fn new(asked: &Url, found: &Url, depth: usize) -> Self {
        let mut url = with_slash(found);
        if names_of(asked).last() != names_of(found).last() {
            url.set_path(found.path().trim_end_matches(|it| it != '/'));
        }
        let names = names_of(&url);
        // A folder that has moved has other folders above it.
        let depth = if names == names_of(asked) { depth } else { 0 };
        Self { url, names, depth }
    }

    /// `link` with this folder's scheme and login, unless it leads to another server.
    fn own(&self, link: &Url) -> Option<Url> {
        // A server behind a proxy does not know that its clients use TLS.
        let is_own =
            crate::is_web(link) && (link.host(), link.port()) == (self.url.host(), self.url.port());
        let mut url = is_own.then(|| self.url.clone())?;
        url.set_path(link.path());
        url.set_query(link.query().or_else(|| self.url.query()));
        Some(url)
    }

    /// The entry for `link`, if that belongs to the download and is neither this folder nor one above it.
    pub(crate) fn entry(&self, link: &Url) -> Option<Entry> {
        let (url, names) = (self.own(link)?, names_of(link));
        let common = names
            .iter()
            .zip(&self.names)
            .take_while(|(a, b)| a == b)
            .count();
        let (up, down) = (self.names.len() - common, &names[common..]);
        if up > self.depth || down.is_empty() || down.iter().any(|it| it == "." || it == "..") {
            return None;
        }
        let end = if url.path().ends_with('/') { "/" } else { "" };
        Some(Entry::new(
            &format!("{}{}{end}", "../".repeat(up), down.join("/")),
            url,
        ))
    }

    /// `link` with this folder's spelling, if only the case of the folder's path keeps it out of the download.
    pub(super) fn respelled(&self, link: &Url) -> Option<Url> {
        let (mut rest, mut differs) = (link.path(), false);
        for name in &self.names {
            let (first, others) = rest.trim_start_matches('/').split_once('/')?;
            let first = text(&of_segment(first));
            if first.to_lowercase() != name.to_lowercase() {
                return None;
            }
            differs |= first != *name;
            rest = others;
        }
        if !differs || self.entry(link).is_some() {
            return None;
        }
        let mut url = link.clone();
        url.set_path(&format!("{}{rest}", self.url.path()));
        Some(url)
    }

    /// Whether `link` leads to this folder, or to the script that lists it.
    pub(super) fn is_at(&self, link: &Url) -> bool {
        let is_here = match names_of(link).strip_prefix(&self.names[..]) {
            Some([]) => true,
            Some([name]) => {
                ["index.html", "index.php", "index.cgi"].contains(&&**name)
                    && link.query().is_some_and(|it| Some(it) != self.url.query())
            }
            Some(_) | None => false,
        };
        is_here && self.own(link).is_some()
    }

    /// Whether `link` leads to the folder above.
    pub(super) fn is_in(&self, link: &Url) -> bool {
        let above = self.names.split_last().map(|(_, above)| above);
        self.own(link).is_some() && above == Some(&names_of(link)[..])
    }

    /// The URL to read for a `link` [to this folder](Self::is_at), with the folder's parameters.
    pub(super) fn further_page(&self, link: &Url) -> Option<Url> {
        let is_new = |pair: &&str| pairs(link).all(|it| split(it).0 != split(pair).0);
        let mut query = vec![link.query()?];
        query.extend(pairs(&self.url).filter(is_new));
        let mut url = self.own(link)?;
        url.set_query(Some(&query.join("&")));
        Some(url)
    }
}

/// Whether a `link` from `page` to the same folder may show other entries.
pub(super) fn shows_more(page: &Url, link: &Url) -> bool {
    let is_action = |(name, value): (&str, &str)| {
        let name = name.to_ascii_lowercase();
        let words = if VERBS.contains(&&*name) {
            value.to_ascii_lowercase()
        } else {
            name
        };
        words
            .split(['_', '-', '.'])
            .any(|it| ACTIONS.contains(&it) || it.starts_with("delete"))
    };
    let known: BTreeSet<_> = pairs(page).collect();
    let is_news = |pair: &str| !known.contains(pair) && !VIEWS.contains(&split(pair).0);
    pairs(link).any(is_news) && !pairs(link).map(split).any(is_action)
}

fn pairs(url: &Url) -> impl Iterator<Item = &str> {
    let pairs = url.query().unwrap_or_default().split(['&', ';']);
    pairs.filter(|it| !it.is_empty())
}

fn split(pair: &str) -> (&str, &str) {
    pair.split_once('=').unwrap_or((pair, ""))
}
