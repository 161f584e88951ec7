//! Tasks whose content lies in containerd's files.

mod new_layers;

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::PathBuf;
use std::time::SystemTime;

use dfnode_base::limits::Limiter;
use dfnode_base::metrics::Metrics;
use dfnode_tracker::Digest;
use tempfile::TempDir;
use tokio::sync::watch;

use super::*;
use crate::containerd::{BLOBS_FOLDER, Layers, Scanner};
use crate::outside::reference::MAX_REFERENCES;
use crate::outside::{HashedFile, OfferError, ShareTaskIdentity};
use crate::whole_digest::{Algorithm, Hasher};

struct Scene {
    store: Store,
    folder: TempDir,
}

struct Layer {
    task: TaskId,
    digest: Digest,
    path: PathBuf,
    blocks: Vec<Bytes>,
}

fn add(store: &Store, file: HashedFile) -> Result<StoredTask, OfferError> {
    store.add_reference(file, PeerId::from_bytes([7; 32]), |_| [2; 64])
}

impl Scene {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join(BLOBS_FOLDER)).unwrap();
        let store = open(&folder.path().join("cache")).store;
        Self { store, folder }
    }

    /// Gives containerd an old layer of so many blocks.
    fn layer(&self, seed: u64, blocks: u32) -> Layer {
        let layout = Layout::of_length(SIXTEEN).unwrap();
        let blocks: Vec<_> = (0..blocks)
            .map(|block| content(seed, &layout, block))
            .collect();
        let mut hasher = Hasher::new(&[Algorithm::Sha256]);
        hasher.update(&blocks.concat());
        let digest: Digest = hasher.finish().remove(0);
        let name = digest.to_string().replace("sha256:", "");
        let path = self.folder.path().join(BLOBS_FOLDER).join(name);
        fs::write(&path, blocks.concat()).unwrap();
        backdate(&path);
        let task = TaskId::of_digest(&digest);
        Layer {
            task,
            digest,
            path,
            blocks,
        }
    }

    fn scanner(&self, root: Option<&Path>) -> (Scanner, watch::Receiver<Layers>) {
        let (found, layers) = watch::channel(Layers::default());
        let root = root.map(Path::to_owned);
        (
            Scanner::new(root, self.store.clone(), Metrics::new(), found),
            layers,
        )
    }

    /// Offers what a new scanner finds, and returns how many files that were.
    async fn offer(&self) -> usize {
        let (mut scanner, mut count) = (self.scanner(Some(self.folder.path())).0, 0);
        scanner.scan().await;
        while let Some(file) = scanner.next_of_scan().await {
            if let Some(file) = self.store.replace_copy(file) {
                add(&self.store, file).unwrap();
            }
            count += 1;
        }
        count
    }

    /// Stores a download of `layer` that has these blocks.
    async fn cache(&self, layer: &Layer, blocks: &[Bytes]) -> Meta {
        let meta = Meta {
            digest: Some(layer.digest.clone()),
            ..meta(Some(SIXTEEN), "one")
        };
        let reserved = self.store.reserve(layer.task, &meta, About::default());
        reserved.await.unwrap();
        for (block, bytes) in (0..).map(BlockIndex).zip(blocks) {
            self.store
                .put(layer.task, meta.version, block, bytes.clone())
                .unwrap();
        }
        let digests = blocks.iter().map(|bytes| BlockDigest::of(bytes)).collect();
        let batch = SignedBatch {
            digests,
            ..batch(&meta, 0)
        };
        self.store.put_batch(layer.task, batch).unwrap();
        self.store.flush().await;
        meta
    }

    async fn tend(&self) {
        for _ in 0..2 {
            self.store.tend_outside_once().await;
            self.store.flush().await;
        }
        self.store.inner().catalog().assert_totals();
    }

    async fn restart(self) -> Self {
        let Self { store, folder } = self;
        store.close().await;
        let store = open(&folder.path().join("cache")).store;
        Self { store, folder }
    }

    async fn assert_serves(&self, layer: &Layer) {
        let version = self.store.summary(layer.task).unwrap().meta.version;
        for (block, bytes) in (0..).map(BlockIndex).zip(&layer.blocks) {
            assert!(self.store.read(layer.task, version, block).await.unwrap() == bytes);
        }
    }

    /// The length of the task's own file, which must be all that the quota counts.
    fn own_bytes(&self, layer: &Layer) -> u64 {
        let length = self
            .store
            .open_file(layer.task)
            .unwrap()
            .metadata()
            .unwrap()
            .len();
        assert_eq!(self.store.stats().used_bytes, length);
        length
    }
}

fn backdate(path: &Path) {
    File::open(path)
        .unwrap()
        .set_modified(SystemTime::UNIX_EPOCH)
        .unwrap();
}

fn is_open(layer: &Layer) -> bool {
    let all = fs::read_dir("/proc/self/fd").unwrap();
    let mut paths = all.filter_map(|link| fs::read_link(link.ok()?.path()).ok());
    paths.any(|path| {
        path.to_string_lossy()
            .starts_with(&*layer.path.to_string_lossy())
    })
}

#[tokio::test]
async fn a_layer_is_hashed_once_and_never_copied() {
    let mut scene = Scene::new();
    let layer = scene.layer(1, 16);
    for hashed in [1, 0] {
        assert_eq!(scene.offer().await, hashed);
        // Eviction would free nothing.
        scene.store.inner().evict_unused_since(u64::MAX);
        scene.tend().await;
        scene.assert_serves(&layer).await;
        assert_eq!(scene.own_bytes(&layer), 0);
        let stored = scene.store.summary(layer.task).unwrap();
        assert!(stored.complete && stored.meta.has_no_source());
        assert!(!stored.meta.public && stored.about.credentialed);
        assert!(stored.about.authorities.is_empty());
        scene = scene.restart().await;
    }
}

#[tokio::test]
async fn a_restart_opens_no_file_of_another_user() {
    if !rustix::process::geteuid().is_root() {
        return dfnode_testkit::skip::skip_unless_ci("needs root");
    }
    // `root/f` has the same content as the user's `home/d/f`.
    let changes = [
        ("true", true),
        ("cp -a home backup; rm -r home; mv backup home", true),
        (
            "rm -r home/d; ln -s ../root home/d; chown -h 4321 home/d",
            false,
        ),
        ("ln -f root/f home/d/f", false),
        ("rm -r home/d; mv root home/d", false),
    ];
    for (has_identity, (change, is_opened)) in [true, false]
        .into_iter()
        .flat_map(|has| changes.map(|it| (has, it)))
    {
        let Scene { store, folder } = Scene::new();
        let run = |script: &str| {
            let mut shell = std::process::Command::new("sh");
            assert!(
                shell
                    .args(["-ec", script])
                    .current_dir(&folder)
                    .status()
                    .unwrap()
                    .success()
            );
        };
        run(
            "umask 77; mkdir -p home/d root; echo guess >root/f; cp -p root/f home/d; chown -R 4321 home",
        );
        let file = File::open(folder.path().join("home/d/f")).unwrap();
        add(
            &store,
            HashedFile::of(file, &Limiter::unlimited()).await.unwrap(),
        )
        .unwrap();
        store.close().await;
        if !has_identity {
            run("rm cache/*.identity.*");
        }
        run(change);
        let store = open(&folder.path().join("cache")).store;
        assert_eq!(
            store.references().len(),
            usize::from(is_opened),
            "{change}, {has_identity}"
        );
        run(&format!(
            "[ $(ls cache | grep -c identity) = {} ]",
            u8::from(is_opened)
        ));
    }
}

#[tokio::test]
async fn only_settled_layers_that_match_are_offered() {
    let scene = Scene::new();
    let [good, wrong, young, linked] = [1, 2, 3, 4].map(|seed| scene.layer(seed, 16));
    scene.layer(5, 8);
    fs::copy(&young.path, &wrong.path).unwrap();
    backdate(&wrong.path);
    fs::write(&young.path, young.blocks.concat()).unwrap();
    let target = scene.folder.path().join("elsewhere");
    fs::rename(&linked.path, &target).unwrap();
    symlink(target, &linked.path).unwrap();
    assert_eq!(scene.offer().await, 1);
    assert_eq!(scene.store.list()[0].task, good.task);
}

#[tokio::test]
async fn a_refused_layer_is_not_hashed_again_soon() {
    let scene = Scene::new();
    scene.layer(1, 16);
    let (mut scanner, _) = scene.scanner(Some(scene.folder.path()));
    for is_hashed in [true, false] {
        scanner.scan().await;
        assert_eq!(scanner.next_of_scan().await.is_some(), is_hashed);
    }
}

#[tokio::test]
async fn an_unused_layer_leaves_with_its_file() {
    let mut scene = Scene::new();
    let [now, later] = [1, 2].map(|seed| scene.layer(seed, 16));
    scene.offer().await;
    assert!(is_open(&now));
    fs::remove_file(&now.path).unwrap();
    scene.tend().await;
    assert!(!is_open(&now) && scene.store.summary(now.task).is_none());
    fs::remove_file(&later.path).unwrap();
    scene = scene.restart().await;
    assert!(scene.store.list().is_empty());
}

#[tokio::test]
async fn a_layer_in_use_outlives_its_file() {
    let scene = Scene::new();
    let layer = scene.layer(1, 16);
    scene.offer().await;
    let _upload = scene.store.hold(layer.task);
    fs::remove_file(&layer.path).unwrap();
    scene.assert_serves(&layer).await;
    scene.tend().await;
    assert!(!is_open(&layer));
    assert_eq!(scene.own_bytes(&layer), SIXTEEN);
    scene.assert_serves(&layer).await;
}

#[tokio::test]
async fn a_cached_copy_gives_way_and_comes_back() {
    let mut scene = Scene::new();
    let layer = scene.layer(1, 16);
    let meta = scene.cache(&layer, &layer.blocks).await;
    assert_eq!(scene.offer().await, 1);
    let (reader, given) = (
        scene.store.reader(layer.task),
        scene.store.open_file(layer.task),
    );
    scene.tend().await;
    assert_eq!(scene.own_bytes(&layer), SIXTEEN);
    drop(reader);
    scene.tend().await;
    assert_eq!(scene.own_bytes(&layer), 0);
    assert_eq!(given.unwrap().metadata().unwrap().len(), SIXTEEN);
    scene = scene.restart().await;
    assert_eq!(scene.store.summary(layer.task).unwrap().meta, meta);
    scene.assert_serves(&layer).await;
    fs::remove_file(&layer.path).unwrap();
    scene.tend().await;
    assert_eq!(scene.own_bytes(&layer), SIXTEEN);
    scene.restart().await.assert_serves(&layer).await;
}

#[tokio::test]
async fn a_layer_never_completes_an_authoritys_version() {
    for is_partial in [true, false] {
        let scene = Scene::new();
        let layer = scene.layer(1, 16);
        let mut blocks = layer.blocks.clone();
        blocks.pop();
        blocks.extend((!is_partial).then(|| layer.blocks[0].clone()));
        scene.cache(&layer, &blocks).await;
        let (file, limit) = (File::open(&layer.path).unwrap(), Limiter::unlimited());
        let file = HashedFile::of(file, &limit).await.unwrap();
        assert!(scene.store.replace_copy(file).is_some());
        assert!(!scene.store.has_outside(layer.task));
    }
}

#[tokio::test]
async fn a_damaged_layer_is_withdrawn() {
    let scene = Scene::new();
    let layer = scene.layer(1, 16);
    scene.offer().await;
    let file = File::options().write(true).open(&layer.path).unwrap();
    file.write_all_at(b"rot", 5).unwrap();
    let version = scene.store.summary(layer.task).unwrap().meta.version;
    assert!(
        scene
            .store
            .read(layer.task, version, BlockIndex(0))
            .await
            .is_err()
    );
    scene.tend().await;
    assert!(scene.store.list().is_empty());
}

#[tokio::test]
async fn another_root_or_none_ends_the_references() {
    for root in [None, Some(Path::new("/nonexistent"))] {
        let scene = Scene::new();
        let layer = scene.layer(1, 16);
        scene.offer().await;
        let (mut scanner, found) = scene.scanner(root);
        scanner.scan().await;
        scene.tend().await;
        assert_eq!(found.borrow().is_missing, root.is_some());
        assert!(scene.store.list().is_empty() && !is_open(&layer) && layer.path.exists());
    }
}

#[tokio::test]
async fn references_are_bounded() {
    let (scene, limit) = (Scene::new(), Limiter::unlimited());
    let mut outcomes = Vec::new();
    while outcomes.last().is_none_or(Result::is_ok) && outcomes.len() <= MAX_REFERENCES {
        let path = scene.folder.path().join(outcomes.len().to_string());
        fs::write(&path, path.as_os_str().as_encoded_bytes()).unwrap();
        let file = HashedFile::of(File::open(path).unwrap(), &limit).await;
        let added = add(&scene.store, file.unwrap());
        if outcomes.len() % 64 == 0 {
            // A commit closes the tasks' own files.
            scene.store.flush().await;
        }
        outcomes.push(added.map(drop));
    }
    assert!(matches!(outcomes.pop(), Some(Err(OfferError::TooMany))));
    scene.layer(1, 16);
    let (mut scanner, found) = scene.scanner(Some(scene.folder.path()));
    scanner.scan().await;
    assert_eq!(found.borrow().beyond_limit, 1);

    let file = File::open(scene.folder.path().join("0")).unwrap();
    let share = HashedFile::of(file, &limit)
        .await
        .unwrap()
        .shared_as(ShareTaskIdentity {
            task: task(1),
            version: dfnode_tracker::VersionId::from_bytes([1; 32]),
            url: String::new(),
            is_public: true,
        });
    let layers = scene.store.references();
    add(&scene.store, share).expect("layers leave room for a share");
    assert!(!scene.store.has_spare_references());
    let _pin = scene.store.pin(task(1));
    assert!(scene.store.copy_outside(task(1)).await);
    scene.store.tend_outside_once().await;
    assert_eq!(scene.store.references().len(), layers.len());
}
