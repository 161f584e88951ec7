//! Keeps the answers across restarts, in a file with a line for each change.
//!
//! A line is `TASK ASKER OUTCOME NUMBER TIME`. The asker is `anybody`, `here` or `credential`, and the outcome is
//! `refused`, `unknown` or a version. Other lines are ignored.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use dfnode_base::{private_file, simulated, text_encoding};
use dfnode_tracker::{TaskId, VersionId};

use super::table::{Answer, Asker, Change, MAX_ANSWERS, Outcome, Table};

/// Its name in the data folder.
pub(super) const FILE: &str = "answers";
/// A longer file is written anew. All answers together take less.
const MAX_BYTES: u64 = 256 * MAX_ANSWERS as u64;

pub(super) fn from_hex(text: &str) -> Option<[u8; 32]> {
    let mut bytes = [0; 32];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    Some(bytes)
}

/// A missing or unreadable file counts as empty. Blocking.
pub(super) fn load(path: &Path) -> Table {
    let bytes = File::open(path).and_then(|file| text_encoding::read_bytes(file, 2 * MAX_BYTES));
    let (bytes, mut table) = (bytes.unwrap_or_default(), Table::default());
    for answer in String::from_utf8_lossy(&bytes).lines().filter_map(parse) {
        table.insert(answer);
    }
    table
}

/// Adds `changes` to the file, or replaces it with `all` if it has grown too long. Blocking.
pub(super) fn save(
    path: &Path,
    changes: &[Change],
    all: impl FnOnce() -> Vec<Change>,
) -> io::Result<()> {
    let text_of = |changes: &[Change]| -> String {
        changes
            .iter()
            .filter_map(|it| line_of(&it.answer))
            .collect()
    };
    let lines = text_of(changes);
    if lines.is_empty() {
        return Ok(());
    }
    if path.metadata().is_ok_and(|it| it.len() > MAX_BYTES) {
        return private_file::replace(path, text_of(&all()).as_bytes());
    }
    simulated::check_write(lines.len())?;
    let mut options = File::options();
    let mut file = options.append(true).create(true).mode(0o600).open(path)?;
    file.write_all(lines.as_bytes())?;
    if changes.iter().any(|it| it.answer.asker == Asker::Anybody) {
        file.sync_data()?;
    }
    Ok(())
}

/// The line break comes first, because a crash may have cut the previous line short.
fn line_of(answer: &Answer) -> Option<String> {
    let asker = match answer.asker {
        Asker::Anybody => "anybody",
        Asker::AnybodyHere => "here",
        Asker::Forgotten | Asker::With(_) if answer.outcome == Outcome::Refused => "credential",
        Asker::Forgotten | Asker::With(_) => return None,
    };
    let outcome = match answer.outcome {
        Outcome::Given(version) => hex::encode(version.as_bytes()),
        Outcome::Refused => "refused".to_owned(),
        Outcome::RefusedUnknown => "unknown".to_owned(),
    };
    let file = hex::encode(answer.file.as_bytes());
    let (number, time) = (answer.number, answer.noted_ms);
    Some(format!("\n{file} {asker} {outcome} {number} {time}"))
}

fn parse(line: &str) -> Option<Answer> {
    let mut words = line.split(' ');
    Some(Answer {
        file: TaskId::from_bytes(from_hex(words.next()?)?),
        asker: match words.next()? {
            "anybody" => Asker::Anybody,
            "here" => Asker::AnybodyHere,
            "credential" => Asker::Forgotten,
            _ => return None,
        },
        outcome: match words.next()? {
            "refused" => Outcome::Refused,
            "unknown" => Outcome::RefusedUnknown,
            version => Outcome::Given(VersionId::from_bytes(from_hex(version)?)),
        },
        number: words.next()?.parse().ok()?,
        noted_ms: words.next()?.parse().ok()?,
    })
}
