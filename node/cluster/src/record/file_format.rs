//! The record on disk: one entry on each line, a line with a time that has passed, and a hash of those lines.
//!
//! The file's name derives from the cluster key, so that a host that moves to another cluster brings nothing along.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dfnode_api::policy::Policy;
use dfnode_base::ambient::unix_millis;
use dfnode_base::blocking::spawn_blocking;
use dfnode_base::{private_file, text_encoding};
use dfnode_node::cluster_key::{ClusterKeys, Token};
use dfnode_record::{Entry, PublicKey, Record};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tracing::warn;

use crate::entries::block;
use crate::entries::setting::{self, ClusterSettings};

const FILE_PREFIX: &str = "record-";
const NAME_PURPOSE: &str = "dfnode 1 record file";
/// Above what a full record takes with its dormant entries.
const MAX_FILE_BYTES: u64 = 1024 * 1024 * 1024;
/// How far the time in the file may fall behind, while there are entries that can lapse.
const MAX_LAG_MS: u64 = 3_600_000;

/// The record as a daemon finds it, before its node starts.
#[derive(Debug)]
pub struct SavedRecord {
    pub(crate) data: PathBuf,
    pub(crate) name: String,
    pub(crate) record: Record,
    pub(super) file: Arc<Mutex<RecordFile>>,
    /// The time in the file.
    pub(super) passed: u64,
    /// Whether the file was there, and undamaged.
    pub(super) is_intact: bool,
    zone: String,
    policy: Arc<Policy>,
}

/// The file, with what it holds.
#[derive(Debug)]
pub(super) struct RecordFile {
    path: PathBuf,
    entries: Vec<Arc<Entry>>,
    passed: u64,
}

impl SavedRecord {
    /// Reads the record in a node's folder. What cannot be read comes again from the members.
    pub fn load(data: &Path, keys: &ClusterKeys, admins: BTreeSet<PublicKey>, zone: &str) -> Self {
        let path_of = |key: &Token| {
            data.join(format!(
                "{FILE_PREFIX}{}",
                hex::encode(&key.derive(NAME_PURPOSE)[..4])
            ))
        };
        let path = path_of(keys.current());
        if !path.exists()
            && !keys
                .accepted()
                .any(|key| std::fs::rename(path_of(key), &path).is_ok())
        {
            warn_of_other_records(data, &path);
        }
        let mut record = Record::new(admins);
        let read =
            File::open(&path).and_then(|file| text_encoding::read_bytes(file, MAX_FILE_BYTES));
        let passed = match read.map(|it| read_into(&mut record, &String::from_utf8_lossy(&it))) {
            Ok(None) => {
                warn!(path = %path.display(), intact = record.stored().count(), "the cluster's record is damaged; keeping its intact entries, and taking the rest from the members");
                None
            }
            Ok(passed) => passed,
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                warn!(%error, path = %path.display(), "cannot read the cluster's record; taking it from the members");
                None
            }
        };
        let (is_intact, passed) = (passed.is_some(), passed.unwrap_or(0));
        let policy = Arc::new(Policy::default());
        policy.set_removals_need_role(!record.admins().is_empty());
        policy.set_blocks(block::in_effect(&record));
        let entries = record.stored().cloned().collect();
        Self {
            name: path.file_name().unwrap_or_default().display().to_string(),
            data: data.to_owned(),
            record,
            file: Arc::new(Mutex::new(RecordFile {
                path,
                entries,
                passed,
            })),
            passed,
            is_intact,
            zone: zone.to_owned(),
            policy,
        }
    }

    /// What the node must obey from its start.
    pub fn policy(&self) -> Arc<Policy> {
        Arc::clone(&self.policy)
    }

    /// The cluster's settings for this host.
    pub fn settings(&self) -> ClusterSettings {
        setting::in_effect(&self.record, &self.zone)
    }
}

fn warn_of_other_records(data: &Path, own: &Path) {
    let files = data.read_dir().into_iter().flatten().flatten();
    for other in files.filter(|it| it.file_name().to_string_lossy().starts_with(FILE_PREFIX)) {
        warn!(
            "{} holds the pins, blocks, settings and roles of another cluster key, and is not used; if only the key has \
             changed, stop the node and rename that file to {}",
            other.path().display(),
            own.display()
        );
    }
}

/// Returns the time in the file, or `None` if the hash is wrong. Only then are the signatures checked again.
pub(crate) fn read_into(record: &mut Record, text: &str) -> Option<u64> {
    let entries = text
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect();
    let parts = text.trim_end().rsplit_once('\n');
    if parts.is_none_or(|(lines, hash)| blake3::hash(lines.as_bytes()).to_hex().as_str() != hash) {
        record.recover(unix_millis(), entries);
        return None;
    }
    record.restore(unix_millis(), entries);
    // Release 2059bc71 does not write that line, and skips it.
    Some(text.lines().nth_back(1)?.parse().unwrap_or(0))
}

fn text_of(entries: &[Arc<Entry>], passed: u64) -> String {
    let lines: Vec<_> = entries
        .iter()
        .filter_map(|it| serde_json::to_string(it).ok())
        .chain([passed.to_string()])
        .collect();
    let lines = lines.join("\n");
    format!("{lines}\n{}\n", blake3::hash(lines.as_bytes()))
}

impl RecordFile {
    /// Replaces the file, unless it has these entries. It stays locked until that has ended, even if the caller leaves.
    pub(super) async fn save(
        mut file: OwnedMutexGuard<Self>,
        entries: Vec<Arc<Entry>>,
        passed: u64,
    ) -> io::Result<OwnedMutexGuard<Self>> {
        let is_same = file.entries == entries;
        let can_lapse = || entries.iter().any(|entry| entry.body.until.is_some());
        if is_same && (passed.abs_diff(file.passed) < MAX_LAG_MS || !can_lapse()) {
            return Ok(file);
        }
        let write = move || {
            match private_file::replace(&file.path, text_of(&entries, passed).as_bytes()) {
                Ok(()) => (file.entries, file.passed) = (entries, passed),
                Err(_) if is_same => {}
                Err(error) => return Err(error),
            }
            Ok(file)
        };
        spawn_blocking(write).await?
    }
}

#[cfg(test)]
mod tests {
    use dfnode_record::{SecretKey, UnsignedEntry};

    use super::*;

    fn entries() -> Vec<Arc<Entry>> {
        let entry = |key: &str| {
            let draft = UnsignedEntry {
                key: key.to_owned(),
                number: 7,
                value: Some("1".to_owned()),
                ..UnsignedEntry::default()
            };
            draft.sign(&SecretKey::from_bytes([1; 32]))
        };
        vec![entry("name/a"), entry("name/b")]
    }

    #[tokio::test]
    async fn the_record_belongs_to_its_cluster_key() {
        let (folder, keys) = (
            tempfile::tempdir().unwrap(),
            ClusterKeys::new(Token::generate()),
        );
        let load = |keys| SavedRecord::load(folder.path(), keys, BTreeSet::new(), "");
        let file = load(&keys).file.lock_owned().await;
        RecordFile::save(file, entries(), 9).await.unwrap();
        assert_eq!(load(&keys).passed, 9);
        assert_eq!(load(&keys).record.stored().count(), 2);
        let other = ClusterKeys::new(Token::generate());
        assert_eq!(load(&other).record.stored().count(), 0);
        let rotating = other.clone().with_previous(keys.current().clone());
        assert_eq!(load(&rotating).record.stored().count(), 2);
        assert_eq!(load(&other).record.stored().count(), 2);
    }

    #[test]
    fn a_damaged_file_keeps_its_genuine_entries() {
        let mut record = Record::new(BTreeSet::new());
        let damaged = text_of(&entries(), 9).replace("name/a", "name/c");
        assert_eq!(read_into(&mut record, &damaged), None);
        assert!(record.stored().eq(&entries()[1..]));
    }
}
