//! Records every change before it is made, so that `--undo` can take it back.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::engine::{self, CONTAINERD_HOSTS_DIR, DEFAULT_HOSTS, Engine, HOSTS_FILE, MARK};
use crate::finding::Finding;
use crate::host_files::HostFiles;
use crate::{hosts_file, revert_edited_file};

/// Holds one folder for each journal. It is outside the data folder, because the node's user may write there.
const JOURNALS: &str = "/etc/dfnode-setup";
const FILE: &str = "undo.json";
/// Engines' files may hold passwords, so copies of them are private.
const PRIVATE: u32 = 0o600;

#[derive(Debug, Default, Serialize, Deserialize)]
struct RecordedChanges {
    files: BTreeMap<PathBuf, FileChange>,
    /// The folders that setup created.
    folders: BTreeSet<PathBuf>,
}

#[derive(Debug, Serialize, Deserialize)]
struct FileChange {
    /// `None` if setup created the file.
    before: Option<String>,
    after: String,
}

/// The changes that setup made for one engine, or in the trust store.
pub(crate) struct Journal<'a> {
    host: &'a HostFiles,
    folder: PathBuf,
    record: RecordedChanges,
}

impl<'a> Journal<'a> {
    /// Opens the journal with this name, which need not exist.
    pub(crate) fn named(host: &'a HostFiles, name: &str) -> Result<Self, Finding> {
        Self::open(host, Path::new(JOURNALS).join(name))
    }

    /// Whether setup has changed files of the engine. Every user can tell.
    pub(crate) fn exists(host: &HostFiles, engine: Engine) -> bool {
        host.has(Path::new(JOURNALS).join(engine::name(engine)))
            || host.has(engine::drop_in(engine))
    }

    /// Opens an engine's journal. With `hosts_dir`, it is in that folder.
    pub(crate) fn of_engine(
        host: &'a HostFiles,
        engine: Engine,
        hosts_dir: Option<&Path>,
    ) -> Result<Self, Finding> {
        if let Some(folder) = hosts_dir {
            return Self::open(host, folder.join(".dfnode"));
        }
        let mut journal = Self::named(host, engine::name(engine))?;
        journal.adopt(engine::drop_in(engine));
        let folder = Path::new(CONTAINERD_HOSTS_DIR);
        if engine == Engine::Containerd && !host.has(folder.join(".dfnode")) {
            journal.adopt(folder.join(DEFAULT_HOSTS).join(HOSTS_FILE));
        }
        Ok(journal)
    }

    fn open(host: &'a HostFiles, folder: PathBuf) -> Result<Self, Finding> {
        let path = folder.join(FILE);
        let record = host
            .read(&path)?
            .map(|text| serde_json::from_str(&text))
            .transpose();
        let record = record.map_err(|_| {
            Finding::new(
                format!("{} is damaged", path.display()),
                "restore the backups next to it by hand, then delete it",
            )
        })?;
        Ok(Self {
            host,
            folder,
            record: record.unwrap_or_default(),
        })
    }

    /// Takes over a file of the first release, which marks its files and keeps no journal.
    fn adopt(&mut self, path: PathBuf) {
        let after = self.host.text(&path);
        if after.starts_with(MARK) {
            self.record.files.entry(path).or_insert(FileChange {
                before: None,
                after,
            });
        }
    }

    /// Returns the host without setup's changes. Files that somebody has edited since appear as they are.
    pub(crate) fn original_host(&self) -> HostFiles {
        let mut host = self.host.clone();
        for (path, entry) in &self.record.files {
            if self.host.text(path) == entry.after {
                host.overlay.insert(path.clone(), entry.before.clone());
            }
        }
        host.hidden_if_empty.clone_from(&self.record.folders);
        host
    }

    /// Returns a file's content without setup's changes, but with later edits.
    fn original(&self, path: &Path) -> Result<Option<String>, Finding> {
        match (self.host.read(path)?, self.record.files.get(path)) {
            (Some(current), Some(entry)) if current == entry.after => Ok(entry.before.clone()),
            (Some(current), Some(entry)) => {
                revert_edited_file::edited(path, entry.before.as_deref(), &entry.after, &current)
            }
            (current, _) => Ok(current),
        }
    }

    /// Writes a file, after backing it up.
    pub(crate) fn write(&mut self, path: &Path, text: &str) -> anyhow::Result<()> {
        let shown = self.host.locate(path).display().to_string();
        let current = self.host.read(path)?;
        if current.as_deref() == Some(text) {
            (self.host.note)(format!("{shown} is up to date"));
            return Ok(());
        }
        let before = self.original(path)?;
        let missing = path
            .ancestors()
            .skip(1)
            .filter(|folder| !self.host.has(folder));
        self.record.folders.extend(missing.map(Path::to_owned));
        let mut done = format!("wrote {shown}");
        if let Some(previous) = before.as_ref().or(current.as_ref()) {
            let backup = self.backup(path);
            self.host.write(&backup, previous, PRIVATE)?;
            done = format!(
                "{done}; the previous version is in {}",
                self.host.locate(backup).display()
            );
        }
        let entry = FileChange {
            before,
            after: text.to_owned(),
        };
        let replaced = self.record.files.insert(path.to_owned(), entry);
        self.save()?;
        if let Err(error) = self.host.write(path, text, mode_for(text)) {
            self.record
                .files
                .extend(replaced.map(|entry| (path.to_owned(), entry)));
            self.save()?;
            return Err(error);
        }
        (self.host.note)(done);
        Ok(())
    }

    /// Takes back the changes in one file.
    pub(crate) fn restore(&mut self, path: &Path) -> anyhow::Result<()> {
        let shown = self.host.locate(path).display().to_string();
        match self.original(path)? {
            original if original == self.host.read(path)? => {}
            Some(text) => {
                self.host.write(path, &text, mode_for(&text))?;
                (self.host.note)(format!("restored {shown}"));
            }
            None => {
                self.host.remove(path)?;
                // The first release keeps its backup next to the file.
                self.host
                    .remove(Path::new(&format!("{}.dfnode-backup", path.display())))?;
                (self.host.note)(format!("removed {shown}"));
            }
        }
        self.forget(path)
    }

    /// Stops tracking a file, and leaves it as it is.
    pub(crate) fn forget(&mut self, path: &Path) -> anyhow::Result<()> {
        self.record.files.remove(path);
        self.host.remove(&self.backup(path))?;
        self.save()?;
        if self.record.files.is_empty() {
            let _ = fs::remove_dir(self.host.locate(&self.folder));
            let _ = fs::remove_dir(self.host.locate(JOURNALS));
        }
        // Only empty folders can be removed, so other people's files stay.
        for folder in self.record.folders.iter().rev() {
            let _ = fs::remove_dir(self.host.locate(folder));
        }
        Ok(())
    }

    /// Takes back all changes, and returns their paths.
    pub(crate) fn undo(mut self) -> anyhow::Result<Vec<PathBuf>> {
        let paths: Vec<_> = self.record.files.keys().cloned().collect();
        // A file that cannot be restored stops the undo before it changes anything.
        for path in &paths {
            self.original(path)?;
        }
        for path in &paths {
            self.restore(path)?;
        }
        Ok(paths)
    }

    fn backup(&self, path: &Path) -> PathBuf {
        let name = path
            .to_string_lossy()
            .trim_start_matches('/')
            .replace('/', "-");
        self.folder.join(name + ".dfnode-backup")
    }

    fn save(&self) -> anyhow::Result<()> {
        let path = self.folder.join(FILE);
        if self.record.files.is_empty() {
            return self.host.remove(&path);
        }
        self.host
            .write(&path, &serde_json::to_string_pretty(&self.record)?, PRIVATE)
    }
}

/// Returns the mode of a new file. Rootless engines must be able to read it, but headers may hold credentials.
fn mode_for(text: &str) -> u32 {
    if text.starts_with("#!") {
        0o755
    } else if hosts_file::may_hold_secrets(text) {
        PRIVATE
    } else {
        0o644
    }
}
