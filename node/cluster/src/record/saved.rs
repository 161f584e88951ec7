//! The record on disk: one entry on each line, then a hash of those lines.
//!
//! The file's name derives from the cluster key, so that a host that moves to another cluster brings nothing along.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dfnode_api::policy::Policy;
use dfnode_base::ambient::unix_millis;
use dfnode_base::private_file;
use dfnode_node::cluster_key::{ClusterKeys, Token};
use dfnode_record::{Entry, PublicKey, Record};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::entries::block;
use crate::entries::setting::{self, ClusterSettings};

const FILE_PREFIX: &str = "record-";
const NAME_PURPOSE: &str = "dfnode 1 record file";
/// Above what a full record takes with its dormant entries.
const MAX_FILE_BYTES: u64 = 256 * 1024 * 1024;

/// The record as a daemon finds it, before its node starts.
#[derive(Debug)]
pub struct Saved {
    pub(crate) data: PathBuf,
    pub(crate) record: Record,
    pub(crate) file: RecordFile,
    zone: String,
    policy: Arc<Policy>,
}

#[derive(Debug)]
pub(crate) struct RecordFile {
    path: PathBuf,
    /// The entries in the file. The lock keeps two writes in order.
    written: tokio::sync::Mutex<Vec<Arc<Entry>>>,
    /// Why the last write failed.
    pub(crate) failure: Mutex<Option<String>>,
}

impl Saved {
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
        match private_file::read(&path, MAX_FILE_BYTES) {
            Ok(text) => read_into(&mut record, &text),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => {
                warn!(%error, path = %path.display(), "cannot read the cluster's record; taking it from the members");
            }
        }
        let policy = Arc::new(Policy::default());
        policy.set_removals_need_role(!record.admins().is_empty());
        policy.set_blocks(block::in_effect(&record));
        let written = tokio::sync::Mutex::new(record.stored().cloned().collect());
        Self {
            data: data.to_owned(),
            record,
            file: RecordFile {
                path,
                written,
                failure: Mutex::default(),
            },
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

/// The signatures are checked again only if the hash is wrong.
pub(crate) fn read_into(record: &mut Record, text: &str) {
    let entries = text
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect();
    let parts = text.trim_end().rsplit_once('\n');
    if parts.is_none_or(|(lines, hash)| blake3::hash(lines.as_bytes()).to_hex().as_str() != hash) {
        record.apply(unix_millis(), entries);
    } else {
        record.restore(unix_millis(), entries);
    }
}

fn text_of(entries: &[Arc<Entry>]) -> String {
    let lines: Vec<_> = entries
        .iter()
        .filter_map(|it| serde_json::to_string(it).ok())
        .collect();
    let lines = lines.join("\n");
    format!("{lines}\n{}\n", blake3::hash(lines.as_bytes()))
}

impl RecordFile {
    /// Replaces the file with the current entries, unless it has them.
    pub(crate) async fn save(&self, current: impl FnOnce() -> Vec<Arc<Entry>>) {
        let mut written = self.written.lock().await;
        let (entries, path) = (current(), self.path.clone());
        if *written == entries {
            return;
        }
        let write =
            move || private_file::replace(&path, text_of(&entries).as_bytes()).map(|()| entries);
        let outcome = spawn_blocking(write)
            .await
            .unwrap_or_else(|error| Err(error.into()));
        let failure = outcome
            .map(|entries| *written = entries)
            .err()
            .map(|it| it.to_string());
        if let Some(error) = &failure {
            warn!(error, path = %self.path.display(), "cannot save the cluster's record");
        }
        *self.failure.lock() = failure;
    }
}

#[cfg(test)]
mod tests {
    use dfnode_record::{Draft, SecretKey};

    use super::*;

    fn entries() -> Vec<Arc<Entry>> {
        let entry = |key: &str| {
            let draft = Draft {
                key: key.to_owned(),
                number: 7,
                value: Some("1".to_owned()),
                ..Draft::default()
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
        let load = |keys| Saved::load(folder.path(), keys, BTreeSet::new(), "");
        load(&keys).file.save(entries).await;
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
        read_into(
            &mut record,
            &text_of(&entries()).replace("name/a", "name/c"),
        );
        assert!(record.stored().eq(&entries()[1..]));
    }
}
