//! The audit log: every change that this node has accepted, and attempts that it has refused.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dfnode_base::ambient::unix_millis;
use dfnode_base::blocking::spawn_blocking;
use dfnode_base::private_file;
use dfnode_record::{Applied, Entry, PublicKey, Record, Refusal, shares_of};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tracing::{info, warn};

use crate::entries::{block, describe, share};
use crate::error::printable;

const FILE: &str = "audit.log";
const OLDER_FILE: &str = "audit.log.1";
/// The length at which the log is rotated. The older file keeps up to this many bytes of each kind of line.
const MAX_FILE_BYTES: usize = 8 * 1024 * 1024;
/// The limit on lines that wait for the disk. Those that anybody can cause get half of it.
const MAX_WAITING: usize = 100_000;
/// Anybody can cause refusals, which must not push the changes out.
const MAX_REFUSALS_PER_MINUTE: usize = 10;
/// How many lines of each kind a reader gets.
const MAX_READ: usize = 1000;

/// One change or refusal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditLine {
    /// When this node learnt of it, in milliseconds since 1970.
    pub unix_ms: u64,
    /// The name of the key.
    pub who: String,
    /// The user or address, and the host, from which the request came.
    pub via: String,
    /// What was done or tried.
    pub what: String,
    /// Why it was refused, if it was.
    pub refused: Option<String>,
}

impl AuditLine {
    /// Its kind. The lines that anybody can cause have their own limits, so they never push out an operator's change.
    fn needs_no_role(&self) -> bool {
        self.refused.is_some() || share::needs_no_role(&self.what)
    }
}

#[derive(Debug)]
pub(crate) struct Audit {
    /// The node's folder. The lock keeps writes in order.
    folder: tokio::sync::Mutex<PathBuf>,
    waiting: Mutex<Vec<AuditLine>>,
    added: Notify,
    /// A minute, and the refusals in it. A member offers a refused entry again at each exchange, which counts once.
    refusals: Mutex<(u64, BTreeSet<[String; 4]>)>,
    /// The last block that was logged. Its command may write it a second time, which needs no line.
    last_block: Mutex<Option<Arc<Entry>>>,
}

/// The name under which a key appears.
pub(crate) fn name_of(record: &Record, key: &PublicKey) -> String {
    let short = key.peer().short();
    match record.grant_of(key) {
        _ if record.admins().contains(key) => format!("admin {short}"),
        Some(grant) => printable(&grant.name),
        None if record.admins().is_empty() => format!("node {short}"),
        None => format!("key {short}"),
    }
}

impl Audit {
    pub(crate) fn new(data: &Path) -> Self {
        Self {
            folder: tokio::sync::Mutex::new(data.to_owned()),
            waiting: Mutex::default(),
            added: Notify::new(),
            refusals: Mutex::default(),
            last_block: Mutex::default(),
        }
    }

    /// Logs what people wrote. A job's own entries are left out, and the ends that a new share brings with it.
    pub(crate) fn note(&self, record: &Record, applied: &Applied, sender: &str) {
        let is_own = |Entry { body, author, .. }: &Entry| {
            let is_implied = body.via.is_empty()
                && body.value.is_none()
                && body.key.starts_with(&shares_of(author));
            body.parent().is_none() && !is_implied
        };
        for entry in applied.accepted.iter().filter(|entry| is_own(entry)) {
            if entry.body.key.starts_with(block::PREFIX) {
                if block::repeats_common(record, entry) {
                    continue;
                }
                let mut last = self.last_block.lock();
                if last.take().is_some_and(|it| block::completes(&it, entry)) {
                    continue;
                }
                *last = Some(Arc::clone(entry));
            }
            self.add(
                name_of(record, &entry.author),
                &entry.body.via,
                &describe(entry),
                None,
            );
        }
        for (entry, refusal) in &applied.refused {
            let who = match refusal {
                Refusal::Outdated | Refusal::Orphan => continue,
                Refusal::Malformed | Refusal::Forged => "nobody".to_owned(),
                Refusal::NoRole | Refusal::Revoked | Refusal::Full => {
                    name_of(record, &entry.author)
                }
            };
            self.add(who, sender, &describe(entry), Some(refusal.to_string()));
        }
    }

    pub(crate) fn add(&self, who: String, via: &str, what: &str, mut refused: Option<String>) {
        let (unix_ms, via, what) = (unix_millis(), printable(via), printable(what));
        if let Some(why) = &mut refused {
            let (mut refusals, minute) = (self.refusals.lock(), unix_ms / 60_000);
            if refusals.0 != minute {
                *refusals = (minute, BTreeSet::new());
            }
            let (logged, line) = (
                &mut refusals.1,
                [&who, &via, &what, &*why].map(String::clone),
            );
            if logged.len() >= MAX_REFUSALS_PER_MINUTE || !logged.insert(line) {
                return;
            }
            if logged.len() == MAX_REFUSALS_PER_MINUTE {
                why.push_str("; further refusals in this minute are not logged");
            }
            warn!(who, via, "refused: {what}: {why}");
        } else {
            info!(who, via, "{what}");
        }
        let line = AuditLine {
            unix_ms,
            who,
            via,
            what,
            refused,
        };
        let mut waiting = self.waiting.lock();
        if waiting.len() < MAX_WAITING / if line.needs_no_role() { 2 } else { 1 } {
            waiting.push(line);
            self.added.notify_one();
        }
    }

    /// Waits until a line may have been added that [`Self::flush`] has yet to write.
    pub(crate) async fn has_lines(&self) {
        self.added.notified().await;
    }

    pub(crate) async fn flush(&self) {
        let folder = self.folder.lock().await;
        let (path, lines) = (folder.clone(), std::mem::take(&mut *self.waiting.lock()));
        if !lines.is_empty()
            && let Ok(Err(error)) =
                spawn_blocking(move || append(&path, &lines, MAX_FILE_BYTES)).await
        {
            warn!(%error, "cannot write the audit log");
        }
    }

    /// The last lines, the oldest first.
    pub(crate) async fn read(&self) -> Vec<AuditLine> {
        self.flush().await;
        let turn = self.folder.lock().await;
        let folder = turn.clone();
        let read = move || last_lines(&folder, MAX_READ, |_| 1);
        spawn_blocking(read).await.unwrap_or_default()
    }
}

/// The last lines of each kind whose `cost` is within `limit`, the oldest first.
fn last_lines(folder: &Path, limit: usize, cost: fn(&[u8]) -> usize) -> Vec<AuditLine> {
    let files = [OLDER_FILE, FILE].map(|name| std::fs::read(folder.join(name)).unwrap_or_default());
    let texts = files.iter().flat_map(|it| it.split(|byte| *byte == b'\n'));
    let mut spent = [0; 2];
    let lines = texts.rev().filter_map(|text| {
        let line: AuditLine = serde_json::from_slice(text).ok()?;
        let spent = &mut spent[usize::from(line.needs_no_role())];
        *spent += cost(text);
        (*spent <= limit).then_some(line)
    });
    let mut lines: Vec<_> = lines.collect();
    lines.reverse();
    lines
}

fn bytes_of(lines: &[AuditLine]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for line in lines {
        serde_json::to_writer(&mut bytes, line)?;
        bytes.push(b'\n');
    }
    Ok(bytes)
}

fn append(folder: &Path, lines: &[AuditLine], limit: usize) -> io::Result<()> {
    let path = folder.join(FILE);
    if path.metadata().is_ok_and(|it| it.len() >= limit as u64) {
        let kept = last_lines(folder, limit, <[u8]>::len);
        private_file::replace(&folder.join(OLDER_FILE), &bytes_of(&kept)?)?;
        std::fs::remove_file(&path)?;
    }
    let bytes = bytes_of(lines)?;
    let mut file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(&bytes)?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn users_cannot_push_out_an_operators_change() {
        let folder = tempfile::tempdir().unwrap();
        let write = |what: &str, refused: Option<&str>, count| {
            let line = AuditLine {
                unix_ms: 1,
                who: String::new(),
                via: String::new(),
                what: what.to_owned(),
                refused: refused.map(str::to_owned),
            };
            append(folder.path(), &vec![line; count], 10_000).unwrap();
        };
        write("blocked a", None, 1);
        write("blocked b", Some("no"), MAX_READ);
        for what in ["shared a", "moved the name a to b", "ended a share"] {
            write(what, None, MAX_READ);
        }
        let lines = Audit::new(folder.path()).read().await;
        assert_eq!(
            (lines[0].what.as_str(), lines.len()),
            ("blocked a", 1 + MAX_READ)
        );
        assert!(folder.path().join(OLDER_FILE).metadata().unwrap().len() < 20_000);
    }

    #[tokio::test]
    async fn refusals_cannot_flood_the_log() {
        let folder = tempfile::tempdir().unwrap();
        let audit = Audit::new(folder.path());
        for number in 0..1000 {
            audit.add(
                "a".to_owned(),
                "b",
                &format!("tried {}", number / 30),
                Some("no".to_owned()),
            );
        }
        audit.add("a".to_owned(), "b", "did\n\x1b[2J", None);
        let lines = audit.read().await;
        // The minute may have changed in between.
        assert!((11..=21).contains(&lines.len()), "{}", lines.len());
        assert!(lines.iter().any(|line| line.what == "tried 5"));
        let says_so = |line: &AuditLine| line.refused.iter().any(|it| it.ends_with("not logged"));
        assert!(lines.iter().any(says_so));
        assert_eq!(lines.last().unwrap().what, "did  [2J");
    }
}
