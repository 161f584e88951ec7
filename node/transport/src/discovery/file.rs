//! `--join-file`: one target a line, read again when it changes.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dfnode_base::text_encoding;

use super::candidates::MAX_ADDRS;
use super::join::{JoinTarget, ParseTargetError};

/// Large enough for [`MAX_ADDRS`] long addresses.
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// A file with targets.
#[derive(Debug)]
pub struct JoinFile {
    path: PathBuf,
    /// The file's modification time and length when it was last read.
    seen: Option<(SystemTime, u64)>,
}

impl JoinFile {
    /// Watches the file at `path`.
    pub const fn new(path: PathBuf) -> Self {
        Self { path, seen: None }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The targets, if the file changed since the last call. It may be missing for a while.
    pub fn read_if_changed(&mut self) -> Option<BTreeSet<JoinTarget>> {
        let looks = look(&self.path);
        if looks == self.seen {
            return None;
        }
        let lines = read_join_file(&self.path)
            .inspect_err(|error| {
                tracing::warn!(path = %self.path.display(), %error, "cannot read the join file");
            })
            .ok()?;
        self.seen = looks;
        Some(valid(&self.path, lines))
    }
}

fn look(path: &Path) -> Option<(SystemTime, u64)> {
    let metadata = path.metadata().ok()?;
    Some((metadata.modified().ok()?, metadata.len()))
}

/// A line's number and its target.
pub type JoinLine = (usize, Result<JoinTarget, ParseTargetError>);

/// Reads one target per line. Skips empty lines and `#` comments.
///
/// # Errors
/// If the file cannot be read as text.
pub fn read_join_file(path: &Path) -> io::Result<Vec<JoinLine>> {
    let text = text_encoding::read(File::open(path)?, MAX_FILE_BYTES)?;
    let lines = text
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default().trim());
    let lines = (1..).zip(lines).filter(|(_, line)| !line.is_empty());
    Ok(lines.map(|(number, line)| (number, line.parse())).collect())
}

/// Logs and skips invalid lines.
fn valid(path: &Path, lines: Vec<JoinLine>) -> BTreeSet<JoinTarget> {
    lines
        .into_iter()
        .filter_map(|(line, target)| {
            target
                .inspect_err(|error| {
                    tracing::warn!(path = %path.display(), line, %error, "a line of the join file is skipped");
                })
                .ok()
        })
        // Take one more than the limit, so that the overflow is logged.
        .take(MAX_ADDRS + 1)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_when_it_changes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("peers");
        let mut file = JoinFile::new(path.clone());
        assert_eq!(file.read_if_changed(), None);
        std::fs::write(&path, "# peers\npeer-a\n\n10.0.0.1:7 # b\nhttp://no\n").unwrap();
        let expected = ["peer-a", "10.0.0.1:7"].map(|text| text.parse().unwrap());
        assert_eq!(file.read_if_changed(), Some(expected.into()));
        assert_eq!(file.read_if_changed(), None);
        std::fs::write(&path, "peer-b\n").unwrap();
        assert_eq!(file.read_if_changed().unwrap().len(), 1);
    }
}
