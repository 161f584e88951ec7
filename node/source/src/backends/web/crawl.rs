//! Lists a folder by its index page, that page's further pages, and the pages in the folder to which they link.
//!
//! The listing of a well-known server costs one request. Any other page may have been written by hand, so its links are
//! followed as `wget -r -np` does. Subfolders are left to the caller, who may have excluded them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dfnode_tracker::SourceFailure;
use futures::future::{join_all, try_join_all};
use hyper::Method;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use url::Url;

use super::html::{Link, LinkRole, MAX_TEXTS};
use super::index_page::{IndexPage, has_type};
use super::link_scope::{Folder, names_of, shows_more};
use super::probe::{self, LinkTarget};
use crate::file_name_encoding::{extension, is_page, is_same_path};
use crate::listing::{Entry, PageMemoryBudget};
use crate::redact::host_of;
use crate::request::metadata_requests::Requester;
use crate::response::failure::final_;

/// The limit on the further pages of one folder's listing.
const MAX_PAGES: usize = 10_000;
/// If so many links with one extension have all led to plain files, the others are taken to be files too.
const SAMPLES: usize = 16;
/// The same holds if so many have led nowhere, and none to a page or folder. Their downloads will say what is wrong.
const BROKEN_SAMPLES: usize = 64;
const PROBES_AT_ONCE: usize = 4;
/// How many optional entries of a folder are looked for. The others count as any file does.
const MAX_OPTIONAL: usize = 256;

/// What the links with one extension have led to.
#[derive(Default)]
struct ExtensionCounts {
    files: usize,
    broken: usize,
    has_others: bool,
}

impl ExtensionCounts {
    const fn count(&mut self, kind: &LinkTarget) {
        match kind {
            LinkTarget::File => self.files += 1,
            LinkTarget::Unreadable => self.broken += 1,
            LinkTarget::Page(_) | LinkTarget::Folder(_) => self.has_others = true,
        }
    }

    const fn are_enough(&self) -> bool {
        !self.has_others && (self.files >= SAMPLES || self.broken >= BROKEN_SAMPLES)
    }
}

struct Crawl {
    folder: Folder,
    /// By their paths. A second entry is another file of that name, which the caller reports.
    found: BTreeMap<String, Vec<Entry>>,
    /// The entries that may be folders or have links.
    unsure: VecDeque<Entry>,
    /// The paths that need not exist: the pages' decoration, and what they link to under another case of the folder.
    optional: BTreeSet<String>,
    /// The paths that have turned out to be folders.
    slashless: BTreeSet<String>,
    /// By extension.
    samples: BTreeMap<String, ExtensionCounts>,
    /// The further pages to read, each with the query that its link has.
    further: VecDeque<(Url, String)>,
    seen_pages: BTreeSet<Url>,
    /// The hashes of the entries of each page.
    seen_contents: BTreeSet<[u8; 32]>,
    budget: PageMemoryBudget,
}

/// The entries of the requester's folder, which lies `depth` levels below the top of the download.
pub(super) async fn entries(
    requester: &Requester<'_>,
    depth: usize,
) -> Result<Vec<Entry>, SourceFailure> {
    let first = requester.get(requester.url().clone()).await?;
    let mut page = IndexPage::parse(first.url.clone(), &first.headers, &first.body)?;
    let folder = Folder::new(requester.url(), &page.url, depth);
    check_is_open(requester.url(), depth, &folder, &page, &first.body)?;
    page.ignore_inner_base(&folder);
    // After a redirect to another server, the further requests go there, and must not carry the caller's credentials.
    let mut request = requester.request.clone();
    if folder.url.origin() != requester.url().origin() {
        (request.what.headers, request.auth) = (Vec::new(), None);
    }
    request.what.url.clone_from(&folder.url);
    let requester = &Requester {
        request: &request,
        ..*requester
    };
    let file = if page.is_standard && !page.is_dated {
        None
    } else {
        probe::index_file(requester, &folder, &first).await?
    };
    let anchors = page
        .links()
        .filter(|(link, _)| link.role != LinkRole::Embedded);
    // An error page may have the site's menu, but links to no data elsewhere.
    let has_entries = anchors
        .filter_map(|(_, url)| folder.entry(&url))
        .any(|it| !it.is_outside() || probe::is_named_like_data(&it));
    if file.is_some() && !has_entries && probe::is_everywhere(requester, &first).await {
        return Err(no_listing(&page.url));
    }
    let mut crawl = Crawl {
        folder,
        found: file
            .iter()
            .map(|it| (it.path.clone(), vec![it.clone()]))
            .collect(),
        unsure: VecDeque::new(),
        optional: BTreeSet::new(),
        slashless: BTreeSet::new(),
        samples: BTreeMap::new(),
        further: VecDeque::new(),
        seen_pages: BTreeSet::new(),
        seen_contents: BTreeSet::new(),
        budget: PageMemoryBudget::default(),
    };
    crawl.take(&page, file.is_some())?;
    while !crawl.further.is_empty() || !crawl.unsure.is_empty() {
        match crawl.further.pop_front() {
            Some(next) => {
                crawl
                    .read_further(requester, next, first.headers.get(CONTENT_TYPE))
                    .await?;
            }
            None => crawl.probe_some(requester).await?,
        }
    }
    crawl.drop_absent(requester).await;
    let is_empty = !has_entries && crawl.found.values().flatten().all(Entry::is_outside);
    if is_empty && lists_elsewhere(&crawl.folder, &page) {
        return Err(final_(
            "the listing links to its files under another path or server; use that URL, or name the files in a list, with -i",
        ));
    }
    // The caller reports an empty download by itself.
    if is_empty && depth > 0 && !is_empty_listing(&crawl.folder, &page) {
        return Err(no_listing(&page.url));
    }
    Ok(crawl.found.into_values().flatten().collect())
}

fn no_listing(url: &Url) -> SourceFailure {
    final_(format!(
        "{} sends a page that is no listing of the folder; if it needs a login, send its cookie or token with -H",
        host_of(url)
    ))
}

/// Fails if the server has sent `page` in the place of the listing that was `asked` for, which lies `depth`
/// levels below the top of the download.
fn check_is_open(
    asked: &Url,
    depth: usize,
    folder: &Folder,
    page: &IndexPage,
    body: &[u8],
) -> Result<(), SourceFailure> {
    if page.is_sign_in() {
        return Err(final_(format!(
            "{} sends a sign-in page; send a session's cookie or a token with -H",
            host_of(&page.url)
        )));
    }
    // `latest/` may lead to `1.2/`, but a page that takes a query or a form is an application's.
    let is_elsewhere = names_of(asked).last() != names_of(&folder.url).last();
    let is_application = !page.url.path().ends_with('/')
        || page.url.query().is_some_and(|it| Some(it) != asked.query())
        || page.outline.is_active && !page.is_dated;
    // A page outside the download stands for a subfolder only if it lists files. The top may have moved anywhere, but a
    // script or a form that is not even beside it is an application's, whatever its date.
    let mut around = names_of(asked);
    around.truncate(around.len().saturating_sub(depth.max(1)));
    let has_left = asked.host() != folder.url.host() || !names_of(&folder.url).starts_with(&around);
    let is_foreign = has_left && (depth > 0 || page.outline.is_active);
    if is_elsewhere
        && !page.shows_files()
        && (is_application || is_foreign || page.may_be_gate(asked, body))
    {
        return Err(no_listing(&page.url));
    }
    Ok(())
}

/// Whether `page` lists a folder of this name outside the download, as a server behind a reverse proxy may.
fn lists_elsewhere(folder: &Folder, page: &IndexPage) -> bool {
    let here = names_of(&folder.url);
    !page.is_standard
        && page.links().any(|(link, url)| {
            let there = names_of(&url);
            let [.., parent, name] = &there[..] else {
                return false;
            };
            here.last()
                .is_some_and(|it| it.eq_ignore_ascii_case(parent))
                && link.label.trim_end_matches('/').rsplit('/').next() == Some(name.as_str())
                && !here.starts_with(&there)
                && folder.entry(&url).is_none()
        })
}

/// Whether a `page` that names no entry shows an empty folder, and is not an error or a script that would list it.
fn is_empty_listing(folder: &Folder, page: &IndexPage) -> bool {
    let (outline, name) = (
        &page.outline,
        names_of(&folder.url).pop().unwrap_or_default(),
    );
    let end = format!("/{}", name.to_lowercase());
    let path = format!("/{}", names_of(&folder.url).join("/").to_lowercase());
    let is_heading = |text: &String| {
        let place = text.trim_start_matches("index of ").trim_matches('/');
        path.ends_with(&format!("/{place}"))
    };
    let is_plain = outline.texts.len() < MAX_TEXTS && outline.texts.iter().all(is_heading)
        || outline.title.contains(&end);
    let shows_place = |(link, url): (&Link, Url)| {
        let label = link.label.to_lowercase();
        let says_up = label == "up" || label.contains("..") || label.contains("parent");
        folder.is_in(&url) && (says_up || is_plain || page.is_listing)
            || folder.is_at(&url) && link.label.trim_matches(['/', ' ']) == name
    };
    page.is_standard
        || page.links().any(shows_place)
        || (page.is_listing || is_plain) && !outline.is_active
}

impl Crawl {
    /// Takes the links of `page`, which is either a file of the folder or made by the server.
    fn take(&mut self, page: &IndexPage, is_file: bool) -> Result<(), SourceFailure> {
        let (mut further, mut content) = (Vec::new(), blake3::Hasher::new());
        for (link, url) in page.links() {
            let respelled = self.folder.respelled(&url);
            let is_respelled = respelled.is_some();
            let url = respelled.unwrap_or(url);
            let is_relative = !link.target.starts_with('/') && !link.target.contains("://");
            // The icons of a listing are the server's.
            if link.role == LinkRole::Embedded && !is_file && (page.is_listing || !is_relative) {
                continue;
            }
            // A script in the folder may have further pages too.
            let is_same_script = !page.is_dated
                && is_same_path(&url, &page.url)
                && self.folder.entry(&url).is_some_and(|it| !it.is_outside());
            if self.folder.is_at(&url) || is_same_script {
                let is_more = link.role == LinkRole::Next
                    || link.role == LinkRole::Anchor && shows_more(&page.url, &url);
                if is_more {
                    self.budget.spend(url.as_str().len())?;
                    // Hash the link's parameters, such as `?dir=a/1`, because pages without files differ only in those.
                    // Numbers are left out, since they may only count up.
                    for (name, value) in url.query_pairs() {
                        if link.role == LinkRole::Anchor && value.parse::<u64>().is_err() {
                            content.update(name.as_bytes()).update(value.as_bytes());
                        }
                    }
                    further.push(url);
                }
            } else if let Some(entry) = self.folder.entry(&url) {
                content.update(entry.path.as_bytes()).update(&[0]);
                // Listings cut long names short.
                let is_listed = page.is_standard
                    && !is_file
                    && is_relative
                    && link.role == LinkRole::Anchor
                    && (!is_page(&entry.path)
                        || entry
                            .path
                            .starts_with(link.label.trim_end_matches(['.', '>', '@'])));
                let is_part = link.role == LinkRole::Embedded && extension(&entry.path).is_some();
                let is_sure = is_listed || is_part && !is_page(&entry.path);
                let is_optional = is_respelled || is_part && probe::is_decoration(&entry);
                if !is_optional {
                    self.optional.remove(&entry.path);
                } else if self.optional.len() < MAX_OPTIONAL
                    && !self.found.contains_key(&entry.path)
                {
                    self.optional.insert(entry.path.clone());
                }
                self.add(entry, is_sure, is_part)?;
            } else if link.role == LinkRole::Next && !is_file {
                return Err(final_(
                    "the listing goes on outside its folder; name the files in a list, with -i",
                ));
            }
        }
        // Some listings always link to a next page, and repeat the last one or an empty one.
        if self.seen_contents.insert(content.finalize().into()) {
            for link in further {
                let url = self.folder.further_page(&link);
                if let Some(url) = url.filter(|it| self.seen_pages.insert(it.clone())) {
                    self.further
                        .push_back((url, link.query().unwrap_or_default().to_owned()));
                }
                if self.seen_pages.len() > MAX_PAGES {
                    return Err(final_(format!(
                        "the folder's listing has over {MAX_PAGES} pages"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Adds `entry`. The query of a page's part only gets it past caches.
    fn add(&mut self, entry: Entry, is_sure: bool, is_part: bool) -> Result<(), SourceFailure> {
        let is_folder = entry.path.ends_with('/');
        if self.slashless.contains(&entry.path) {
            return Ok(());
        }
        let is_bare = |it: &Entry| it.url.query() == self.folder.url.query();
        let known = self.found.entry(entry.path.clone()).or_default();
        // Pages also link to views of a file, such as `name?raw=1` or `name?edit`.
        if is_bare(&entry) {
            known.retain(|it| is_bare(it) || !is_same_path(&it.url, &entry.url));
        }
        let covers = |it: &Entry| {
            is_same_path(&it.url, &entry.url)
                && (is_bare(it) || is_folder || is_part || it.url.query() == entry.url.query())
        };
        if known.len() > 1 || known.iter().any(covers) {
            return Ok(());
        }
        self.budget.spend_on(&entry)?;
        if !is_sure && !is_folder && !entry.is_outside() {
            self.unsure.push_back(entry.clone());
        }
        known.push(entry);
        Ok(())
    }

    /// Reads a further page of a listing whose first page has the type `kind`.
    async fn read_further(
        &mut self,
        requester: &Requester<'_>,
        (url, query): (Url, String),
        kind: Option<&HeaderValue>,
    ) -> Result<(), SourceFailure> {
        let answer = requester
            .send(Method::GET, url.clone(), &HeaderMap::new())
            .await?;
        let headers = answer.response.headers();
        if !has_type(headers, "html") && headers.get(CONTENT_TYPE) != kind {
            // It is a download without a name, and gets the one that wget gives it.
            let name = format!("index.html?{}", query.replace('/', "%2F"));
            return self.add(Entry::new(&name, url), true, false);
        }
        let found = requester.document(answer, &url).await?;
        let mut page = IndexPage::parse(found.url, &found.headers, &found.body)?;
        check_is_open(&self.folder.url, 0, &self.folder, &page, &found.body)?;
        if !self.folder.is_at(&page.url) && page.url != url && !page.shows_files() {
            return Err(no_listing(&page.url));
        }
        page.ignore_inner_base(&self.folder);
        self.take(&page, false)
    }

    /// Forgets the optional entries that the server does not have.
    async fn drop_absent(&mut self, requester: &Requester<'_>) {
        let mut entries = Vec::new();
        for path in &self.optional {
            if let Some([entry]) = self.found.get(path).map(Vec::as_slice) {
                entries.push(entry.clone());
            }
        }
        for batch in entries.chunks(PROBES_AT_ONCE) {
            let mut probes = Vec::new();
            for entry in batch {
                probes.push(probe::is_absent(requester, &entry.url));
            }
            let answers = join_all(probes).await;
            for (entry, is_absent) in batch.iter().zip(answers) {
                if is_absent {
                    self.found.remove(&entry.path);
                }
            }
        }
    }

    async fn probe_some(&mut self, requester: &Requester<'_>) -> Result<(), SourceFailure> {
        let mut batch = Vec::new();
        while batch.len() < PROBES_AT_ONCE
            && let Some(entry) = self.unsure.pop_front()
        {
            let samples = extension(&entry.path).and_then(|it| self.samples.get(it));
            let is_wanted = self
                .found
                .get(&entry.path)
                .is_some_and(|it| it.contains(&entry));
            if is_wanted
                && (!samples.is_some_and(ExtensionCounts::are_enough) || is_page(&entry.path))
            {
                batch.push(entry);
            }
        }
        let mut probes = Vec::new();
        for entry in &batch {
            probes.push(probe::kind_of(requester, entry));
        }
        let kinds = try_join_all(probes).await?;
        for (entry, kind) in batch.into_iter().zip(kinds) {
            if let Some(end) = extension(&entry.path) {
                self.samples.entry(end.to_owned()).or_default().count(&kind);
            }
            match kind {
                LinkTarget::File | LinkTarget::Unreadable => {}
                LinkTarget::Page(page) => self.take(&page, true)?,
                LinkTarget::Folder(url) => {
                    self.found.remove(&entry.path);
                    self.add(Entry::new(&format!("{}/", entry.path), url), true, false)?;
                    self.slashless.insert(entry.path);
                }
            }
        }
        Ok(())
    }
}
