//! Parsers for values that only the command line has.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use dfnode_content::image::ImageName;
use dfnode_content::source_helper::SchemeProgram;
use dfnode_content::{Selection, Target};
use dfnode_daemon::settings::{ValueError, wrong};
use dfnode_node::source::check_scheme;
use dfnode_source::caller_source::FILE_SCHEME;
use dfnode_source::caller_source::helper::program_name;
use dfnode_source::is_web;
use url::Url;

/// A header for the source. Its value may be a secret and is shown nowhere.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Header {
    /// The name as typed.
    pub(crate) name: String,
    /// The value without the spaces around it.
    pub(crate) value: String,
}

impl FromStr for Header {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let Some((name, value)) = text.split_once(':') else {
            return wrong("a header is written `Name: value`");
        };
        let is_token = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
        if name.is_empty() || !name.chars().all(is_token) {
            return wrong("the header name is empty or contains an invalid character");
        }
        let value = value.trim();
        if value.contains(|c: char| c.is_control() && c != '\t') {
            return wrong("the value of a header has a control character in it");
        }
        Ok(Self {
            name: name.to_owned(),
            value: value.to_owned(),
        })
    }
}

impl fmt::Debug for Header {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Header({}: …)", self.name)
    }
}

/// An inclusive byte range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Range {
    /// The first byte.
    pub(crate) first: u64,
    /// The last byte, if it is not the file's last.
    pub(crate) last: Option<u64>,
}

impl FromStr for Range {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let parsed = text.split_once('-').and_then(|(first, last)| {
            let first = first.parse().ok()?;
            let last = if last.is_empty() {
                None
            } else {
                Some(last.parse().ok()?)
            };
            Some(Self { first, last })
        });
        match parsed {
            Some(Self {
                first,
                last: Some(last),
            }) if last < first => wrong(format!("the range `{text}` ends before it begins")),
            Some(range) => Ok(range),
            None => wrong(format!(
                "`{text}` is not a range; write first and last byte, as in 0-1023, or 1024- to the end"
            )),
        }
    }
}

/// The accepted lengths of a task id in hex digits, from the short form in lists to the full id.
const ID_DIGITS: std::ops::RangeInclusive<usize> = 10..=64;

/// The target of `dfnode rm`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RemoveTarget {
    /// A file, folder, model, image or share.
    Named(Target),
    /// The task whose id has this prefix.
    Id(String),
}

impl FromStr for RemoveTarget {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_hex && ID_DIGITS.contains(&text.len()) {
            return Ok(Self::Id(text.to_ascii_lowercase()));
        }
        match text.parse() {
            Ok(image) if text.parse::<ImageName>().is_ok() => Ok(Self::Named(image)),
            Err(error) if !text.contains("://") && !Path::new(text).exists() => wrong(error),
            Ok(_) | Err(_) => source_url(text).map(|url| Self::Named(Target::of_url(&url, false))),
        }
    }
}

/// Reads a pattern for the paths below a folder.
pub(crate) fn pattern(text: &str) -> Result<glob::Pattern, glob::PatternError> {
    Selection::pattern(text.trim_start_matches("./"))
}

/// The program that reads `url`, unless dfnode does.
pub(crate) fn helper_of(url: &Url) -> Option<SchemeProgram> {
    check_scheme(url)
        .err()
        .and_then(|_| SchemeProgram::find(url.scheme()))
}

/// Whether `text` is an image, and not just as likely a URL without its scheme.
fn is_clearly_image(text: &str) -> bool {
    let has_version = text
        .rsplit_once('/')
        .is_some_and(|(_, last)| last.contains(':'));
    (has_version || text.contains("://")) && text.parse::<ImageName>().is_ok()
}

/// Reads a URL that can be downloaded.
pub(crate) fn source_url(text: &str) -> Result<Url, ValueError> {
    let url = match text.parse::<Url>() {
        Ok(url)
            if check_scheme(&url).is_ok() || text.contains("://") && helper_of(&url).is_some() =>
        {
            url
        }
        Err(url::ParseError::RelativeUrlWithoutBase)
            if !text.starts_with("//")
                && (text.starts_with(['.', '/']) || Path::new(text).exists()) =>
        {
            let url = std::path::absolute(text).unwrap_or_else(|_| text.into());
            return wrong(format!(
                "that is a path: write file://{}, or `-i {text}` for a list of URLs",
                url.display()
            ));
        }
        _ if is_clearly_image(text) => {
            return wrong(format!(
                "that is an image, which a container engine pulls; `dfnode preheat {text}` brings it to the hosts' caches"
            ));
        }
        // `localhost:8000/file` parses: as the scheme `localhost`.
        Ok(_) | Err(url::ParseError::RelativeUrlWithoutBase) if !text.contains("://") => {
            let other = text
                .parse::<ImageName>()
                .map_or("", |_| ", or use `dfnode preheat` for an image");
            let name = text.trim_start_matches('/');
            let first = name.split('/').next().unwrap_or_default();
            let urls = if first.contains(['.', ':']) || first == "localhost" {
                format!("https://{name}")
            } else {
                format!("hf://{name} for a model, dfnode://{name} for a share, or https://{name}")
            };
            return wrong(format!("the URL has no scheme: write {urls}{other}"));
        }
        Ok(url) => {
            let (unknown, program) = (check_scheme(&url).err(), program_name(url.scheme()));
            let unknown = unknown.map_or_default(|unknown| unknown.to_string());
            return wrong(format!("{unknown}; PATH has no executable {program}"));
        }
        Err(error) => return wrong(format!("invalid URL: {error}")),
    };
    let is_local = url.scheme() == FILE_SCHEME || check_scheme(&url).is_err();
    // The parser drops such parts, but in a store they belong to the name.
    if !is_local && !is_web(&url) && text.split('/').any(|part| matches!(part, "." | "..")) {
        return wrong("a name with `.` or `..` between slashes cannot be read");
    }
    match url.host_str() {
        Some(host) if !host.is_empty() => Ok(url),
        _ if is_local => Ok(url),
        _ => wrong("the URL names no host"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_hide_values_and_reject_newlines() {
        let header: Header = "Authorization:  Bearer secret ".parse().unwrap();
        assert_eq!(
            (header.name.as_str(), header.value.as_str()),
            ("Authorization", "Bearer secret")
        );
        assert!(!format!("{header:?}").contains("secret"));
        for unsound in ["no colon", ": value", "a b: c", "a: b\r\nc: d", "a: b\0"] {
            let error = unsound.parse::<Header>().unwrap_err().to_string();
            assert!(!error.contains("value`:"), "{error}");
        }
    }

    #[test]
    fn ranges_are_inclusive() {
        assert_eq!(
            "0-0".parse(),
            Ok(Range {
                first: 0,
                last: Some(0)
            })
        );
        assert_eq!(
            "5-".parse(),
            Ok(Range {
                first: 5,
                last: None
            })
        );
        for unsound in ["", "-", "-5", "5", "5-4", "a-b", "0-1,3-4"] {
            assert!(unsound.parse::<Range>().is_err(), "{unsound}");
        }
    }

    #[test]
    fn a_missing_scheme_error_suggests_https() {
        for bare in [
            "example.com/file",
            "localhost:8000/file",
            "//example.com/file",
        ] {
            let error = source_url(bare).unwrap_err().to_string();
            assert!(
                error.contains(&format!("write https://{}", bare.trim_start_matches('/'))),
                "{error}"
            );
        }
    }

    #[test]
    fn a_bare_name_suggests_models_and_shares() {
        let error = source_url("Team/Model-0.5B").unwrap_err().to_string();
        assert!(error.contains("write hf://Team/Model-0.5B"), "{error}");
        assert!(error.contains("dfnode://Team/Model-0.5B"), "{error}");
    }

    #[test]
    fn an_image_is_referred_to_preheat() {
        for image in ["alpine", "alpine:3", "r.lan:5000/a:1", "docker://alpine"] {
            let error = source_url(image).unwrap_err().to_string();
            assert!(error.contains("`dfnode preheat"), "{error}");
        }
    }

    #[test]
    fn urls_need_http_and_a_host() {
        assert!(source_url("http://example.com/a?b#c").is_ok());
        assert!(source_url("HTTPS://example.com").is_ok());
        for unsound in [
            "ftp://example.com/a",
            "s3://bucket/a/../b",
            "http://",
            "https://[::1/a",
            "",
        ] {
            assert!(source_url(unsound).is_err(), "{unsound}");
        }
    }
}
