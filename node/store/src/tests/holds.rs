//! What a hold protects its content from.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::PathBuf;

use dfnode_base::limits::Limiter;
use tempfile::TempDir;

use super::*;
use crate::holds::{AllowedContentLocation, Hold, HoldError, HoldKind, UNCLAIMED};
use crate::outside::{HashedFile, ShareTaskIdentity};
use crate::{Opened, version_id};

struct Scene {
    store: Store,
    folder: TempDir,
}

fn hold(id: &str, tasks: &[TaskId]) -> Hold {
    Hold {
        id: id.to_owned(),
        kind: HoldKind::Share,
        owner: 7,
        payload: vec![9],
        tasks: tasks.into(),
    }
}

fn previous_of(task: TaskId) -> TaskId {
    TaskId::from_bytes(blake3::hash(task.as_bytes()).into())
}

fn no_room() -> StoreConfig {
    StoreConfig {
        cache_bytes: 1,
        ..config()
    }
}

impl Scene {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let store = open(&folder.path().join("cache")).store;
        Self { store, folder }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes the file `name`, and keeps its content under a hold of that name.
    async fn share(&self, name: &str, seed: u64, how: AllowedContentLocation) -> TaskId {
        let layout = Layout::of_length(SIXTEEN).unwrap();
        let blocks: Vec<_> = (0..16).map(|it| content(seed, &layout, it)).collect();
        fs::write(self.path(name), blocks.concat()).unwrap();
        let file = File::open(self.path(name)).unwrap();
        let file = HashedFile::of(file, &Limiter::unlimited()).await.unwrap();
        let task = TaskId::from_bytes(blake3::derive_key("share", file.task().as_bytes()));
        let file = file.shared_as(ShareTaskIdentity {
            task,
            version: meta(Some(SIXTEEN), "share").version,
            url: "dfnode://share".to_owned(),
            is_public: true,
        });
        if !self.store.add_twin(&file) {
            let signer = PeerId::from_bytes([7; 32]);
            self.store.add_reference(file, signer, |_| [2; 64]).unwrap();
        }
        self.store.put_hold(hold(name, &[task])).await.unwrap();
        self.store.secure(&[task], how).await.unwrap();
        task
    }

    /// Stops in order, runs a shell `script`, and starts with a quota that nothing fits.
    async fn restart(self, script: &str) -> Self {
        let Self { store, folder } = self;
        store.recall_drafts().await;
        store.close().await;
        let mut shell = std::process::Command::new("sh");
        let done = shell.args(["-ec", script]).current_dir(&folder).status();
        assert!(done.unwrap().success());
        let opened = Store::open_lazily(&folder.path().join("cache"), no_room(), true);
        let (Opened { store, .. }, mut stored) = opened.unwrap();
        store.adopt_previous(
            &mut stored,
            previous_of,
            PeerId::from_bytes([8; 32]),
            |_| [3; 64],
        );
        assert!(stored.all(|it| store.has_any(it.task)));
        store.begin_evicting();
        store.tend_outside_once().await;
        store.inner().catalog().assert_totals();
        Self { store, folder }
    }

    async fn assert_serves(&self, task: TaskId, seed: u64) {
        let stored = self.store.summary(task).expect("it is here");
        assert!(stored.is_whole());
        assert_holds(&self.store, task, &stored.meta, seed, &BlockSet::all(16)).await;
    }

    /// Ends a hold, and returns how many tasks survive an eviction.
    async fn end(&self, id: &str) -> usize {
        self.store.end_hold(id).await.unwrap();
        self.store.evict_idle();
        self.store.list().len()
    }
}

#[tokio::test]
async fn content_stays_until_its_last_hold_ends() {
    let scene = Scene::new();
    let task = scene.share("a", 1, AllowedContentLocation::OwnCopy).await;
    scene
        .store
        .put_hold(hold("b", &[task, task]))
        .await
        .unwrap();
    let scene = scene.restart("echo other >a").await;
    let holds = scene.store.holds();
    assert_eq!(holds, [hold("a", &[task]), hold("b", &[task])]);
    assert!(Arc::ptr_eq(&holds[0].tasks, &holds[1].tasks));
    assert_eq!(scene.end("a").await, 1);
    scene.assert_serves(task, 1).await;
    assert_eq!(scene.end("b").await, 0);
    assert_eq!(scene.restart("").await.store.holds(), []);
}

#[tokio::test]
async fn a_hold_keeps_its_bytes() {
    let scene = Scene::new();
    scene.store.put_hold(hold("a", &[task(3)])).await.unwrap();
    let body = [&[1, 2, 7, 0, 0, 0, 1, 0, 0, 0, 9][..], &[3; 32]].concat();
    let bytes = [&body[..], blake3::hash(&body).as_bytes()].concat();
    assert_eq!(fs::read(scene.path("cache/hold.a")).unwrap(), bytes);
    assert!(scene.store.put_hold(hold("../a", &[])).await.is_err());
}

#[tokio::test]
async fn unknown_promises_are_kept_as_unclaimed() {
    let older_release = "rm cache/hold*; echo 1 on host >cache/lock";
    for script in [
        "echo >>cache/hold.a",
        ": >cache/hold.a",
        "rm cache/hold.a",
        older_release,
    ] {
        let scene = Scene::new();
        let task = scene.share("a", 1, AllowedContentLocation::OwnCopy).await;
        let scene = scene.restart(script).await.restart("").await;
        scene.assert_serves(task, 1).await;
        assert_eq!(scene.end(UNCLAIMED).await, 0, "{script}");
        assert_eq!(scene.restart("").await.store.holds(), [], "{script}");
    }
}

#[tokio::test]
async fn held_content_survives_either_damaged_index() {
    let mut scene = Scene::new();
    let copy = scene.share("a", 1, AllowedContentLocation::OwnCopy).await;
    let reference = scene.share("b", 2, AllowedContentLocation::MayRefer).await;
    let deleted = scene.share("c", 3, AllowedContentLocation::MayRefer).await;
    fs::remove_file(scene.path("c")).unwrap();
    let tasks = [copy, reference, deleted];
    for index in ["index.redb", "holds.index", "index.redb"] {
        scene = scene.restart(&format!("seq 9999 >cache/{index}")).await;
        for (task, seed) in tasks.into_iter().zip(1..) {
            scene.assert_serves(task, seed).await;
        }
        scene
            .store
            .secure(&tasks, AllowedContentLocation::MayRefer)
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn any_intact_twin_serves_the_content() {
    for name in ["a", "b"] {
        let scene = Scene::new();
        let task = scene.share("a", 1, AllowedContentLocation::MayRefer).await;
        scene.share("b", 1, AllowedContentLocation::MayRefer).await;
        fs::write(scene.path(name), "other").unwrap();
        scene.assert_serves(task, 1).await;
        assert_eq!(scene.store.stats().used_bytes, 0);
        scene.restart("").await.assert_serves(task, 1).await;
    }
}

#[tokio::test]
async fn only_its_owners_twin_replaces_a_deleted_file() {
    for (mode, owner, is_replaced) in [
        (0o644, None, true),
        (0o664, None, false),
        (0o644, Some(4321), false),
    ] {
        let scene = Scene::new();
        let task = scene.share("a", 1, AllowedContentLocation::MayRefer).await;
        scene.store.set_limits(no_room());
        fs::remove_file(scene.path("a")).unwrap();
        fs::write(scene.path("b"), "").unwrap();
        fs::set_permissions(scene.path("b"), fs::Permissions::from_mode(mode)).unwrap();
        if chown(scene.path("b"), owner, None).is_err() {
            return dfnode_testkit::skip::skip_unless_ci("needs root");
        }
        scene.share("b", 1, AllowedContentLocation::MayRefer).await;
        let entry = scene.store.inner().entry(task).unwrap();
        assert_eq!(entry.is_outside_deleted(), !is_replaced);
        if !is_replaced {
            fs::write(scene.path("b"), "other").unwrap();
        }
        scene.assert_serves(task, 1).await;
    }
}

#[tokio::test]
async fn a_reference_returns_with_its_file() {
    let scene = Scene::new();
    let task = scene.share("a", 1, AllowedContentLocation::MayRefer).await;
    let scene = scene.restart("mv a away; rm cache/*.link.*").await;
    assert!(scene.store.summary(task).is_none());
    scene
        .restart("mv away a")
        .await
        .assert_serves(task, 1)
        .await;
}

#[tokio::test]
async fn a_share_outlasts_its_deletion_between_two_starts() {
    for script in ["rm a", "echo other >b; mv b a"] {
        let scene = Scene::new();
        let task = scene.share("a", 1, AllowedContentLocation::MayRefer).await;
        // The cache has no room for a copy, so the link must last through further starts.
        let scene = scene.restart(script).await.restart("").await;
        scene.assert_serves(task, 1).await;
        scene.end("a").await;
        scene.store.tend_outside_once().await;
        assert!(scene.store.list().is_empty());
        let mut files = fs::read_dir(scene.path("cache")).unwrap().flatten();
        assert!(!files.any(|it| it.file_name().to_string_lossy().contains(".link")));
    }
}

#[tokio::test]
async fn a_stop_copies_a_share_without_a_link() {
    let scene = Scene::new();
    let task = scene.share("a", 1, AllowedContentLocation::MayRefer).await;
    let files = fs::read_dir(scene.path("cache")).unwrap().flatten();
    let mut links = files.filter(|it| it.file_name().to_string_lossy().contains(".link"));
    fs::remove_file(links.next().unwrap().path()).unwrap();
    scene.restart("rm a").await.assert_serves(task, 1).await;
}

#[tokio::test]
async fn a_failed_copy_leaves_the_reference() {
    let scene = Scene::new();
    let task = scene.share("a", 1, AllowedContentLocation::MayRefer).await;
    scene.store.set_limits(no_room());
    let copied = scene
        .store
        .secure(&[task], AllowedContentLocation::OwnCopy)
        .await;
    assert!(matches!(copied, Err(HoldError::NoRoom)));
    scene.restart("").await.assert_serves(task, 1).await;
}

#[tokio::test]
async fn other_users_shares_cost_no_deleted_file() {
    let scene = Scene::new();
    let limits = |files: u64| StoreConfig {
        cache_bytes: files * SIXTEEN,
        spare_bytes: None,
        ..config()
    };
    scene.store.set_limits(limits(8));
    for (name, seed) in [("a", 1), ("b", 2), ("c", 3)] {
        scene
            .share(name, seed, AllowedContentLocation::OwnCopy)
            .await;
    }
    let task = scene.share("d", 4, AllowedContentLocation::MayRefer).await;
    scene.store.set_limits(limits(3));
    fs::remove_file(scene.path("d")).unwrap();
    assert!(!scene.store.copy_outside(task).await);
    let other = Hold {
        owner: 8,
        ..hold("e", &[task])
    };
    scene.store.put_hold(other).await.unwrap();
    scene.restart("").await.assert_serves(task, 4).await;
}

#[tokio::test]
async fn changed_content_is_not_secured() {
    let scene = Scene::new();
    let reference = scene.share("a", 1, AllowedContentLocation::MayRefer).await;
    fs::write(scene.path("a"), "other").unwrap();
    let copy = scene.share("b", 2, AllowedContentLocation::OwnCopy).await;
    scene.end("b").await;
    fs::write(&scene.store.inner().entry(copy).unwrap().path, "rot").unwrap();
    for task in [reference, copy] {
        scene.store.put_hold(hold("c", &[task])).await.unwrap();
        let secured = scene
            .store
            .secure(&[task], AllowedContentLocation::OwnCopy)
            .await;
        assert!(matches!(secured, Err(HoldError::Missing(it)) if it == task));
    }
}

#[tokio::test]
async fn a_secured_copy_is_not_trusted_once_it_is_damaged() {
    for is_cut in [true, false] {
        let scene = Scene::new();
        let task = scene.share("a", 1, AllowedContentLocation::OwnCopy).await;
        let path = scene.store.inner().entry(task).unwrap().path.clone();
        let length = if is_cut { 3 } else { SIXTEEN };
        let scene = if is_cut {
            File::create(&path).unwrap().set_len(length).unwrap();
            scene
        } else {
            let zero = format!("f={}; : >$f; truncate -s {length} $f", path.display());
            let scene = scene.restart(&zero).await;
            scene.store.verify_copies(&[task]).await;
            scene
        };
        let secured = scene
            .store
            .secure(&[task], AllowedContentLocation::OwnCopy)
            .await;
        assert!(matches!(secured, Err(HoldError::Missing(_))), "{is_cut}");
    }
}

#[tokio::test]
async fn a_deleted_file_with_another_link_is_copied() {
    let scene = Scene::new();
    let task = scene.share("a", 1, AllowedContentLocation::MayRefer).await;
    fs::hard_link(scene.path("a"), scene.path("snapshot")).unwrap();
    fs::remove_file(scene.path("a")).unwrap();
    scene.restart("").await.assert_serves(task, 1).await;
}

#[tokio::test]
async fn an_overwritten_reference_is_lost_without_a_reader() {
    let scene = Scene::new();
    let touched = scene.share("a", 1, AllowedContentLocation::MayRefer).await;
    let overwritten = scene.share("b", 2, AllowedContentLocation::MayRefer).await;
    let file = File::open(scene.path("a")).unwrap();
    file.set_modified(std::time::UNIX_EPOCH).unwrap();
    fs::write(scene.path("b"), "other").unwrap();
    for _ in 0..2 {
        scene.store.tend_outside_once().await;
    }
    let has = |task| {
        scene
            .store
            .has_whole(task, AllowedContentLocation::MayRefer)
    };
    assert_eq!([touched, overwritten].map(has), [true, false]);

    let scene = scene.restart("printf other 1<>a").await;
    scene.store.tend_outside_once().await;
    assert!(
        !scene
            .store
            .has_whole(touched, AllowedContentLocation::MayRefer)
    );
}

#[tokio::test]
async fn a_held_file_outlasts_failed_reads() {
    let scene = Scene::new();
    let held = scene.share("a", 1, AllowedContentLocation::OwnCopy).await;
    let path = scene.store.inner().entry(held).unwrap().path.clone();
    fs::rename(&path, scene.path("away")).unwrap();
    // A pipe can be opened, but not read at an offset.
    let made = std::process::Command::new("mkfifo").arg(&path).status();
    assert!(made.unwrap().success());
    assert!(scene.store.audit(held, 0..u64::MAX).await.is_err());
    assert!(
        scene
            .store
            .secure(&[held], AllowedContentLocation::OwnCopy)
            .await
            .is_err()
    );
    fs::rename(scene.path("away"), &path).unwrap();
    scene
        .store
        .secure(&[held], AllowedContentLocation::OwnCopy)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_file_that_cannot_be_reached_is_not_secure() {
    let scene = Scene::new();
    let held = scene.share("a", 1, AllowedContentLocation::OwnCopy).await;
    let path = scene.store.inner().entry(held).unwrap().path.clone();
    fs::remove_file(&path).unwrap();
    // A link to itself is an error even for root.
    symlink(&path, &path).unwrap();
    assert!(
        scene
            .store
            .secure(&[held], AllowedContentLocation::OwnCopy)
            .await
            .is_err()
    );
    assert!(!scene.store.has_whole(held, AllowedContentLocation::OwnCopy));
    assert!(path.is_file(), "a new copy has a place");

    let whole = scene.share("b", 2, AllowedContentLocation::OwnCopy).await;
    let aside = [held, whole, TaskId::from_bytes([7; 32])]
        .map(|it| path.with_file_name("unreadable").join(it.to_string()));
    for file in &aside[1..] {
        fs::write(file, "").unwrap();
    }
    scene.store.tend_unreadable_once().await;
    assert_eq!(
        aside.map(|it| it.symlink_metadata().is_ok()),
        [true, false, false]
    );
}

#[tokio::test]
async fn an_older_releases_previous_version_stays_held() {
    let scene = Scene::new();
    let held = scene.share("a", 1, AllowedContentLocation::OwnCopy).await;
    let version = scene.store.summary(held).unwrap().meta.version;
    scene.store.set_aside(held, previous_of(held)).unwrap();
    let scene = scene.restart("").await.restart("").await;
    let id = version_id(held, version);
    assert_eq!(scene.store.versions_aside(held), [id]);
    scene.assert_serves(id, 1).await;
    assert_eq!(scene.end("a").await, 0);
}

#[tokio::test]
async fn a_crash_loses_no_held_version_that_moves_aside() {
    for is_committed in [false, true] {
        let scene = Scene::new();
        let old = scene.share("a", 1, AllowedContentLocation::OwnCopy).await;
        let new = version_id(old, scene.store.summary(old).unwrap().meta.version);
        scene.store.put_hold(hold("a", &[old, new])).await.unwrap();
        let path_of = |id| scene.store.inner().entry(id).unwrap().path.clone();
        let old_path = path_of(old);
        if !is_committed {
            scene.store.inner().committer.stop();
            let committer = scene.store.0.committer.lock().unwrap().take();
            committer.unwrap().join().unwrap();
        }
        scene.store.set_aside(old, new).unwrap();
        let new_path = path_of(new);
        let Scene { store, folder } = scene;
        drop(store);
        if is_committed {
            // The commit's last step has removed this name.
            fs::hard_link(&new_path, &old_path).unwrap();
        }
        let store = open(&folder.path().join("cache")).store;
        let scene = Scene { store, folder };
        let kept = if is_committed { new } else { old };
        scene.assert_serves(kept, 1).await;
        assert_eq!(scene.store.stats().used_bytes, SIXTEEN);
        assert_ne!(old_path.exists(), new_path.exists());
    }
}

#[tokio::test]
async fn a_full_disk_costs_no_held_file() {
    let scene = Scene::new();
    scene.share("a", 1, AllowedContentLocation::OwnCopy).await;
    fill(&scene.store, task(2), &meta(Some(SIXTEEN), "b"), 2).await;
    let cache = scene.path("cache");
    scene.store.close().await;
    assert!(remove_oldest_file(&cache, true) && !remove_oldest_file(&cache, true));
}

#[tokio::test]
async fn held_files_are_closed() {
    let scene = Scene::new();
    let task = scene.share("a", 1, AllowedContentLocation::OwnCopy).await;
    let own = scene.store.inner().entry(task).unwrap().path.clone();
    let links = fs::read_dir("/proc/self/fd").unwrap().flatten();
    let mut open = links.filter_map(|link| fs::read_link(link.path()).ok());
    assert!(!open.any(|path| path == own || path == scene.path("a")));
}
