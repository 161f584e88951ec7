//! Sources that only the caller can reach: a file that it has opened, or a helper program that it runs.
//!
//! The caller passes a descriptor with its request. The node reads through that, and never opens anything for it.

mod file;
pub mod helper;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dfnode_base::blocking::spawn_blocking;
use dfnode_base::untrusted_fd::UntrustedFd;
use dfnode_tracker::{SourceFailure, VersionId};
use tokio::sync::Semaphore;
use url::Url;

use self::file::OpenFile;
use self::helper::HelperLink;
use crate::response::failure::{final_, transient};
use crate::unconditional_ranges::RangeReadable;

/// The scheme of files.
pub const FILE_SCHEME: &str = "file";

/// The threads that may wait for the file systems that the operator has named.
static TRUSTED_THREADS: Semaphore = Semaphore::const_new(64);
/// The threads that may wait for other file systems. A user can mount one that never answers.
static UNTRUSTED_THREADS: Semaphore = Semaphore::const_new(16);

/// The way to a caller's file or helper. Clones share it.
#[derive(Clone)]
pub struct CallerSourceHandle(Arc<dyn RangeReadable>);

/// Whether other hosts may have what a [`CallerSourceHandle`] gives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sharing {
    /// They may. The caller has just shown that it may read this version, if there is one.
    Shared(Option<VersionId>),
    /// They may not, for this reason.
    Unshared(String),
}

impl CallerSourceHandle {
    /// Checks that `descriptor` is a readable file. It is shared if it is the one at `url`, on one of `mounts`.
    ///
    /// # Errors
    /// If it is no such file.
    #[dfnode_base::compiled_once]
    pub async fn file(
        descriptor: Arc<UntrustedFd>,
        url: &Url,
        mounts: Vec<PathBuf>,
    ) -> Result<(Self, Sharing), SourceFailure> {
        let path = url.to_file_path().ok().filter(|_| url.query().is_none());
        let path = path.ok_or_else(|| final_("write file:///PATH, with `%3F` for a `?`"))?;
        let (file, sharing) = OpenFile::check(descriptor, path, mounts).await?;
        Ok((Self(Arc::new(file)), sharing))
    }

    /// Takes the socket on which a caller serves `program`. Its content is shared if root has installed that.
    ///
    /// # Errors
    /// If `descriptor` is no socket, or the program refuses the caller.
    #[dfnode_base::compiled_once]
    pub async fn helper(
        descriptor: Arc<UntrustedFd>,
        url: &Url,
        program: PathBuf,
    ) -> Result<(Self, Sharing), SourceFailure> {
        let link = HelperLink::new(&descriptor)?;
        let is_named =
            program.file_name() == Path::new(&helper::program_name(url.scheme())).file_name();
        let why = format!(
            "{} is not installed by root where the node sees it",
            program.display()
        );
        let is_roots = blocking(&UNTRUSTED_THREADS, move || helper::is_roots(&program)).await?;
        let sharing = if is_named && is_roots {
            // One user's callers may give the program different credentials.
            match link.describe().await {
                Err(SourceFailure::Transient { .. }) => Sharing::Shared(None),
                described => Sharing::Shared(Some(described?.version())),
            }
        } else {
            Sharing::Unshared(why)
        };
        Ok((Self(Arc::new(link)), sharing))
    }

    pub(crate) fn ranged(&self) -> &dyn RangeReadable {
        &*self.0
    }
}

impl PartialEq for CallerSourceHandle {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for CallerSourceHandle {}

/// Runs `work` on one of `threads`, which stays taken until it returns.
async fn blocking<T: Send + 'static>(
    threads: &'static Semaphore,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, SourceFailure> {
    let permit = threads.acquire().await;
    let done = spawn_blocking(move || (work(), drop(permit)).0).await;
    done.map_err(|_| transient("the node is stopping"))
}
