//! Which files of a folder `dfget -r` downloads.

use glob::Pattern;
use regex::Regex;
use url::Url;

use super::command_line::CommandLine;
use crate::exit::Failure;

/// The flags that select files. Paths are relative to the downloaded folder.
pub(super) struct Selection {
    levels: Option<usize>,
    accept: Option<Regex>,
    reject: Option<Regex>,
    include: Vec<Pattern>,
    pub(super) max_files: Option<usize>,
}

impl Selection {
    pub(super) fn of(line: &CommandLine) -> Result<Self, Failure> {
        Ok(Self {
            levels: line.parsed("--level")?.pop().filter(|levels| *levels > 0),
            accept: line.parsed("--accept-regex")?.pop(),
            reject: line.parsed("--reject-regex")?.pop(),
            include: line.parsed("--include-files")?,
            max_files: line.parsed("--max-files")?.pop(),
        })
    }

    /// Whether to look into the folder `path`, which ends in `/`.
    pub(super) fn enters(&self, path: &str, url: &Url) -> bool {
        let depth = path.matches('/').count();
        self.levels.is_none_or(|levels| depth < levels) && !self.rejects(url)
    }

    /// Whether to download the file `path`.
    pub(super) fn takes(&self, path: &str, url: &Url) -> bool {
        let folders = path.match_indices('/').map(|(at, _)| &path[..=at]);
        let is_included = |path| self.include.iter().any(|glob| glob.matches(path));
        (self.include.is_empty() || folders.chain([path]).any(is_included))
            && self
                .accept
                .as_ref()
                .is_none_or(|it| it.is_match(url.as_str()))
            && !self.rejects(url)
    }

    fn rejects(&self, url: &Url) -> bool {
        self.reject
            .as_ref()
            .is_some_and(|it| it.is_match(url.as_str()))
    }
}
