//! The seam at which a daemon's catalogue hears what hubs and folders say, and answers for them during an outage.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use dfnode_source::Page;
use dfnode_source::hubs::{File, FileLookupOptions, HubPath, is_hash};
use dfnode_tracker::SourceFailure;
use serde::{Deserialize, Serialize};

use crate::get::Fetch;

/// The outcome of one attempt.
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = Result<T, SourceFailure>> + Send + 'a>>;

/// One attempt of a caller at its source.
#[derive(Debug, Clone, Copy)]
pub struct Attempt<'a> {
    /// The request, with its final URL and credential.
    pub request: &'a Fetch,
    /// How many attempts have failed before.
    pub failures: usize,
    /// Whether the hub has just asked for a long pause, so that the notes are worth a try.
    pub is_paused: bool,
}

/// Who has described a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DescribedBy {
    /// Its hub, just now.
    Hub,
    /// The notes, because the hub is down.
    Notes,
}

/// A caller's selection of the files of a folder, as it travels to the node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FileFilters {
    /// The patterns of `--include`.
    pub include: Vec<String>,
    /// The patterns of `--exclude`.
    pub exclude: Vec<String>,
    /// The limit on the levels of folders.
    pub levels: Option<usize>,
    /// The expression that URLs must match.
    pub accept: Option<String>,
    /// The expression that URLs must not match.
    pub reject: Option<String>,
}

/// Why a name does not mean its latest version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OlderVersionReason {
    /// Its files are unknown.
    Unlisted,
    /// The cluster lacks this many of its wanted files.
    Lacks(usize),
    /// An operator has blocked it.
    Blocked,
}

/// What a name means while its source is down. It prints the sentence that every command shows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleResolution {
    /// The tag, branch or folder.
    pub name: String,
    /// The digest, the commit, or a short hash of the listing.
    pub version: String,
    /// Whether a pin has that version.
    pub is_pinned: bool,
    /// The latest version, if that is another.
    pub passed_over: Option<String>,
    /// Why that version is passed over.
    pub obstacle: OlderVersionReason,
    /// Whether each file of a folder must be fetched in the version that the listing names.
    pub binds_files: bool,
    /// Whether a caller on any host may have had a later version, whose files must not be overwritten.
    pub may_be_outdated: bool,
}

impl StaleResolution {
    /// A version as messages name it. A commit is whole, because commands take no shorter form.
    pub fn shown(version: &str) -> String {
        let (kind, digits) = match version.strip_prefix("sha256:") {
            Some(digits) => ("image sha256:", digits),
            None if is_hash(version) => return format!("commit {version}"),
            None => ("listing ", version),
        };
        // A member may have written it.
        let digits: String = digits
            .chars()
            .filter(char::is_ascii_hexdigit)
            .take(12)
            .collect();
        format!("{kind}{digits}")
    }
}

impl fmt::Display for StaleResolution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = Self::shown(&self.version);
        let pinned = if self.is_pinned { " (pinned)" } else { "" };
        write!(
            f,
            "without its source, {} means {version}{pinned}",
            self.name
        )?;
        if version.starts_with("listing") && !self.binds_files {
            f.write_str(", with each file in its newest cached version")?;
        }
        let Some(later) = self.passed_over.as_deref().map(Self::shown) else {
            return Ok(());
        };
        match self.obstacle {
            OlderVersionReason::Blocked => write!(f, "; the later {later} is blocked"),
            OlderVersionReason::Unlisted => {
                write!(f, "; the files of the later {later} are unknown")
            }
            OlderVersionReason::Lacks(1) => write!(f, "; the later {later} lacks 1 file"),
            OlderVersionReason::Lacks(count) => {
                write!(f, "; the later {later} lacks {count} files")
            }
        }
    }
}

/// Asks a source once. If that is down, it answers with what the source gave to anybody before.
pub trait StaleIfError: Send + Sync {
    /// Describes a hub's file.
    fn file<'a>(
        self: Arc<Self>,
        attempt: Attempt<'a>,
        place: &'a HubPath,
        question: FileLookupOptions,
    ) -> Answer<'a, (File, DescribedBy)>;

    /// Lists the first page of a folder.
    fn first_page(self: Arc<Self>, attempt: Attempt<'_>) -> Answer<'_, Page>;

    /// Says without the source what a folder or a hub's file means to a caller with these filters, and lists that version.
    fn recall<'a>(
        self: Arc<Self>,
        request: &'a Fetch,
        filters: &'a FileFilters,
    ) -> Answer<'a, (Page, StaleResolution)>;

    /// Renews a caller's kept access to a hub's file that it has already. Returns whether a pin keeps any access to
    /// that repository.
    fn renew_access<'a>(
        self: Arc<Self>,
        request: &'a Fetch,
        place: &'a HubPath,
    ) -> Answer<'a, bool>;

    /// Finds the owner that `place` lacks. If the request forbids the source, only the notes are asked.
    fn with_owner<'a>(
        self: Arc<Self>,
        request: &'a Fetch,
        place: &'a HubPath,
    ) -> Answer<'a, Option<HubPath>>;
}
