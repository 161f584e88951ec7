//! Names of files that need not be UTF-8.
//!
//! The path of an [`Entry`](crate::Entry) is text, in which `%XX` stands for each byte that is not UTF-8. Its URL has
//! the exact bytes, and so tells such a name from one that really contains `%XX`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use percent_encoding::{percent_decode_str, percent_encode_byte};
use url::Url;

/// Returns `bytes` as text, with `%XX` for each byte that is not UTF-8.
pub fn text(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().copied().map(percent_encode_byte));
    }
    text
}

/// The name for which a segment of a URL stands.
pub fn of_segment(segment: &str) -> Vec<u8> {
    let mut name = Vec::with_capacity(segment.len());
    for byte in percent_decode_str(segment) {
        name.push(byte);
        // Python's servers write a byte that is not UTF-8 as a lone surrogate, U+DC80 to U+DCFF.
        if let [.., 0xed, high @ (0xb2 | 0xb3), low @ 0x80..=0xbf] = name[..] {
            name.truncate(name.len() - 3);
            name.push(low | ((high & 1) << 6));
        }
    }
    // Legacy encodings have such bytes too, but among others that are not UTF-8.
    let plain: Vec<_> = percent_decode_str(segment).collect();
    let invalid: usize = plain.utf8_chunks().map(|it| it.invalid().len()).sum();
    if invalid * 2 == (plain.len() - name.len()) * 3 {
        name
    } else {
        plain
    }
}

/// The path under which the file at `url` is saved, if its listed path is `path`.
pub fn on_disk(path: &str, url: &Url) -> PathBuf {
    let mut names = url.path().rsplit('/').map(of_segment);
    let exact = |part: &str| {
        let name = names.next().filter(|name| text(name) == part);
        name.map_or_else(|| part.into(), OsString::from_vec)
    };
    let mut parts: Vec<OsString> = path.rsplit('/').map(exact).collect();
    parts.reverse();
    parts.into_iter().collect()
}

/// Whether two URLs have the same path, however they escape it.
pub fn is_same_path(one: &Url, other: &Url) -> bool {
    let bytes = |segment| percent_decode_str(segment).collect::<Vec<_>>();
    let [one, other] = [one, other].map(|url| url.path().split('/').map(bytes));
    one.eq(other)
}

/// The extension of the last name in `path`. The end of a version such as `1.2` is none.
pub fn extension(path: &str) -> Option<&str> {
    let (_, end) = path.rsplit_once('.')?;
    let is_word = end.bytes().all(|it| it.is_ascii_alphanumeric());
    (is_word && end.starts_with(char::is_alphabetic)).then_some(end)
}

/// Whether `path` is named like a web page or a style sheet.
pub fn is_page(path: &str) -> bool {
    let kinds = ["html", "htm", "xhtml", "shtml", "css"];
    extension(path).is_some_and(|end| kinds.iter().any(|it| end.eq_ignore_ascii_case(it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_keeps_its_bytes() {
        for (segment, name) in [
            ("r%e9%C3%A4", &b"r\xe9\xc3\xa4"[..]),
            ("r%25E9", b"r%E9"),
            ("r%ED%B3%A9%ED%B2%80", b"r\xe9\x80"),
            ("%B1%ED%B2%BB", b"\xb1\xed\xb2\xbb"),
        ] {
            let url = format!("http://h/d/{segment}/{segment}").parse().unwrap();
            let listed = text(&of_segment(segment));
            let path = on_disk(&format!("{listed}/{listed}"), &url);
            assert_eq!(path.into_os_string().into_vec(), [name, name].join(&b'/'));
        }
    }
}
