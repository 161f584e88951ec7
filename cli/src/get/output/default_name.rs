//! The default output file name.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use dfnode_source::file_name_encoding;
use percent_encoding::percent_decode_str;
use url::Url;

use crate::print;

/// The name for a URL that ends in a slash.
const INDEX: &str = "index.html";

/// The name length limit of common file systems.
const MAX_NAME_BYTES: usize = 255;

/// Returns the last segment of the URL's path, sanitized so that it always names a file in the current folder.
pub(in crate::get) fn of(url: &Url) -> PathBuf {
    let mut name = Vec::new();
    for chunk in last_name(url).utf8_chunks() {
        name.extend(chunk.valid().replace(|c| !is_plain(c), "_").bytes());
        name.extend(chunk.invalid());
    }
    let end =
        str::from_utf8(&name).map_or(MAX_NAME_BYTES, |it| it.floor_char_boundary(MAX_NAME_BYTES));
    name.truncate(end);
    match &name[..] {
        b"" | b"." | b".." => PathBuf::from(INDEX),
        _ => OsString::from_vec(name).into(),
    }
}

/// Tells the user if the name in `url` is too long for a file.
pub(in crate::get) fn tell_if_cut(url: &Url) {
    if last_name(url).len() > MAX_NAME_BYTES {
        print::note(format!(
            "a file's name has over {MAX_NAME_BYTES} bytes; saving it as {}",
            of(url).display()
        ));
    }
}

fn last_name(url: &Url) -> Vec<u8> {
    let last = url.path_segments().and_then(|mut parts| parts.next_back());
    file_name_encoding::of_segment(last.unwrap_or_default())
}

/// The name for the folder at `url`: the last segment of its path, or else its host or bucket.
pub(in crate::get) fn of_folder(url: &Url) -> PathBuf {
    let mut bare = url.clone();
    match dfnode_source::hubs::path_with_escaped_revision(url).trim_end_matches('/') {
        "" => bare.set_path(&format!("/{}", url.host_str().unwrap_or("root"))),
        path => bare.set_path(path),
    }
    of(&bare)
}

fn is_plain(c: char) -> bool {
    !c.is_control() && !"/\\".contains(c)
}

/// Percent-decodes `part`. Invalid UTF-8 becomes the replacement character.
pub(in crate::get) fn unescape(part: &str) -> String {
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
        assert_eq!(name.len(), 254);
        assert!(name.chars().all(|c| c == 'ä'));
    }
}
