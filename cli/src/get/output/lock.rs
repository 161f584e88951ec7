//! Lets one command at a time write an output.
//!
//! The writer creates a hidden file beside the output, holds `flock` on it, and removes it at the end. Some file systems
//! have no locks, and others do not show them to other hosts. So the file also names the writer's kernel, and the writer
//! touches it every second. Writers that miss a lock still have separate drafts, unless the output is written in place.
//! A writer then starts again if another has cut or removed the file.

use std::fs::{self, File, Metadata, Permissions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use dfnode_content::download_stamp::StampHash;
use dfnode_content::fs_capabilities::{FsCapabilities, open_and_lock};
use dfnode_content::overwrite_check;
use dfnode_gossip::Now;
use dfnode_node::ambient::{self, Clock};
use rustix::fs::{
    AtFlags, FlockOperation, Mode, OFlags, Timespec, Timestamps, UTIME_NOW, flock, fstat, futimens,
    open, openat, statat, unlinkat,
};
use rustix::io::Errno;
use tokio::task::AbortHandle;

use super::common::folder_of;
use super::hidden_temp_files;
use super::interrupted_draft::InterruptedDraft;

/// Up to this length, a lock costs more than a second writer's draft.
pub(super) const MAX_UNLOCKED_BYTES: u64 = 64 * 1024;
/// How a lock's name ends.
pub(super) const ENDING: &str = "dfnode-lock";
const HEARTBEAT: Duration = Duration::from_secs(1);
/// A writer that no lock shows is dead if it has not touched its file while we watched for this long.
const SILENCE: Duration = Duration::from_secs(5);
/// The same without watching. It allows for clocks that differ.
const OLD_AGE: Duration = Duration::from_mins(5);
/// The file holds the writer's kernel, and then the mark of the finished output.
const MARK_OFFSET: u64 = 32;

/// Names this kernel, whose locks all its processes see.
static KERNEL: LazyLock<[u8; 32]> = LazyLock::new(|| {
    let id = fs::read("/proc/sys/kernel/random/boot_id");
    id.map_or_else(|_| ambient::random_bytes(), |id| blake3::hash(&id).into())
});

/// The right to write an output. Dropping it lets the next command go on.
#[derive(Debug)]
pub(in crate::get) struct Lock {
    folder: File,
    name: String,
    file: Arc<File>,
    heartbeat: AbortHandle,
    /// The draft of the dead writer from which it was taken over.
    pub(in crate::get) leftover: Option<InterruptedDraft>,
    /// Whether the file stays, so that the next writer looks for a draft.
    stays: bool,
}

/// The outcome of asking for a lock.
#[derive(Debug)]
pub(in crate::get) enum LockOutcome<T> {
    /// This command may write. Without a lock, the folder allows none.
    Ours(Option<T>),
    Theirs,
}

/// A command that wants to write an output.
#[derive(Debug)]
pub(in crate::get) struct Waiter {
    output: PathBuf,
    name: String,
    /// The other writer's file, which stays readable after its removal.
    watched: Option<File>,
    /// Its identity and time, and since when they have been so.
    last_seen: Option<((u64, i64, i64), Now)>,
    /// What the last writer has said of its finished output.
    pub(in crate::get) mark: Option<StampHash>,
    leftover: Option<InterruptedDraft>,
}

impl Waiter {
    pub(in crate::get) fn new(output: &Path) -> Self {
        let mut name = hidden_temp_files::stem_of(output);
        // In a folder such as `/tmp`, each user waits only for their own commands.
        if fs::metadata(folder_of(output)).is_ok_and(|it| overwrite_check::is_common(&it)) {
            name = format!("{name}{}.", rustix::process::geteuid().as_raw());
        }
        Self {
            output: output.to_owned(),
            name: format!("{name}{ENDING}"),
            watched: None,
            last_seen: None,
            mark: None,
            leftover: None,
        }
    }

    /// How long it takes at most to see that a writer is dead.
    pub(in crate::get) const PATIENCE: Duration = SILENCE.saturating_add(HEARTBEAT);

    /// Whether a writer, alive or not, has its file there, and this user could remove it.
    pub(in crate::get) fn sees_a_writer(&self) -> bool {
        fs::symlink_metadata(self.path()).is_ok()
            && rustix::fs::access(folder_of(&self.output), rustix::fs::Access::WRITE_OK).is_ok()
    }

    /// Asks once. It takes over from a dead writer, and removes that writer's drafts.
    pub(in crate::get) fn ask(&mut self) -> LockOutcome<Lock> {
        let earlier = self.watched.take();
        let turn = self.try_take().unwrap_or(LockOutcome::Ours(None));
        let mut mark = StampHash::default();
        if earlier.is_some_and(|it| it.read_exact_at(&mut mark, MARK_OFFSET).is_ok()) {
            self.mark = Some(mark);
        }
        turn
    }

    fn path(&self) -> PathBuf {
        folder_of(&self.output).join(&self.name)
    }

    fn try_take(&mut self) -> Option<LockOutcome<Lock>> {
        let can = FsCapabilities::of(folder_of(&self.output));
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let folder = open(folder_of(&self.output), flags, Mode::empty()).ok();
        let folder = File::from(folder.filter(|_| can.removes)?);
        let create = |folder: &File, name: &str| {
            let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            openat(folder, name, flags, Mode::RUSR | Mode::WUSR).map(File::from)
        };
        let mut created = create(&folder, &self.name);
        if matches!(created, Err(Errno::EXIST)) && self.remove_if_dead(can)? {
            created = create(&folder, &self.name);
        }
        let leftover = self.leftover.take();
        match created {
            Ok(file) => {
                let mut lock = Lock::new(folder, &self.name, file);
                lock.leftover = leftover;
                Some(LockOutcome::Ours(Some(lock)))
            }
            Err(Errno::EXIST) => Some(LockOutcome::Theirs),
            Err(_) => None,
        }
    }

    /// Returns whether the other writer's file is gone, or `None` if that file is no reason to wait.
    fn remove_if_dead(&mut self, can: FsCapabilities) -> Option<bool> {
        // Opening also refreshes the time that a network file system has cached.
        let Ok((file, locked)) = open_and_lock(&self.path()) else {
            return self.judge(None);
        };
        let outcome = if can.locks && locked == Err(Errno::WOULDBLOCK) {
            // A network file system may have forgotten a file that has just been removed.
            let is_planted = |it: Metadata| !overwrite_check::is_of_a_writer(&self.path(), &it);
            (!file.metadata().is_ok_and(is_planted)).then_some(false)
        } else {
            self.judge(can.locks.then_some(&file))
        };
        let _ = flock(&file, FlockOperation::Unlock);
        self.watched = Some(file);
        outcome
    }

    /// The same if no lock shows a writer. `locked` is the writer's file, if this process has locked it.
    fn judge(&mut self, locked: Option<&File>) -> Option<bool> {
        let path = self.path();
        let Ok(found) = fs::symlink_metadata(&path) else {
            return Some(true);
        };
        if !found.is_file() || !overwrite_check::is_of_a_writer(&path, &found) {
            return None;
        }
        let (mut is_dead, is_locked) = (self.is_silent(&found), locked.is_some());
        if let Some(file) = locked {
            let mut kernel = [0; 32];
            is_dead |= file.read_exact_at(&mut kernel, 0).is_ok() && kernel == *KERNEL;
            // The writer may have finished meanwhile, and another may have begun.
            is_dead &= file.metadata().is_ok_and(|it| it.ino() == found.ino());
        }
        if !is_dead {
            return Some(false);
        }
        let (outcome, leftover) = self.remove();
        // A writer that is only silent may wake up, and write into its draft.
        self.leftover = leftover.filter(|_| is_locked);
        outcome
    }

    fn is_silent(&mut self, found: &Metadata) -> bool {
        let (sign, now) = (
            (found.ino(), found.mtime(), found.mtime_nsec()),
            Clock::now(),
        );
        self.last_seen.take_if(|(seen, _)| *seen != sign);
        let (_, since) = *self.last_seen.get_or_insert((sign, now));
        let touched = u64::try_from(found.mtime()).unwrap_or(0);
        let age = Duration::from_secs((ambient::unix_millis() / 1000).saturating_sub(touched));
        now.saturating_since(since) >= SILENCE || age >= OLD_AGE
    }

    /// The drafts go first, so that none stays if this process is killed too.
    fn remove(&self) -> (Option<bool>, Option<InterruptedDraft>) {
        let leftover = hidden_temp_files::remove_drafts(&self.output);
        match fs::remove_file(self.path()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => (None, None),
            Ok(()) | Err(_) => (Some(true), leftover),
        }
    }
}

impl Lock {
    /// Each step may fail on some file system. The file's existence is then all that others see.
    fn new(folder: File, name: &str, file: File) -> Self {
        // Others hold the lock only for a moment, to see whether it is free.
        let _ = flock(&file, FlockOperation::LockExclusive);
        publish(&file, &KERNEL, 0);
        if let (Ok(folder), Ok(own)) = (folder.metadata(), file.metadata())
            && let Some(mode) = mode_for_team(&folder, &own)
        {
            let _ = file.set_permissions(Permissions::from_mode(mode));
        }
        let file = Arc::new(file);
        Self {
            folder,
            name: name.to_owned(),
            heartbeat: tokio::spawn(beat(Arc::clone(&file))).abort_handle(),
            file,
            leftover: None,
            stays: false,
        }
    }

    /// Leaves `draft` to the next writer, as a killed one does.
    pub(in crate::get) fn abandon(mut self, draft: InterruptedDraft) {
        draft.name.keep();
        self.stays = true;
    }

    /// Tells the waiting commands what the output holds.
    pub(in crate::get) fn leave(&self, mark: &StampHash) {
        // Without it they write the output again.
        publish(&self.file, mark, MARK_OFFSET);
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.heartbeat.abort();
        self.leftover = None;
        // Another writer may have taken this one for dead.
        let found = statat(&self.folder, &self.name, AtFlags::SYMLINK_NOFOLLOW);
        if !self.stays
            && matches!((found, fstat(&*self.file)), (Ok(found), Ok(own)) if found.st_ino == own.st_ino)
        {
            let _ = unlinkat(&self.folder, &self.name, AtFlags::empty());
        }
        let _ = flock(&*self.file, FlockOperation::Unlock);
    }
}

/// Network file systems and mounted buckets pass a write on when a descriptor is closed.
fn publish(file: &File, bytes: &[u8; 32], offset: u64) {
    let _ = file
        .try_clone()
        .and_then(|it| it.write_all_at(bytes, offset));
}

/// Whoever can open the file can keep its lock for ever, so only those may who could replace the output.
fn mode_for_team(folder: &Metadata, file: &Metadata) -> Option<u32> {
    if overwrite_check::is_common(folder) {
        None
    } else if folder.mode() & 0o002 != 0 {
        Some(0o666)
    } else {
        (folder.mode() & 0o020 != 0 && folder.gid() == file.gid()).then_some(0o660)
    }
}

async fn beat(file: Arc<File>) {
    let now = Timespec {
        tv_sec: 0,
        tv_nsec: UTIME_NOW,
    };
    let times = Timestamps {
        last_access: now,
        last_modification: now,
    };
    loop {
        tokio::time::sleep(HEARTBEAT).await;
        let _ = futimens(&*file, &times);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    fn take(waiter: &mut Waiter) -> Lock {
        match waiter.ask() {
            LockOutcome::Ours(Some(lock)) => lock,
            other @ (LockOutcome::Ours(None) | LockOutcome::Theirs) => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn the_next_writer_learns_what_was_written() {
        let folder = tempfile::tempdir().unwrap();
        let [mut first, mut second] = [(); 2].map(|()| Waiter::new(&folder.path().join("out")));
        let lock = take(&mut first);
        assert!(matches!(second.ask(), LockOutcome::Theirs));
        lock.leave(&[7; 32]);
        drop(lock);
        drop(take(&mut second));
        assert_eq!(second.mark, Some([7; 32]));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn only_a_dead_writers_drafts_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let [out, other] = ["out", "out.1"].map(|name| folder.path().join(name));
        let count = || fs::read_dir(folder.path()).unwrap().count();
        let _others = hidden_temp_files::create(&other).unwrap();
        for kernel in [*KERNEL, [1; 32]] {
            let mut waiter = Waiter::new(&out);
            hidden_temp_files::create(&out).unwrap().1.keep();
            fs::write(waiter.path(), kernel).unwrap();
            if kernel != *KERNEL {
                assert!(matches!(waiter.ask(), LockOutcome::Theirs) && count() == 3);
                let file = File::open(waiter.path()).unwrap();
                file.set_modified(std::time::UNIX_EPOCH).unwrap();
            }
            drop(take(&mut waiter));
            assert_eq!(count(), 1);
        }
    }

    #[tokio::test]
    async fn an_abandoned_draft_stays_for_the_next_writer() {
        let folder = tempfile::tempdir().unwrap();
        let out = folder.path().join("out");
        let count = || fs::read_dir(folder.path()).unwrap().count();
        let (file, name) = hidden_temp_files::create(&out).unwrap();
        take(&mut Waiter::new(&out)).abandon(InterruptedDraft { file, name });
        assert_eq!(count(), 2);
        drop(take(&mut Waiter::new(&out)));
        assert_eq!(count(), 0);
    }

    #[tokio::test]
    async fn a_planted_lock_blocks_nobody() {
        let folder = tempfile::tempdir().unwrap();
        fs::set_permissions(folder.path(), Permissions::from_mode(0o1777)).unwrap();
        let (mut waiter, target) = (
            Waiter::new(&folder.path().join("out")),
            folder.path().join("target"),
        );
        symlink(&target, waiter.path()).unwrap();
        assert!(matches!(waiter.ask(), LockOutcome::Ours(None)) && !target.exists());
        if !rustix::process::geteuid().is_root() {
            return dfnode_testkit::skip::skip_unless_ci("needs root");
        }
        fs::remove_file(waiter.path()).unwrap();
        let planted = File::create(waiter.path()).unwrap();
        planted.lock().unwrap();
        chown(waiter.path(), Some(4321), None).unwrap();
        assert!(matches!(waiter.ask(), LockOutcome::Ours(None)));
    }
}
