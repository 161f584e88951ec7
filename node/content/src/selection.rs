//! Which files of a folder or an image are downloaded.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfnode_api::stale_if_error::FileFilters;
use glob::{Pattern, PatternError};
use parking_lot::Mutex;
use regex::Regex;
use url::Url;

/// The limit on the patterns that one with braces stands for.
const MAX_ALTERNATIVES: usize = 64;

/// Selects files. Paths are relative to the downloaded folder. A pattern that matches a folder matches all below it.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// Only paths that match one of these, if there are any.
    pub include: Vec<Pattern>,
    /// No paths that match one of these.
    pub exclude: Vec<Pattern>,
    /// Whether a bare name in `exclude` matches at every depth, and `./NAME` only at the top.
    pub excludes_like_tar: bool,
    /// Only this many levels of folders.
    pub levels: Option<usize>,
    /// Only files whose URL matches.
    pub accept: Option<Regex>,
    /// No files or folders whose URL matches.
    pub reject: Option<Regex>,
    /// Of an image, only these platforms. Without any, that of this host.
    pub platforms: Vec<String>,
    /// The patterns and alternatives that have matched a path so far. Clones share them.
    pub matched: Arc<Mutex<BTreeSet<String>>>,
}

impl Selection {
    /// Reads a pattern, in which `{a,b}` stands for either.
    ///
    /// # Errors
    /// If it is malformed, or has too many alternatives.
    pub fn pattern(text: &str) -> Result<Pattern, PatternError> {
        alternatives(text)?;
        Pattern::new(text)
    }

    /// The form in which it travels to a node.
    pub fn filters(&self) -> FileFilters {
        FileFilters {
            include: self.include.iter().map(ToString::to_string).collect(),
            exclude: self.exclude.iter().map(ToString::to_string).collect(),
            levels: self.levels,
            accept: self.accept.as_ref().map(ToString::to_string),
            reject: self.reject.as_ref().map(ToString::to_string),
        }
    }

    /// Returns `None` if a filter is malformed.
    pub(crate) fn of(filters: &FileFilters) -> Option<Self> {
        let patterns = |all: &[String]| {
            all.iter()
                .map(|it| it.parse().ok())
                .collect::<Option<Vec<Pattern>>>()
        };
        Some(Self {
            include: patterns(&filters.include)?,
            exclude: patterns(&filters.exclude)?,
            levels: filters.levels,
            accept: filters.accept.as_deref().map(Regex::new).transpose().ok()?,
            reject: filters.reject.as_deref().map(Regex::new).transpose().ok()?,
            ..Self::default()
        })
    }

    /// The alternatives of `patterns` that have matched none of the paths that it was asked about.
    pub fn unmatched(&self, patterns: &[Pattern]) -> Vec<Pattern> {
        let is_open = |it: &Pattern| !self.matched.lock().contains(it.as_str());
        let open = patterns.iter().filter(|it| is_open(it));
        open.flat_map(|it| alternatives(it.as_str()).unwrap_or_default())
            .filter(is_open)
            .collect()
    }

    /// A warning for each flag that has [unmatched](Self::unmatched) alternatives.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (flag, patterns) in [("--include", &self.include), ("--exclude", &self.exclude)] {
            let open = self.unmatched(patterns);
            let texts: Vec<_> = open.iter().map(|it| format!("{:?}", it.as_str())).collect();
            if !texts.is_empty() {
                warnings.push(format!(
                    "no listed file matches {flag} {}",
                    texts.join(" or ")
                ));
            }
        }
        warnings
    }

    fn note_matches(&self, path: &str) {
        for (patterns, like_tar) in [
            (&self.include, false),
            (&self.exclude, self.excludes_like_tar),
        ] {
            for pattern in patterns.iter().chain(&self.unmatched(patterns)) {
                if with_folders(path).any(|it| is_match(pattern, it, like_tar)) {
                    self.matched.lock().insert(pattern.to_string());
                }
            }
        }
    }

    /// Whether it enters the folder `path`, or takes the file.
    pub(crate) fn wants(&self, path: &str, url: &Url) -> bool {
        if path.ends_with('/') {
            self.enters(path, url)
        } else {
            self.takes(path, url)
        }
    }

    /// Whether to look into the folder `path`, which ends in `/`.
    pub fn enters(&self, path: &str, url: &Url) -> bool {
        self.note_matches(path);
        self.levels
            .is_none_or(|levels| path.matches('/').count() < levels)
            && !matches_any(&self.exclude, path, self.excludes_like_tar)
            && !self
                .reject
                .as_ref()
                .is_some_and(|it| it.is_match(url.as_str()))
    }

    /// Whether to download the file `path`.
    pub fn takes(&self, path: &str, url: &Url) -> bool {
        self.enters(path, url)
            && (self.include.is_empty() || matches_any(&self.include, path, false))
            && self
                .accept
                .as_ref()
                .is_none_or(|it| it.is_match(url.as_str()))
    }
}

fn with_folders(path: &str) -> impl Iterator<Item = &str> {
    let folders = path
        .match_indices('/')
        .flat_map(move |(at, _)| [&path[..at], &path[..=at]]);
    folders.chain([path])
}

fn is_match(pattern: &Pattern, path: &str, like_tar: bool) -> bool {
    let text = pattern.as_str();
    if like_tar && text.starts_with("./") {
        return pattern.matches(&format!("./{path}"));
    }
    let is_bare = like_tar && !text.trim_end_matches('/').contains('/');
    let mut slashes = path.trim_end_matches('/').match_indices('/');
    pattern.matches(path) || is_bare && slashes.any(|(at, _)| pattern.matches(&path[at + 1..]))
}

fn matches_any(patterns: &[Pattern], path: &str, like_tar: bool) -> bool {
    // A name may have braces too, so each pattern also counts as it is written.
    let braced = patterns.iter().filter(|it| it.as_str().contains('{'));
    let further: Vec<_> = braced
        .flat_map(|it| alternatives(it.as_str()).unwrap_or_default())
        .collect();
    with_folders(path).any(|path| {
        patterns
            .iter()
            .chain(&further)
            .any(|it| is_match(it, path, like_tar))
    })
}

/// The patterns that `text` stands for.
fn alternatives(text: &str) -> Result<Vec<Pattern>, PatternError> {
    let (mut done, mut pending) = (Vec::new(), vec![text.to_owned()]);
    while let Some(text) = pending.pop() {
        let Some(marks) = first_choice(&text) else {
            done.push(Pattern::new(&text)?);
            continue;
        };
        let count = marks.len() - 1;
        if done.len() + pending.len() + count > MAX_ALTERNATIVES {
            return Err(PatternError {
                pos: marks[0],
                msg: "the braces have too many alternatives; write several patterns",
            });
        }
        let (before, after) = (&text[..marks[0]], &text[marks[count] + 1..]);
        for pair in marks.windows(2) {
            pending.push([before, &text[pair[0] + 1..pair[1]], after].concat());
        }
    }
    Ok(done)
}

/// The positions of the braces and commas of the `{a,b}` that ends first. Between `[` and `]` they are plain characters.
fn first_choice(text: &str) -> Option<Vec<usize>> {
    let mut open: Vec<Vec<usize>> = Vec::new();
    let mut signs = text.char_indices().peekable();
    while let Some((at, sign)) = signs.next() {
        if sign == '[' {
            signs.next_if(|it| it.1 == '!');
            // The first character of a class may be `]`.
            signs.next();
            signs.find(|it| it.1 == ']')?;
        } else if sign == '{' {
            open.push(vec![at]);
        } else if sign == ','
            && let Some(marks) = open.last_mut()
        {
            marks.push(at);
        } else if sign == '}'
            && let Some(mut marks) = open.pop()
            && marks.len() > 1
        {
            marks.push(at);
            return Some(marks);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alternative_without_a_match_is_named() {
        let url = Url::parse("file:///").unwrap();
        for (pattern, expected) in [
            ("*.{json,md}", None),
            ("*.{json, md}", Some("*. md")),
            ("*.{json", Some("*.{json")),
            ("{1..2}*", Some("{1..2}*")),
        ] {
            let selection = Selection {
                exclude: vec![Selection::pattern(pattern).unwrap()],
                ..Selection::default()
            };
            for path in ["1.json", "2.md"] {
                let _ = selection.takes(path, &url);
            }
            let expected = expected.map(|it| format!("no listed file matches --exclude {it:?}"));
            assert_eq!(selection.warnings().pop(), expected);
        }
    }

    #[test]
    fn a_bare_name_matches_at_every_depth() {
        for (pattern, path, expected) in [
            (".env", ".env", true),
            (".env", "a/b/.env", true),
            (".env", "a/b.env", false),
            (".git/", "a/.git/config", true),
            ("{x/y,id_*}", "a/id_rsa", true),
            ("x/y", "a/x/y", false),
            ("./.env", ".env", true),
            ("./.env", "a/.env", false),
        ] {
            let patterns = [Selection::pattern(pattern).unwrap()];
            assert_eq!(
                matches_any(&patterns, path, true),
                expected,
                "{pattern} {path}"
            );
        }
    }

    #[test]
    fn braces_stand_for_alternatives() {
        for (pattern, path, expected) in [
            ("*.{json,bin}", "a/b.bin", true),
            ("*.{json,bin}", "a.txt", false),
            ("{a,b{1,2}}/x{,y}", "b2/x/file", true),
            ("{a,b}", "{a,b}", true),
            ("{a}", "a", false),
            ("[{]a,b}", "b", false),
            ("{[],],b}", ",", true),
        ] {
            let patterns = [Selection::pattern(pattern).unwrap()];
            assert_eq!(matches_any(&patterns, path, false), expected, "{pattern}");
        }
        assert!(Selection::pattern(&"{a,b}".repeat(40)).is_err());
    }
}
