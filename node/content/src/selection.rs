//! Which files of a folder or an image are downloaded.

use dfnode_api::stand_in::Filters;
use glob::Pattern;
use regex::Regex;
use url::Url;

/// Selects files. Paths are relative to the downloaded folder. A pattern that matches a folder matches all below it.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// Only paths that match one of these, if there are any.
    pub include: Vec<Pattern>,
    /// No paths that match one of these.
    pub exclude: Vec<Pattern>,
    /// Only this many levels of folders.
    pub levels: Option<usize>,
    /// Only files whose URL matches.
    pub accept: Option<Regex>,
    /// No files or folders whose URL matches.
    pub reject: Option<Regex>,
    /// Of an image, only these platforms. Without any, that of this host.
    pub platforms: Vec<String>,
}

impl Selection {
    /// The form in which it travels to a node.
    pub fn filters(&self) -> Filters {
        Filters {
            include: self.include.iter().map(ToString::to_string).collect(),
            exclude: self.exclude.iter().map(ToString::to_string).collect(),
            levels: self.levels,
            accept: self.accept.as_ref().map(ToString::to_string),
            reject: self.reject.as_ref().map(ToString::to_string),
        }
    }

    /// Returns `None` if a filter is malformed.
    pub(crate) fn of(filters: &Filters) -> Option<Self> {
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
            platforms: Vec::new(),
        })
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
        self.levels
            .is_none_or(|levels| path.matches('/').count() < levels)
            && !matches_any(&self.exclude, path)
            && !self
                .reject
                .as_ref()
                .is_some_and(|it| it.is_match(url.as_str()))
    }

    /// Whether to download the file `path`.
    pub fn takes(&self, path: &str, url: &Url) -> bool {
        self.enters(path, url)
            && (self.include.is_empty() || matches_any(&self.include, path))
            && self
                .accept
                .as_ref()
                .is_none_or(|it| it.is_match(url.as_str()))
    }
}

fn matches_any(patterns: &[Pattern], path: &str) -> bool {
    let folders = path
        .match_indices('/')
        .flat_map(|(at, _)| [&path[..at], &path[..=at]]);
    let mut paths = folders.chain([path]);
    paths.any(|path| patterns.iter().any(|pattern| pattern.matches(path)))
}
