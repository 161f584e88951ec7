//! Keeps secrets out of messages that quote what a user has written, which may be a secret in the wrong place.

use std::ops::Range;
use std::path::Path;

const MASK: &str = "***";
/// The beginnings of keys and tokens: dfnode's own, the hubs', GitHub's, GitLab's, and JSON web tokens.
const TOKEN_PREFIXES: [&str; 9] = [
    "dfnode-cluster-key-1:",
    "dfnode-node-key-1:",
    "dfnode_secret_",
    "hf_",
    "ms-",
    "ghp_",
    "github_pat_",
    "glpat-",
    "eyJ",
];
/// A query with one of these words is hidden.
const SECRET_PARAMETERS: [&str; 6] = [
    "sig=",
    "signature=",
    "token=",
    "key=",
    "secret=",
    "password=",
];
/// So many letters and digits in a row are hardly a word.
const MIN_TOKEN_CHARS: usize = 16;
const QUOTES: [char; 3] = ['\'', '"', '`'];

/// Masks the keys, tokens, logins and signed queries in a message, and the text that serde quotes for a wrong type.
pub fn message(text: &str) -> String {
    let text = mask_between(text, "PRIVATE KEY-----", "-----END");
    let text = mask_between(&text, "invalid type: string \"", "\", expected");
    let words = text.split_inclusive(char::is_whitespace);
    words.map(mask_word).collect()
}

/// Names a file that should hold a secret, unless the name may be the secret itself.
pub fn file_name(path: &Path) -> String {
    if may_be_secret(path) {
        return format!("{MASK} (this must be the name of a file, but looks like a secret)");
    }
    path.display().to_string()
}

/// Whether the part of `path` that does not exist looks like a token, a login or the content of a file.
pub fn may_be_secret(path: &Path) -> bool {
    let existing = path.ancestors().find(|it| it.symlink_metadata().is_ok());
    let rest = existing.and_then(|it| path.strip_prefix(it).ok());
    let rest = rest.unwrap_or(path).to_string_lossy();
    let is_random = |part: &str| {
        let digits = part.matches(|it: char| it.is_ascii_digit() || it.is_uppercase());
        2 * digits.count() >= MIN_TOKEN_CHARS && !part.contains(['.', '$'])
    };
    rest.contains(['=', ':', '"', '\n'])
        || rest.split_whitespace().count() > 3
        || rest
            .split(is_separator)
            .any(|it| it.len() >= MIN_TOKEN_CHARS)
        || is_random(&rest)
}

const fn is_separator(it: char) -> bool {
    !it.is_ascii_alphanumeric()
}

fn mask_between(mut text: &str, start: &str, end: &str) -> String {
    let mut masked = String::new();
    while let Some((before, rest)) = text.split_once(start) {
        masked.extend([before, start]);
        text = rest;
        // The last line of a key has the words of its first.
        let is_end = before
            .rsplit("-----")
            .next()
            .is_some_and(|it| it.starts_with("END"));
        if !is_end {
            masked.push_str(MASK);
            text = &rest[rest.find(end).unwrap_or(rest.len())..];
        }
    }
    masked + text
}

fn mask_word(word: &str) -> String {
    let mut word = word.to_owned();
    for find in [login_in, query_in] {
        if let Some(secret) = find(&word) {
            word.replace_range(secret, MASK);
        }
    }
    while let Some(secret) = token_in(&word) {
        word.replace_range(secret, MASK);
    }
    word
}

fn token_in(word: &str) -> Option<Range<usize>> {
    let mut starts = TOKEN_PREFIXES.iter().flat_map(|it| word.match_indices(*it));
    starts.find_map(|(at, prefix)| {
        let start = at + prefix.len();
        let rest = &word[start..];
        let token = rest
            .split(|it| is_separator(it) && !"-_.".contains(it))
            .next()?;
        let is_long = token.split(is_separator).next()?.len() >= MIN_TOKEN_CHARS;
        let is_uuid = token.split(is_separator).map(str::len).eq([8, 4, 4, 4, 12]);
        (is_long || is_uuid).then_some(start..start + token.len())
    })
}

/// The URL may be invalid, for example because it has no scheme or its password has a slash.
fn login_in(word: &str) -> Option<Range<usize>> {
    let bare = ("", word.trim_start_matches(QUOTES));
    let (scheme, rest) = word.split_once("://").unwrap_or(bare);
    let authority = rest.split('/').next()?;
    let has_password = authority
        .split_once(':')
        .is_some_and(|(host, port)| !host.contains('[') && port.parse::<u16>().is_err());
    let end = authority
        .rfind('@')
        .filter(|it| scheme.contains("http") || authority[..*it].contains(':'));
    let end = end.or_else(|| {
        rest.rfind('@')
            .filter(|it| has_password && *it > authority.len())
    })?;
    let is_image = ["@sha256:", "@sha512:"]
        .iter()
        .any(|it| rest[end..].starts_with(it));
    let start = word.len() - rest.len();
    (!is_image && &rest[..end] != "USER:PASSWORD").then_some(start..start + end)
}

fn query_in(word: &str) -> Option<Range<usize>> {
    let (url, query) = word.split_once('?')?;
    let query = query.trim_end_matches(|it: char| {
        it.is_whitespace() || QUOTES.contains(&it) || ":;,)]".contains(it)
    });
    let (start, lower) = (url.len() + 1, query.to_ascii_lowercase());
    let is_secret = SECRET_PARAMETERS.iter().any(|it| lower.contains(it));
    is_secret.then_some(start..start + query.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked() {
        for (text, expected) in [
            ("'http://me:p@ss@h:1x/f@1'", "'http://***@h:1x/f@1'"),
            (
                "ftp://me:ä/b@h https://token@h",
                "ftp://***@h https://***@h",
            ),
            (
                "ms-01234567-0123-0123-0123-0123456789ab ms-marco",
                "ms-*** ms-marco",
            ),
            ("`me:pw@h/f`", "`***@h/f`"),
            ("'http://h/?a=1&sig=x': no", "'http://h/?***': no"),
            (
                "/a/dfnode_secret_0123456789abcdef: no",
                "/a/dfnode_secret_***: no",
            ),
            (
                "-----BEGIN PRIVATE KEY-----\na\n-----END PRIVATE KEY-----: no",
                "-----BEGIN PRIVATE KEY-----***-----END PRIVATE KEY-----: no",
            ),
        ] {
            assert_eq!(message(text), expected);
            assert_eq!(message(expected), expected);
        }
    }

    #[test]
    fn names_and_advice_stay() {
        let text = "app:1@sha256:ab r:5000/a@sha256:ab hf://o/m@main http://h:1/@scope http://[::1]:1/@a me@host: \
            abfs://box@account/f s3://b/?endpoint=x http://USER:PASSWORD@HOST hf_xet dfnode-cluster-key-1:…";
        assert_eq!(message(text), text);
        for name in [
            "cluster.key",
            "/no/such/key",
            "my list.txt",
            "$CREDENTIALS/key",
        ] {
            assert_eq!(file_name(Path::new(name)), name);
        }
    }
}
