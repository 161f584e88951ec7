//! Records the bytes delivered to a reader, so that they can be compared after a restart.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use bytes::Bytes;
use dfnode_base::buffers::Buffer;
use dfnode_base::disk::read_resident;
use dfnode_base::memory_budget::chunk_bytes;
use dfnode_store::whole_digest::Hasher;
use tokio::task::{spawn_blocking, yield_now};

/// The chunks of a stream: one that its reader is sending, and the next.
const CHUNKS_PER_STREAM: usize = 2;

/// The ranges that a stream has delivered, and their hash.
#[derive(Debug, Default, Clone)]
pub(super) struct DeliveredRanges {
    /// The ranges, in order. The reader filled any gaps from elsewhere.
    runs: Vec<Range<u64>>,
    hash: Box<blake3::Hasher>,
    /// The file of the last bytes, which had the earlier ones too.
    file: Option<Arc<File>>,
}

impl DeliveredRanges {
    pub(super) fn add(&mut self, file: &Arc<File>, at: u64, bytes: &[u8]) {
        self.file = Some(Arc::clone(file));
        let end = at + bytes.len() as u64;
        match self.runs.last_mut() {
            Some(last) if last.end == at => last.end = end,
            _ => self.runs.push(at..end),
        }
        self.hash.update(bytes);
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.runs.iter().map(|run| run.end - run.start).sum()
    }

    /// Whether `runs` cover all delivered ranges.
    pub(super) fn is_covered_by(&self, runs: &[Range<u64>]) -> bool {
        let is_there = |delivered: &Range<u64>| {
            let mut runs = runs.iter();
            runs.any(|run| run.start <= delivered.start && delivered.end <= run.end)
        };
        self.runs.iter().all(is_there)
    }

    /// Whether `file` has the same bytes in the delivered ranges. Returns `false` if it cannot be read.
    pub(super) async fn matches_file(&self, file: Arc<File>) -> bool {
        let runs = self.runs.clone();
        let found = spawn_blocking(move || hash_of(&file, &runs, |_| {})).await;
        matches!(found, Ok(Ok(found)) if found == self.hash.finalize())
    }

    /// Adds those of the `bytes` at offset `at` to `hash` that lie in the delivered ranges.
    pub(super) fn hash_again(&self, hash: &mut blake3::Hasher, at: u64, bytes: &[u8]) {
        let index = |offset: u64| {
            usize::try_from(offset.saturating_sub(at))
                .map_or(bytes.len(), |index| index.min(bytes.len()))
        };
        for run in &self.runs {
            hash.update(&bytes[index(run.start)..index(run.end)]);
        }
    }

    pub(super) fn hash(&self) -> blake3::Hash {
        self.hash.finalize()
    }

    pub(super) fn has_hash(&self, hash: &blake3::Hasher) -> bool {
        hash.finalize() == self.hash()
    }

    /// Feeds the delivered bytes to `hasher`. Returns `None` if their file has changed or cannot be read. Blocking.
    pub(super) fn replay(&self, mut hasher: Hasher) -> Option<Hasher> {
        let Some(file) = &self.file else {
            return Some(hasher);
        };
        let found = hash_of(file, &self.runs, |bytes| hasher.update(bytes)).ok()?;
        (found == self.hash.finalize()).then_some(hasher)
    }
}

/// Reads the first chunk of `range`. Cancel safe.
pub(super) async fn read_chunk(file: Arc<File>, range: Range<u64>) -> io::Result<Bytes> {
    // Yield, so that a fast reader does not starve the event loop on the same thread.
    yield_now().await;
    let chunk = first_chunk(range);
    match read_resident(&file, &chunk) {
        Some(bytes) => Ok(bytes),
        None => spawn_blocking(move || read(&file, chunk)).await?,
    }
}

fn first_chunk(range: Range<u64>) -> Range<u64> {
    range.start
        ..range
            .end
            .min(range.start + chunk_bytes(CHUNKS_PER_STREAM) as u64)
}

fn read(file: &File, range: Range<u64>) -> io::Result<Bytes> {
    let length = usize::try_from(range.end - range.start).map_err(io::Error::other)?;
    let mut buffer = Buffer::new(length);
    file.read_exact_at(&mut buffer, range.start)?;
    Ok(buffer.freeze(length))
}

fn hash_of(
    file: &File,
    runs: &[Range<u64>],
    mut each: impl FnMut(&[u8]),
) -> io::Result<blake3::Hash> {
    let mut hash = blake3::Hasher::new();
    for run in runs {
        let mut at = run.start;
        while at < run.end {
            let bytes = read(file, first_chunk(at..run.end))?;
            hash.update(&bytes);
            each(&bytes);
            at += bytes.len() as u64;
        }
    }
    Ok(hash.finalize())
}
