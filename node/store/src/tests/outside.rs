//! Blocks that lie in a caller's file.

mod adoption;

use std::fs::{self, File};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use dfnode_tracker::Digest;
use rustix::fs::{
    AtFlags, CWD, FallocateFlags, MemfdFlags, Mode, OFlags, fallocate, linkat, memfd_create,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;

use super::*;
use crate::outside::{CopyReason, DescriptorReaderGuard, PendingDraft, UntrustedFd, output_limit};

const ALL: std::ops::Range<u64> = 0..SIXTEEN;

/// A store on tmpfs, which supports outside files on every machine.
struct Scene {
    store: Store,
    meta: Meta,
    folder: TempDir,
}

/// A caller whose draft the store has accepted.
struct Caller {
    draft: File,
    placement: PendingDraft,
    reader: DescriptorReaderGuard,
}

fn descriptor(file: &File) -> UntrustedFd {
    OwnedFd::from(file.try_clone().unwrap()).into()
}

fn draft_in(folder: &Path, flags: OFlags, reserved: u64) -> File {
    let flags = flags | OFlags::TMPFILE | OFlags::CLOEXEC;
    let draft = rustix::fs::open(folder, flags, Mode::RUSR | Mode::WUSR).unwrap();
    fallocate(&draft, FallocateFlags::KEEP_SIZE, 0, reserved).unwrap();
    draft.into()
}

fn bytes_of(file: &File) -> Vec<u8> {
    fs::read(format!("/proc/self/fd/{}", file.as_raw_fd())).unwrap()
}

impl Scene {
    fn new() -> Self {
        let folder = tempfile::tempdir_in("/dev/shm").unwrap();
        Self {
            store: open(&folder.path().join("cache")).store,
            meta: meta(Some(SIXTEEN), "one"),
            folder,
        }
    }

    fn block(&self, block: u32) -> Bytes {
        content(1, &self.meta.layout, block)
    }

    fn whole(&self) -> Vec<u8> {
        (0..16).flat_map(|block| self.block(block)).collect()
    }

    fn draft(&self) -> File {
        draft_in(self.folder.path(), OFlags::RDWR, SIXTEEN)
    }

    async fn reader(&self, task: TaskId) -> DescriptorReaderGuard {
        let reserved = self.store.reserve(task, &self.meta, About::default());
        reserved.await.unwrap();
        self.store.reader(task)
    }

    fn offer(
        &self,
        reader: &DescriptorReaderGuard,
        draft: &File,
    ) -> Result<PendingDraft, CopyReason> {
        let invitation = reader.invitation(self.meta.version)?;
        invitation.accept(descriptor(draft))
    }

    async fn caller(&self, task: TaskId) -> Caller {
        let (reader, draft) = (self.reader(task).await, self.draft());
        Caller {
            placement: self.offer(&reader, &draft).unwrap(),
            draft,
            reader,
        }
    }

    async fn put(&self, task: TaskId, blocks: impl Iterator<Item = u32>) {
        for block in blocks {
            let (bytes, version) = (self.block(block), self.meta.version);
            let digest = BlockDigest::of(&bytes);
            let digests = vec![digest];
            let signed = SignedBatch {
                digests,
                ..batch(&self.meta, block)
            };
            self.store.put_batch(task, signed).unwrap();
            let put = self
                .store
                .put_hashed(task, version, BlockIndex(block), bytes, Some(digest));
            put.unwrap();
        }
        self.store.flush().await;
    }

    /// Downloads the file into an output, and returns its path.
    async fn output(&self, task: TaskId) -> PathBuf {
        let caller = self.caller(task).await;
        self.put(task, (0..16).rev()).await;
        self.finish(task, caller)
    }

    fn finish(&self, task: TaskId, caller: Caller) -> PathBuf {
        self.store.complete(task);
        caller.placement.seal();
        let path = self.folder.path().join(task.to_string());
        let own = format!("/proc/self/fd/{}", caller.draft.as_raw_fd());
        linkat(CWD, own, CWD, &path, AtFlags::SYMLINK_FOLLOW).unwrap();
        let output = descriptor(&File::open(&path).unwrap());
        caller.placement.keep(output).unwrap();
        path
    }

    fn own_bytes(&self) -> Vec<u8> {
        bytes_of(&self.store.open_file(task(1)).unwrap())
    }

    async fn own_blocks_reach(&self, count: u32) {
        let mut progress = self.store.progress(task(1)).unwrap();
        let reached = progress.wait_for(|progress| progress.written.len() == count);
        drop(reached.await.unwrap());
    }

    async fn restart(self) -> (Self, Vec<StoredTask>) {
        self.store.close().await;
        let Opened { store, tasks, .. } = open(&self.folder.path().join("cache"));
        (Self { store, ..self }, tasks)
    }
}

#[tokio::test]
async fn an_output_is_the_only_copy() {
    let scene = Scene::new();
    let path = scene.output(task(1)).await;
    assert!(fs::read(path).unwrap() == scene.whole());
    assert!(scene.own_bytes().is_empty());
    assert_holds(&scene.store, task(1), &scene.meta, 1, &BlockSet::all(16)).await;
    scene.store.tend_outside_once().await;
    assert_eq!(scene.store.stats().used_bytes, 0);
    assert_eq!(scene.store.readable_bytes(task(1)), SIXTEEN);
}

#[tokio::test]
async fn early_blocks_stay_only_for_another_reader() {
    for (has_other_reader, kept) in [(false, 0), (true, SIXTEEN / 4)] {
        let scene = Scene::new();
        drop(scene.reader(task(1)).await);
        scene.put(task(1), 0..4).await;
        let caller = scene.caller(task(1)).await;
        scene.put(task(1), 4..16).await;
        caller.draft.write_all_at(&scene.own_bytes(), 0).unwrap();
        scene.finish(task(1), caller);
        drop(has_other_reader.then(|| scene.store.reader(task(1))));
        scene.store.tend_outside_once().await;
        assert_eq!(scene.own_bytes().len() as u64, kept);
        assert_eq!(scene.store.stats().used_bytes, kept);
        assert_holds(&scene.store, task(1), &scene.meta, 1, &BlockSet::all(16)).await;
        let (scene, _) = scene.restart().await;
        assert_holds(&scene.store, task(1), &scene.meta, 1, &BlockSet::all(16)).await;
    }
}

#[tokio::test]
async fn another_disk_is_written_only_without_a_reservation() {
    // A file in memory is on a tmpfs of its own.
    let draft = File::from(memfd_create("draft", MemfdFlags::CLOEXEC).unwrap());
    fallocate(&draft, FallocateFlags::KEEP_SIZE, 0, SIXTEEN).unwrap();
    let scene = Scene::new();
    let reader = scene.reader(task(1)).await;
    let refusal = scene.offer(&reader, &draft).err();
    assert_eq!(refusal, Some(CopyReason::FileSystem));

    let entry = scene.store.inner().entry(task(1)).unwrap();
    let _answered = entry.await_draft();
    let placement = scene.offer(&reader, &draft).unwrap();
    entry.end_draft_wait();
    scene.put(task(1), 0..16).await;
    scene.store.complete(task(1));
    placement.seal();
    placement.keep(descriptor(&draft)).unwrap();
    assert!(bytes_of(&draft) == scene.whole());
    assert!(scene.own_bytes().is_empty());
    assert_holds(&scene.store, task(1), &scene.meta, 1, &BlockSet::all(16)).await;
}

#[tokio::test]
async fn unfit_drafts_are_refused() {
    let scene = Scene::new();
    let (reader, here) = (scene.reader(task(1)).await, scene.folder.path());
    let set_uid = scene.draft();
    rustix::fs::fchmod(&set_uid, Mode::RWXU | Mode::SUID).unwrap();
    let filled = scene.draft();
    filled.write_all_at(b"mine", 0).unwrap();
    let appending = draft_in(here, OFlags::RDWR | OFlags::APPEND, SIXTEEN);
    let unreadable = draft_in(here, OFlags::WRONLY, SIXTEEN);
    let small = draft_in(here, OFlags::RDWR, SIXTEEN / 2);
    for draft in [set_uid, filled, appending, unreadable, small] {
        let refusal = scene.offer(&reader, &draft).err();
        assert_eq!(refusal, Some(CopyReason::Unsuitable), "{draft:?}");
    }
    let elsewhere = File::open("/proc/self/status").unwrap();
    let refusal = scene.offer(&reader, &elsewhere).err();
    assert_eq!(refusal, Some(CopyReason::FileSystem));
    let _second = scene.store.reader(task(1));
    let refusal = scene.offer(&reader, &scene.draft()).err();
    assert_eq!(refusal, Some(CopyReason::SecondCaller));
}

#[tokio::test]
async fn a_second_reader_gets_verified_copies() {
    let scene = Scene::new();
    let first = scene.caller(task(1)).await;
    scene.put(task(1), 0..8).await;
    let mut second = scene.store.reader(task(1));
    scene.put(task(1), 8..16).await;
    let (placed, is_final) = first.placement.placed();
    assert!(is_final && placed.len() == 1 && placed[0] == (0..SIXTEEN / 2));
    first.draft.write_all_at(b"edited", 40_000).unwrap();
    second.recall(&ALL);
    assert_eq!(scene.store.next_lost().await, (task(1), BlockIndex(1)));
    scene.own_blocks_reach(15).await;
    scene.put(task(1), 1..2).await;
    assert!(scene.own_bytes() == scene.whole());
    assert_eq!(&bytes_of(&first.draft)[40_000..40_006], b"edited");
}

#[tokio::test]
async fn an_edited_output_is_neither_served_nor_mended() {
    let scene = Scene::new();
    let path = scene.output(task(1)).await;
    assert_holds(&scene.store, task(1), &scene.meta, 1, &BlockSet::all(16)).await;
    let mut edited = scene.whole();
    edited[0] ^= 1;
    edited.pop();
    fs::write(&path, &edited).unwrap();
    for block in [0, 15].map(BlockIndex) {
        let read = scene.store.read(task(1), scene.meta.version, block).await;
        assert!(matches!(read, Err(ReadError::Absent)));
        assert_eq!(scene.store.next_lost().await, (task(1), block));
    }
    scene.put(task(1), [0, 15].into_iter()).await;
    assert_holds(&scene.store, task(1), &scene.meta, 1, &BlockSet::all(16)).await;
    assert!(fs::read(&path).unwrap() == edited);
}

#[tokio::test]
async fn edits_do_not_change_the_whole_digest() {
    let scene = Scene::new();
    let caller = scene.caller(task(1)).await;
    scene.put(task(1), 0..16).await;
    caller.draft.write_all_at(b"edited", 100_000).unwrap();
    caller.draft.write_all_at(b"extended", SIXTEEN).unwrap();
    let wanted = [Digest::Blake3(*blake3::hash(&scene.whole()).as_bytes())];
    let hash = whole_digest::of_task(&scene.store, task(1), &scene.meta, &wanted);
    let refetch = async {
        let (_, block) = scene.store.next_lost().await;
        scene.put(task(1), block.0..=block.0).await;
    };
    assert_eq!(tokio::join!(hash, refetch).0.unwrap(), wanted);
}

#[tokio::test]
async fn a_replaced_block_voids_the_draft() {
    let scene = Scene::new();
    let caller = scene.caller(task(1)).await;
    scene.put(task(1), 0..1).await;
    scene.put(task(1), 0..2).await;
    assert_eq!(scene.store.held(task(1)).unwrap().epoch, 1);
    assert_eq!(caller.draft.metadata().unwrap().len(), SIXTEEN / 16);
}

#[tokio::test]
async fn another_version_never_reaches_the_draft() {
    let mut scene = Scene::new();
    let caller = scene.caller(task(1)).await;
    scene.meta = meta(Some(SIXTEEN), "two");
    drop(scene.reader(task(1)).await);
    scene.put(task(1), 0..16).await;
    assert!(bytes_of(&caller.draft).is_empty());
}

#[tokio::test]
async fn the_cache_takes_over_a_deleted_output() {
    let scene = Scene::new();
    let path = scene.output(task(1)).await;
    scene.store.tend_outside_once().await;
    fs::remove_file(path).unwrap();
    scene.store.tend_outside_once().await;
    scene.own_blocks_reach(16).await;
    scene.store.tend_outside_once().await;
    assert!(!scene.store.inner().entry(task(1)).unwrap().has_outside());
    assert_eq!(scene.store.stats().used_bytes, SIXTEEN);
    let (scene, tasks) = scene.restart().await;
    assert!(tasks[0].complete && scene.own_bytes() == scene.whole());
}

#[tokio::test]
async fn a_deleted_output_beyond_the_quota_is_dropped() {
    let scene = Scene::new();
    fs::remove_file(scene.output(task(1)).await).unwrap();
    scene.store.set_limits(StoreConfig {
        cache_bytes: SIXTEEN - 1,
        ..config()
    });
    scene.store.tend_outside_once().await;
    assert!(scene.store.list().is_empty());
}

#[tokio::test]
async fn drafts_survive_their_callers_and_a_stop() {
    let scene = Scene::new();
    let (left, waiting) = (scene.caller(task(1)).await, scene.caller(task(2)).await);
    scene.put(task(1), 0..4).await;
    scene.put(task(2), 0..5).await;
    drop(left);
    scene.store.tend_outside_once().await;
    scene.own_blocks_reach(4).await;
    scene.store.recall_drafts().await;
    drop((waiting.placement, waiting.reader));
    let (_scene, tasks) = scene.restart().await;
    assert_eq!([tasks[0].have.len(), tasks[1].have.len()], [4, 5]);
}

#[tokio::test]
async fn a_restart_finds_outputs_that_it_can_open() {
    let scene = Scene::new();
    let (moved, cut) = (scene.output(task(1)).await, scene.output(task(2)).await);
    fs::rename(moved, scene.folder.path().join("moved")).unwrap();
    assert!(scene.store.set_aside(task(1), task(0)).is_some());
    scene.store.tend_outside_once().await;
    fs::write(cut, "short").unwrap();
    let (scene, tasks) = scene.restart().await;
    let found = |at: usize| (tasks[at].task, tasks[at].have.len(), tasks[at].complete);
    assert_eq!(
        [0, 1].map(found),
        [(task(0), 16, true), (task(2), 0, false)]
    );
    assert_holds(&scene.store, task(0), &scene.meta, 1, &BlockSet::all(16)).await;
}

#[tokio::test]
async fn the_number_of_outside_files_is_bounded() {
    let mut scene = Scene::new();
    scene.store.set_limits(StoreConfig {
        cache_bytes: u64::MAX / 2,
        ..config()
    });
    scene.meta = meta(Some(100), "tiny");
    let mut readers = Vec::new();
    let files = Rlimit {
        current: Some(600),
        ..getrlimit(Resource::Nofile)
    };
    // Each test has a process of its own, unless the suite is started by hand.
    setrlimit(Resource::Nofile, files).unwrap();
    assert_eq!(output_limit(), 150);
    for number in 0..=150 {
        let reader = scene.reader(task(number)).await;
        let draft = draft_in(scene.folder.path(), OFlags::RDWR, 100);
        let offered = scene.offer(&reader, &draft);
        let is_too_many = number == 150;
        assert_eq!(
            offered.as_ref().err(),
            is_too_many.then_some(&CopyReason::TooMany)
        );
        readers.push((reader, offered));
    }
}

#[tokio::test]
async fn an_unused_draft_is_closed_at_once() {
    let scene = Scene::new();
    let caller = scene.caller(task(1)).await;
    let entry = scene.store.inner().entry(task(1)).unwrap();
    let _second = scene.store.reader(task(1));
    assert_eq!(caller.placement.placed(), (Vec::new(), true));
    assert!(entry.has_outside());
    caller.placement.withdraw();
    assert!(!entry.has_outside());
}

#[tokio::test]
async fn a_block_of_a_draft_can_be_resumed() {
    let scene = Scene::new();
    let (store, version, block) = (&scene.store, scene.meta.version, BlockIndex(3));
    let _caller = scene.caller(task(1)).await;
    let beginning = scene.block(3).slice(..100);
    let kept = store.keep_begun(task(1), version, block, beginning.clone());
    kept.await;
    assert_eq!(store.begun(task(1), version, block).await, Some(beginning));
    let own = store.open_file(task(1)).unwrap();
    assert_eq!(own.metadata().unwrap().len(), 0);
    scene.put(task(1), 3..4).await;
    assert_eq!(store.begun(task(1), version, block).await, None);
}
