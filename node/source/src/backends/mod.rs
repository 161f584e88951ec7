//! The kinds of sources.
//!
//! To add one, implement [`Backend`] in a new file of this folder and add it to [`BACKENDS`].

mod web;

use dfnode_tracker::SourceFailure;
use url::Url;

use super::backend::{Backend, FolderEntry, ListError, Pages};
use super::failure::final_;

const BACKENDS: &[&dyn Backend] = &[&web::Web];

/// The URL's scheme is not supported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot download {scheme}:// URLs, only {}", known_schemes())]
pub struct UnknownScheme {
    /// The URL's scheme.
    pub scheme: String,
}

/// Checks that a URL's scheme is supported.
///
/// # Errors
/// If it is not. The message lists the supported schemes.
pub fn check_scheme(url: &Url) -> Result<(), UnknownScheme> {
    find(url).map(drop)
}

/// The URL at which the content of `url` is served, or else `url` itself.
pub fn served_at(url: &Url) -> Url {
    let endpoint = of(url).and_then(|backend| backend.resolve(url));
    endpoint.map_or_else(|_| url.clone(), |endpoint| endpoint.url)
}

/// Lists the direct children of `folder`, whose path ends in `/`. No name leads out of it, whatever the source says.
///
/// # Errors
/// If the scheme is not supported, or a page cannot be read.
pub async fn list(folder: &Url, pages: &dyn Pages) -> Result<Vec<FolderEntry>, ListError> {
    let backend = find(folder)?;
    let mut entries = backend.list(folder, pages).await?;
    entries.retain(|FolderEntry { name, .. }| {
        let bare = name.strip_suffix('/').unwrap_or(name);
        !matches!(bare, "" | "." | "..") && !bare.contains(|c: char| c == '/' || c.is_control())
    });
    Ok(entries)
}

pub(crate) fn of(url: &Url) -> Result<&'static dyn Backend, SourceFailure> {
    find(url).map_err(|unknown| final_(unknown.to_string()))
}

fn find(url: &Url) -> Result<&'static dyn Backend, UnknownScheme> {
    let mut backends = BACKENDS.iter().copied();
    let found = backends.find(|backend| backend.schemes().contains(&url.scheme()));
    found.ok_or_else(|| UnknownScheme {
        scheme: url.scheme().to_owned(),
    })
}

/// The supported schemes, as words for a message.
pub fn known_schemes() -> String {
    let schemes = BACKENDS.iter().flat_map(|backend| backend.schemes());
    let names: Vec<String> = schemes.map(|scheme| format!("{scheme}://")).collect();
    match names.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        Some(_) | None => names.concat(),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::{BoxFuture, ready};

    use super::*;

    struct Page(&'static str);

    impl Pages for Page {
        fn read<'a>(&'a self, _: &'a Url) -> BoxFuture<'a, Result<String, ListError>> {
            ready(Ok(self.0.to_owned())).boxed()
        }
    }

    #[tokio::test]
    async fn only_direct_children_are_entries() {
        let page = r#"<a href="../">up</a> <a href="?C=N">sort</a> <A class=x HREF='a%20b'> <a href=sub/>
            <a href="/d/c&amp;d"> <a href="http://other/d/e"> <a href="..%2Ff"> <a href="%2Fg"> <a href="..%2F">"#;
        let folder = "http://h/d/?t=1".parse().unwrap();
        let entries = list(&folder, &Page(page)).await.unwrap();
        let names: Vec<_> = entries.iter().map(|entry| &entry.name).collect();
        assert_eq!(names, ["a b", "c&d", "sub/"]);
        assert_eq!(entries[0].url.as_str(), "http://h/d/a%20b?t=1");
    }

    #[test]
    fn unknown_scheme_errors_list_supported_schemes() {
        let check = |url: &str| check_scheme(&url.parse().expect("a URL"));
        assert_eq!(check("HTTPS://h/x"), Ok(()));
        let error = check("gopher://h/x").expect_err("unknown").to_string();
        assert_eq!(
            error,
            "cannot download gopher:// URLs, only http:// and https://"
        );
    }
}
