//! A hold on disk: the file `hold.ID` in the cache's folder, which older releases leave alone.
//!
//! `version 1 ‖ kind 1 ‖ owner 4 ‖ payload's length 4 ‖ payload ‖ task ids ‖ BLAKE3 of all that`, in little endian.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use dfnode_base::{private_file, text_encoding};
use dfnode_tracker::TaskId;

use super::{Hold, HoldKind};
use crate::blocks::files::unlink;

const PREFIX: &str = "hold.";
const VERSION: u8 = 1;
const MAX_ID_BYTES: usize = 100;
const MAX_PAYLOAD_BYTES: u32 = 1 << 20;
/// Enough for 33 million tasks.
const MAX_FILE_BYTES: u64 = 1 << 30;

fn path_of(folder: &Path, id: &str) -> io::Result<PathBuf> {
    let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    if !(1..=MAX_ID_BYTES).contains(&id.len()) || !id.bytes().all(is_plain) {
        return Err(io::Error::other(format!("{id:?} is no id of a hold")));
    }
    Ok(folder.join(format!("{PREFIX}{id}")))
}

/// The ids of all holds. Deletes the drafts that a crash has left.
pub(super) fn ids(folder: &Path) -> io::Result<Vec<String>> {
    let mut ids = Vec::new();
    for file in fs::read_dir(folder)? {
        let name = file?.file_name();
        match name.to_str().and_then(|name| name.strip_prefix(PREFIX)) {
            Some(id) if path_of(folder, id).is_ok() => ids.push(id.to_owned()),
            Some(_) => unlink(&folder.join(&name)),
            None => {}
        }
    }
    Ok(ids)
}

pub(super) fn write(folder: &Path, hold: &Hold) -> io::Result<()> {
    let length = u32::try_from(hold.payload.len()).unwrap_or(u32::MAX);
    if length > MAX_PAYLOAD_BYTES {
        return Err(io::Error::other("the description of a hold is too long"));
    }
    let mut head = vec![VERSION, hold.kind as u8];
    head.extend(hold.owner.to_le_bytes());
    head.extend(length.to_le_bytes());
    head.extend(&hold.payload);
    let file_bytes = head.len() + size_of_val(&*hold.tasks) + blake3::OUT_LEN;
    private_file::replace_with(&path_of(folder, &hold.id)?, file_bytes, &|out| {
        let mut hasher = blake3::Hasher::new();
        let tasks = hold.tasks.iter().map(|task| &task.as_bytes()[..]);
        for part in std::iter::once(&head[..]).chain(tasks) {
            hasher.update(part);
            out.write_all(part)?;
        }
        out.write_all(hasher.finalize().as_bytes())
    })
}

/// Reads a hold. Damage is [`ErrorKind::InvalidData`].
pub(super) fn read(folder: &Path, id: &str) -> io::Result<Hold> {
    let bytes = text_encoding::read_bytes(File::open(path_of(folder, id)?)?, MAX_FILE_BYTES)?;
    let parts = bytes.split_last_chunk::<32>();
    let Some((body, _)) = parts.filter(|(body, hash)| blake3::hash(body) == **hash) else {
        return Err(io::Error::new(ErrorKind::InvalidData, "it is damaged"));
    };
    decode(id, body).ok_or_else(|| io::Error::other("a newer release has written it"))
}

fn decode(id: &str, body: &[u8]) -> Option<Hold> {
    let (&kind, rest) = body.strip_prefix(&[VERSION])?.split_first()?;
    let (owner, rest) = rest.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (payload, tasks) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let mut kinds = [HoldKind::Pin, HoldKind::Share, HoldKind::Volume].into_iter();
    let kind = kinds.find(|it| *it as u8 == kind);
    let tasks = tasks.as_chunks().0.iter().copied();
    Some(Hold {
        id: id.to_owned(),
        kind: kind.unwrap_or(HoldKind::Unknown),
        owner: u32::from_le_bytes(*owner),
        payload: payload.to_vec(),
        tasks: tasks.map(TaskId::from_bytes).collect(),
    })
}

pub(super) fn remove(folder: &Path, id: &str) -> io::Result<()> {
    match fs::remove_file(path_of(folder, id)?) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| File::open(folder)?.sync_all()),
    }
}
