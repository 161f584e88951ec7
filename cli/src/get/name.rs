//! The default output file name.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use url::Url;

/// The name for a URL that ends in a slash.
const INDEX: &str = "index.html";

/// The name length limit of common file systems, minus a margin for temporary names.
const MAX_NAME_BYTES: usize = 200;

/// Returns the last segment of the URL's path, sanitized so that it always names a file in the current folder.
pub(super) fn of(url: &Url) -> PathBuf {
    let last = url
        .path_segments()
        .and_then(|mut parts| parts.next_back())
        .unwrap_or_default();
    let name: String = unescape(last)
        .chars()
        .map(|c| if is_plain(c) { c } else { '_' })
        .collect();
    match cut(&name) {
        "" | "." | ".." => PathBuf::from(INDEX),
        name => PathBuf::from(name),
    }
}

/// The name for the folder at `url`: the last segment of its path, or else its host or bucket.
pub(super) fn of_folder(url: &Url) -> PathBuf {
    let mut bare = url.clone();
    match dfnode_source::hubs::path_with_escaped_revision(url).trim_end_matches('/') {
        "" => bare.set_path(&format!("/{}", url.host_str().unwrap_or("root"))),
        path => bare.set_path(path),
    }
    of(&bare)
}

fn is_plain(c: char) -> bool {
    !c.is_control() && !"/\\\u{fffd}".contains(c)
}

fn cut(name: &str) -> &str {
    &name[..name.floor_char_boundary(MAX_NAME_BYTES)]
}

/// Percent-decodes `part`. Invalid UTF-8 becomes the replacement character.
pub(super) fn unescape(part: &str) -> String {
    percent_decode_str(part).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use std::path::{Component, Path};

    use super::*;

    fn name(url: &str) -> String {
        of(&url.parse().unwrap()).display().to_string()
    }

    #[test]
    fn the_name_is_the_last_path_segment() {
        assert_eq!(name("http://host/a/file.tar.gz?x=/y#z"), "file.tar.gz");
        assert_eq!(name("http://host/a%20b"), "a b");
        assert_eq!(name("http://host/%E4%BD%A0"), "你");
        assert_eq!(name("http://host/100%"), "100%");
    }

    #[test]
    fn a_folder_is_its_index() {
        for url in [
            "http://host",
            "http://host/",
            "http://host/a/",
            "http://host/?x",
            "http://host/a/..",
        ] {
            assert_eq!(name(url), INDEX, "{url}");
        }
    }

    #[test]
    fn no_url_names_a_file_elsewhere() {
        for part in [
            "..",
            "%2e%2e",
            "%2E.",
            ".",
            "..%2f..%2fetc%2fpasswd",
            "%2fetc%2fpasswd",
            "a%5c..%5cb",
            "%00",
            "%ff%0a",
        ] {
            let name = name(&format!("http://host/a/{part}"));
            let mut parts = Path::new(&name).components();
            assert!(
                matches!(parts.next(), Some(Component::Normal(_))),
                "{part}: {name}"
            );
            assert!(parts.next().is_none(), "{part}: {name}");
            assert!(!name.contains(['/', '\\', '\0', '\n']), "{part}: {name:?}");
        }
    }

    #[test]
    fn a_long_name_is_cut_between_letters() {
        let name = name(&format!("http://host/{}", "ä".repeat(500)));
        assert!(name.len() <= MAX_NAME_BYTES);
        assert!(name.chars().all(|c| c == 'ä'));
    }
}
