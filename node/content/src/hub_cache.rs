//! The cache layout of Hugging Face's libraries: `blobs/DIGEST`, links to those in `snapshots/COMMIT/`, and `refs/`.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use dfnode_base::ambient;
use dfnode_source::hubs::{Place, is_hash};

use crate::destination::Destination;

/// A commit of a repository in that cache.
#[derive(Debug)]
pub struct Snapshot {
    repository: PathBuf,
    commit: String,
    /// The branch or tag that was asked for, or the commit.
    revision: String,
}

impl Snapshot {
    /// The snapshot of `place` in the cache at `root`. `None` if `commit` is none.
    pub fn new(root: &Path, place: &Place, commit: &str) -> Option<Self> {
        let name = format!("{}--{}", place.kind, place.repository.replace('/', "--"));
        is_hash(commit).then(|| Self {
            repository: root.join(name),
            commit: commit.to_owned(),
            revision: place.revision.clone(),
        })
    }

    /// The folder in which programs find the files.
    pub fn folder(&self) -> PathBuf {
        self.repository.join("snapshots").join(&self.commit)
    }

    /// Where the file with this digest lies. `None` if `digest` is none.
    pub fn blob(&self, digest: &str) -> Option<Destination> {
        is_hash(digest).then(|| self.destination(self.repository.join("blobs").join(digest)))
    }

    /// Gives a blob its `path` in the repository.
    ///
    /// # Errors
    /// If the link cannot be made.
    pub fn link(&self, path: &str, digest: &str) -> io::Result<()> {
        let target = format!(
            "{}blobs/{digest}",
            "../".repeat(2 + path.matches('/').count())
        );
        replace(&self.destination(self.folder().join(path)), |link| {
            symlink(&target, link)
        })
    }

    /// Points the revision to this commit. Offline, programs then load it, so it must have all its files.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn publish(&self) -> io::Result<()> {
        if self.revision == self.commit {
            return Ok(());
        }
        let name = self.repository.join("refs").join(&self.revision);
        replace(&self.destination(name), |file| {
            fs::File::create_new(file)?.write_all(self.commit.as_bytes())
        })
    }

    /// The user has named only the cache's root.
    fn destination(&self, path: PathBuf) -> Destination {
        let chosen = path
            .ancestors()
            .take_while(|it| it.starts_with(&self.repository))
            .count();
        Destination::new(path, chosen)
    }
}

/// Replaces `destination` atomically with what `make` creates.
fn replace(
    destination: &Destination,
    make: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let held = destination.hold_to_replace()?;
    let path = held.path();
    let draft = path.with_file_name(format!(".dfnode-{:016x}", ambient::seed()));
    let done = make(&draft).and_then(|()| fs::rename(&draft, path));
    done.inspect_err(|_| drop(fs::remove_file(&draft)))
}
