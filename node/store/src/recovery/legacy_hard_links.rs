//! Releases the cache files that release ef1c14e hard-linked to callers' outputs.
//!
//! Such a *lent* file belongs to its caller, who may have changed it. The store copies the unchanged blocks to a file
//! of its own and removes its link. It never writes to the lent file.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use dfnode_tracker::BlockSet;
use rustix::fs::{Mode, OFlags};
use tracing::{info, warn};

use crate::blocks::files::read_range;
use crate::entry::SignedBlockDigests;
use crate::index::IndexedTask;
use crate::inner::Inner;

/// The unit of [`MetadataExt::blocks`](std::os::unix::fs::MetadataExt::blocks).
const SECTOR_BYTES: u64 = 512;

/// The name that the cache file at `path` has if it is lent.
pub(crate) fn lent_path(path: &Path) -> PathBuf {
    let generation = path.extension().unwrap_or_default();
    path.with_extension(format!("lent.{}", generation.display()))
}

/// Whether `path` is the name of a lent file.
pub(crate) fn is_lent(path: &Path) -> bool {
    path.with_extension("").extension() == Some("lent".as_ref())
}

/// Fills the task's own file at `path` from its lent file, and reduces `found` to the blocks that it then has.
///
/// The caller removes the link afterwards, so an interrupted copy continues at the next start. Blocking.
pub(crate) fn copy_back(inner: &Inner, path: &Path, found: &mut IndexedTask) {
    let (task, url) = (found.task, found.record.about.url.clone());
    info!(task = %task.short(), url, "copying a cached file that is hard-linked to an output; the output stays as it is");
    let mut kept = BlockSet::new();
    if let Err(error) = copy_blocks(inner, path, found, &mut kept) {
        warn!(task = %task.short(), url, %error, "cannot copy a cached file that is hard-linked to an output; it will be downloaded again when it is needed");
    }
    found.record.complete &= kept.len() == found.have.len();
    found.have = kept;
}

/// Adds each block to `kept` once the task's own file has it.
fn copy_blocks(
    inner: &Inner,
    path: &Path,
    found: &IndexedTask,
    kept: &mut BlockSet,
) -> io::Result<()> {
    let (layout, digests) = (
        found.record.meta.layout,
        SignedBlockDigests::of(&found.batches),
    );
    let read = |file: &File, block| {
        let bytes = read_range(file, &layout.range_of(block), true).ok()??;
        digests.confirm(block, &bytes).then_some(bytes)
    };
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    let own = options.mode(0o600).open(path)?;
    for block in found.have.iter() {
        if read(&own, block).is_some() {
            kept.insert(block);
        }
    }
    let missing: Vec<_> = found.have.minus(kept).collect();
    if missing.is_empty() {
        return own.sync_data();
    }
    let allocated = own.metadata()?.blocks() * SECTOR_BYTES;
    let needed = layout.length().unwrap_or(0).saturating_sub(allocated);
    if inner.free_bytes() < needed.saturating_add(inner.config().free_floor_bytes) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    // The owner could block a normal `open` with a file lease.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let lent = File::from(rustix::fs::open(lent_path(path), flags, Mode::empty())?);
    for block in missing {
        if let Some(bytes) = read(&lent, block) {
            own.write_all_at(&bytes, layout.range_of(block).start)?;
            kept.insert(block);
        }
    }
    own.sync_data()?;
    File::open(&inner.folder)?.sync_all()
}
