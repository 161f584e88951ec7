//! Finds the files of a pack that the cluster has already, alone or in other packs, so that the source need not send them.
//!
//! The reader asks the members about a few of the files, and then those that have any of them for all.

use std::cmp::Reverse;
use std::sync::Arc;

use dfnode_api::principal::Principal;
use dfnode_base::blocking::spawn_blocking;
use dfnode_gossip::Member;
use dfnode_source::pack::{self, MAX_FILE_BYTES, Pack, WORTH_ONE_IN};
use dfnode_store::Store;
use dfnode_tracker::{SourceFailure, TaskId, VersionId};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use serde::{Deserialize, Serialize};

use super::holders::bucket_of;
use super::reader::{FoundFile, gives_up};
use crate::ops::{
    Call, FindFiles, FindFilesIncludingPacked, HandlerContext, OpError, OpErrorKind, Topic,
};

/// About how many files the members are asked.
const SAMPLES: usize = 16;
/// How many members are asked for bytes, one after another.
const MAX_SUPPLIERS: usize = 4;
/// The limits on the files of one request, and on the bytes of its reply before they are encoded.
const MAX_FILES: usize = 192;
const MAX_BYTES: u64 = MAX_FILE_BYTES;
/// How many requests a member gets at once.
const REQUESTS_AT_ONCE: usize = 2;

/// Asks a member for the content of small files. Any member may read any task whose id it knows.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadMemberFiles(Vec<(TaskId, VersionId)>);

/// A file as it travels.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SentFile {
    /// Its position in the request.
    at: usize,
    is_public: bool,
    is_unconfirmed: bool,
    base64: String,
}

pub(crate) async fn read_here(
    node: Arc<HandlerContext>,
    _: Principal,
    ReadMemberFiles(mut files): ReadMemberFiles,
) -> Result<Vec<SentFile>, OpError> {
    let (Some(upload), Some(store)) = (&node.packs.upload, node.store.upgrade()) else {
        return Ok(Vec::new());
    };
    files.truncate(MAX_FILES);
    let (mut sent, mut bytes) = (Vec::new(), 0);
    for (at, found) in read(&node, &store, files, MAX_BYTES).await {
        bytes += found.bytes.len() as u64;
        sent.push(SentFile {
            at,
            is_public: found.is_public,
            is_unconfirmed: found.is_unconfirmed,
            base64: pack::to_text(&found.bytes),
        });
    }
    upload.take(bytes).await;
    node.stats.to_peers.add(bytes);
    Ok(sent)
}

/// Reads those of `files` that this host has, up to `room` bytes. Returns each with its position.
async fn read(
    node: &HandlerContext,
    store: &Store,
    files: Vec<(TaskId, VersionId)>,
    mut room: u64,
) -> Vec<(usize, FoundFile)> {
    let own = store.clone();
    let place = move |(at, (task, version))| {
        let found = own.locate(task, Some(version))?;
        Some((at, found.range, own.summary(found.holder)?))
    };
    let places = move || {
        files
            .into_iter()
            .enumerate()
            .filter_map(place)
            .collect::<Vec<_>>()
    };
    let mut all = Vec::new();
    for (at, range, stored) in spawn_blocking(places).await.unwrap_or_default() {
        let length = range.end - range.start;
        if length <= room.min(MAX_FILE_BYTES)
            && let Some(bytes) = store.read_bytes(stored.task, &stored.meta, range).await
        {
            room -= length;
            let found = FoundFile {
                bytes,
                is_public: stored.meta.public,
                is_unconfirmed: store.clock().age_of(stored.about.validated_at_ms)
                    > node.packs.started.elapsed(),
                ..FoundFile::default()
            };
            all.push((at, found));
        }
    }
    all
}

/// A search for some files of a pack.
struct FileSearch<'a> {
    pack: &'a Pack,
    tasks: &'a [TaskId],
    wanted: &'a [usize],
    files: &'a mut [Option<FoundFile>],
}

/// Puts those of the `wanted` files that it finds into `files`. Returns their bytes from this host and from peers. It fails
/// if only older members have them, which give files one by one.
pub(super) async fn find(
    node: &HandlerContext,
    pack: &Pack,
    tasks: &[TaskId],
    wanted: &[usize],
    files: &mut [Option<FoundFile>],
) -> Result<[u64; 2], SourceFailure> {
    let Some(store) = node.store.upgrade().filter(|_| !wanted.is_empty()) else {
        return Ok([0; 2]);
    };
    let mut search = FileSearch {
        pack,
        tasks,
        wanted,
        files,
    };
    let mut bytes = [0; 2];
    let lacking = search.lacking();
    for (at, found) in read(node, &store, search.names(&lacking), u64::MAX).await {
        bytes[0] += search.take(lacking[at], found);
    }
    drop(store);
    let topic = Topic::of(node, &bucket_of(&pack.folder)).await;
    for member in search.suppliers(&topic).await? {
        bytes[1] += search.ask(&topic, member).await;
    }
    node.stats.from_peers.add(bytes[1]);
    Ok(bytes)
}

impl FileSearch<'_> {
    fn names(&self, indexes: &[usize]) -> Vec<(TaskId, VersionId)> {
        let name = |&index: &usize| (self.tasks[index], self.pack.files[index].version());
        indexes.iter().map(name).collect()
    }

    fn lacking(&self) -> Vec<usize> {
        let wanted = self.wanted.iter().copied();
        wanted.filter(|it| self.files[*it].is_none()).collect()
    }

    /// Returns how many bytes it has taken.
    fn take(&mut self, index: usize, found: FoundFile) -> u64 {
        let length = self.pack.files[index].length;
        if found.bytes.len() as u64 != length || self.files[index].is_some() {
            return 0;
        }
        self.files[index] = Some(found);
        length
    }

    /// The members that have the most of the samples.
    async fn suppliers<'t>(&self, topic: &'t Topic<'_>) -> Result<Vec<&'t Member>, SourceFailure> {
        let lacking = self.lacking();
        let step = lacking.len().div_ceil(SAMPLES).max(1);
        let samples: Vec<_> = lacking.into_iter().step_by(step).collect();
        let sought = self.names(&samples).into_iter();
        let sought: Vec<_> = sought.map(|(task, it)| (task, Some(it))).collect();
        let calls = (
            Call::of(&FindFilesIncludingPacked(sought.clone())),
            Call::of(&FindFiles(sought)),
        );
        let (Ok(any), Ok(alone), false) = (&calls.0, &calls.1, samples.is_empty()) else {
            return Ok(Vec::new());
        };
        let (mut replies, mut suppliers) = (FuturesUnordered::new(), Vec::new());
        for member in topic.members().iter().filter(|it| !it.labels.leech) {
            let asking = async move {
                match topic.ask::<FindFilesIncludingPacked>(member, any).await {
                    Err(error) if error.kind == OpErrorKind::TooOld => {
                        (None, topic.ask::<FindFiles>(member, alone).await)
                    }
                    reply => (Some(member), reply),
                }
            };
            replies.push(asking.boxed());
        }
        while let Some((member, reply)) = replies.next().await {
            let count = reply.map_or(0, |found| found.len());
            suppliers.extend((count > 0).then_some((count, member)));
            if count >= samples.len() && member.is_some() {
                break;
            }
        }
        suppliers.sort_by_key(|(count, member)| (Reverse(*count), member.is_none()));
        if matches!(suppliers.first(), Some((count, None)) if count * WORTH_ONE_IN >= samples.len())
        {
            return Err(gives_up("a host with an older dfnode has these files"));
        }
        let best = suppliers.into_iter().filter_map(|it| it.1);
        Ok(best.take(MAX_SUPPLIERS).collect())
    }

    /// Asks a member for all that is lacking, until it fails. Returns how many bytes it has sent.
    async fn ask(&mut self, topic: &Topic<'_>, member: &Member) -> u64 {
        let (mut batches, mut room) = (Vec::<Vec<usize>>::new(), 0);
        for index in self.lacking() {
            let length = self.pack.files[index].length;
            match batches.last_mut() {
                Some(batch) if length <= room && batch.len() < MAX_FILES => batch.push(index),
                Some(_) | None => {
                    batches.push(vec![index]);
                    room = MAX_BYTES;
                }
            }
            room = room.saturating_sub(length);
        }
        let (mut batches, mut replies, mut bytes) =
            (batches.into_iter(), FuturesUnordered::new(), 0);
        loop {
            for batch in batches.by_ref().take(REQUESTS_AT_ONCE - replies.len()) {
                let call = Call::of(&ReadMemberFiles(self.names(&batch)));
                let asking = async move {
                    let sent = topic.ask::<ReadMemberFiles>(member, &call?).await?;
                    Ok::<_, OpError>((batch, sent))
                };
                replies.push(asking.boxed());
            }
            let Some(Ok((batch, sent))) = replies.next().await else {
                return bytes;
            };
            for file in sent {
                if let Some((index, content)) =
                    batch.get(file.at).zip(pack::from_text(&file.base64))
                {
                    let found = FoundFile {
                        bytes: content,
                        is_public: file.is_public,
                        is_unconfirmed: file.is_unconfirmed,
                        ..FoundFile::default()
                    };
                    bytes += self.take(*index, found);
                }
            }
        }
    }
}
