//! A file that the caller has opened.

use std::fs::{self, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::ambient;
use dfnode_base::untrusted_fd::UntrustedFd;
use dfnode_tracker::SourceFailure;
use rustix::fs::{AtFlags, CWD, FileType, OFlags, StatxAttributes, StatxFlags, fcntl_getfl, statx};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::{Sharing, TRUSTED_THREADS, UNTRUSTED_THREADS, blocking};
use crate::response::failure::{SourceFuture, final_, transient};
use crate::unconditional_ranges::{FileStat, RangeReadable};

/// Describing a file is cheap, so chunks are short.
const CHUNK_BYTES: u64 = 1024 * 1024;
/// A file may change again within this time and keep its timestamps.
const FINE_TICK: Duration = Duration::from_millis(50);
/// The same on a file system that keeps only seconds.
const COARSE_TICK: Duration = Duration::from_secs(2);

/// A file in the state in which the caller passed it.
pub(super) struct OpenFile {
    descriptor: Arc<UntrustedFd>,
    threads: &'static Semaphore,
    passed: FileStat,
}

fn unreadable(error: &io::Error) -> SourceFailure {
    transient(format!("cannot read the file: {error}"))
}

impl OpenFile {
    pub(super) async fn check(
        descriptor: Arc<UntrustedFd>,
        path: PathBuf,
        mounts: Vec<PathBuf>,
    ) -> Result<(Self, Sharing), SourceFailure> {
        let denied = OFlags::WRONLY | OFlags::PATH;
        let is_readable = fcntl_getfl(&descriptor).is_ok_and(|flags| !flags.intersects(denied));
        let Some((device, FileType::RegularFile)) =
            descriptor.device_and_type().filter(|_| is_readable)
        else {
            return Err(final_(
                "the caller passed no regular file that is open for reading",
            ));
        };
        let below = mounts.into_iter().filter(|mount| path.starts_with(mount));
        let on_mount = match below.max_by_key(|mount| mount.as_os_str().len()) {
            Some(mount) => blocking(&TRUSTED_THREADS, move || check_mount(&mount, device)).await?,
            None => Err("it is on no mount that the node's --shared-mount names".to_owned()),
        };
        let threads = if on_mount.is_ok() {
            &TRUSTED_THREADS
        } else {
            &UNTRUSTED_THREADS
        };
        let found = metadata(&descriptor, threads).await?;
        sleep(time_to_settle(&found)).await;
        let passed = FileStat::of_file(&found);
        let is_shared = match on_mount {
            Ok(()) => blocking(threads, move || check_path(&path, &found)).await?,
            Err(why) => Err(why),
        };
        let sharing = is_shared.map_or_else(Sharing::Unshared, |()| {
            Sharing::Shared(Some(passed.version()))
        });
        let file = Self {
            descriptor,
            threads,
            passed,
        };
        file.describe().await?;
        Ok((file, sharing))
    }
}

async fn metadata(
    descriptor: &Arc<UntrustedFd>,
    threads: &'static Semaphore,
) -> Result<Metadata, SourceFailure> {
    let descriptor = Arc::clone(descriptor);
    let look = move || {
        // Otherwise NFS answers from its cache, which misses another host's writes for up to a minute.
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
        let _ = statx(descriptor.file(), "", flags, StatxFlags::BASIC_STATS);
        descriptor.file().metadata()
    };
    let found = blocking(threads, look).await?;
    found.map_err(|error| unreadable(&error))
}

/// How long it takes until a further change of the file would show in its timestamps.
fn time_to_settle(found: &Metadata) -> Duration {
    let tick = if found.ctime_nsec() == 0 {
        COARSE_TICK
    } else {
        FINE_TICK
    };
    let changed = found.ctime().saturating_mul(1000) + found.ctime_nsec() / 1_000_000;
    let age = ambient::unix_millis().abs_diff(changed.unsigned_abs());
    tick.saturating_sub(Duration::from_millis(age))
}

/// Checks that a file on `device` is on the file system that is mounted at `mount`.
fn check_mount(mount: &Path, device: u64) -> Result<(), String> {
    let name = mount.display();
    let unseen = |error| format!("the node cannot look at {name}: {error}");
    // The final dot triggers an automount.
    let own = fs::metadata(mount.join(".")).map_err(unseen)?.dev();
    let parent = fs::metadata(mount.join("..")).map_err(unseen)?.dev();
    let flags = statx(CWD, mount, AtFlags::empty(), StatxFlags::empty());
    let is_root =
        flags.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    if own == parent && !is_root {
        return Err(format!("nothing is mounted at {name}"));
    }
    if own != device {
        return Err(format!(
            "it is on another file system than the one at {name}"
        ));
    }
    Ok(())
}

/// Checks that the node sees the caller's file at `path`. A caller can have mounts of its own.
fn check_path(path: &Path, passed: &Metadata) -> Result<(), String> {
    // A link could lead through a folder of this host to any other file of the mount.
    let real = fs::canonicalize(path).and_then(|real| Ok((fs::metadata(&real)?, real)));
    let (found, real) = real.map_err(|error| format!("the node cannot look at it: {error}"))?;
    if real != path || (found.dev(), found.ino()) != (passed.dev(), passed.ino()) {
        return Err("the node sees another file at its path".to_owned());
    }
    Ok(())
}

impl RangeReadable for OpenFile {
    fn describe(&self) -> SourceFuture<'_, FileStat> {
        Box::pin(async {
            let found = FileStat::of_file(&metadata(&self.descriptor, self.threads).await?);
            // The path may name another file by now. A refusal concerns only this caller, which opens it again.
            let gone = SourceFailure::Refused { status: 410 };
            Some(found)
                .filter(|found| *found == self.passed)
                .ok_or(gone)
        })
    }

    fn read(&self, range: Range<u64>) -> SourceFuture<'_, Bytes> {
        let descriptor = Arc::clone(&self.descriptor);
        Box::pin(async move {
            let read = blocking(self.threads, move || {
                let mut bytes = vec![0; usize::try_from(range.end - range.start).unwrap_or(0)];
                let read = descriptor.file().read_exact_at(&mut bytes, range.start);
                read.map(|()| bytes.into())
            });
            read.await?.map_err(|error| unreadable(&error))
        })
    }

    fn chunk_bytes(&self) -> u64 {
        CHUNK_BYTES
    }
}
