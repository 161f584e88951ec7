//! Files that a caller has already, and outputs on other disks.

use super::*;
use crate::outside::{DigestedFile, Refusal};

impl Scene {
    /// Keeps the digests of `blocks`, as a restart does that cannot open the output.
    async fn remember(&self, blocks: std::ops::Range<u32>) {
        drop(self.reader(task(1)).await);
        let digests = blocks.clone().map(|it| BlockDigest::of(&self.block(it)));
        let signed = SignedBatch {
            digests: digests.collect(),
            ..batch(&self.meta, blocks.start)
        };
        self.store.put_batch(task(1), signed).unwrap();
    }

    async fn adopt(&self, path: &Path, is_draft: bool) -> Result<u32, Refusal> {
        let file = self
            .store
            .examine_output(descriptor(&File::open(path).unwrap()))?;
        let matched = self.store.compare((task(1), &self.meta), file, is_draft);
        Ok(self.store.adopt(task(1), matched.await?)?.have.len())
    }
}

#[tokio::test]
async fn only_a_strong_digest_admits_a_file() {
    let scene = Scene::new();
    let path = scene.folder.path().join("model");
    fs::write(&path, scene.whole()).unwrap();
    let verify = async |digest| {
        DigestedFile::verify(File::open(&path).unwrap(), &digest, scene.meta.layout).await
    };
    let md5 = Digest::Md5(<md5::Md5 as md5::Digest>::digest(scene.whole()).into());
    assert_eq!(verify(md5).await.err(), Some(Refusal::NoDigest));
    assert_eq!(
        verify(Digest::Blake3([0; 32])).await.err(),
        Some(Refusal::Differs)
    );
    let right = Digest::Blake3(blake3::hash(&scene.whole()).into());
    let (whole, signer) = (verify(right).await.unwrap(), PeerId::from_bytes([7; 32]));
    let version = ImportedTask {
        task: task(1),
        meta: scene.meta.clone(),
        about: About::default(),
    };
    let stored = scene.store.add_output(version, whole, signer, |_| [2; 64]);
    assert!(stored.unwrap().complete);
    assert_eq!(scene.store.stats().used_bytes, 0);
    let (scene, _) = scene.restart().await;
    assert_holds(&scene.store, task(1), &scene.meta, 1, &BlockSet::all(16)).await;
}

#[tokio::test]
async fn an_output_must_match_every_signed_block() {
    let scene = Scene::new();
    let (path, mut edited) = (scene.folder.path().join("out"), scene.whole());
    fs::write(&path, scene.whole()).unwrap();
    assert_eq!(scene.adopt(&path, false).await, Err(Refusal::NoDigest));
    scene.remember(0..15).await;
    assert_eq!(scene.adopt(&path, false).await, Err(Refusal::NoDigest));
    scene.remember(15..16).await;
    edited[300_000] ^= 1;
    for wrong in [edited, [scene.whole(), vec![0]].concat()] {
        fs::write(&path, wrong).unwrap();
        assert_eq!(scene.adopt(&path, false).await, Err(Refusal::Differs));
    }
    fs::write(&path, scene.whole()).unwrap();
    assert_eq!(scene.adopt(&path, false).await, Ok(16));
    assert!(scene.store.has_all(task(1)) && scene.own_bytes().is_empty());
}

#[tokio::test]
async fn a_draft_displaces_only_a_file_with_fewer_blocks() {
    let scene = Scene::new();
    let [path, draft] = ["out", "draft"].map(|name| scene.folder.path().join(name));
    fs::write(&path, scene.whole()).unwrap();
    fs::write(&draft, scene.block(0)).unwrap();
    scene.remember(0..16).await;
    assert_eq!(scene.adopt(&draft, true).await, Ok(1));
    assert_eq!(scene.adopt(&draft, true).await, Ok(1));
    assert_eq!(scene.adopt(&path, false).await, Ok(16));
    assert_eq!(scene.adopt(&draft, true).await, Err(Refusal::Cached));
    assert!(scene.store.has_all(task(1)));
}

#[tokio::test]
async fn only_an_untouched_draft_is_continued() {
    for is_touched in [false, true] {
        let scene = Scene::new();
        let (path, mut begun) = (scene.folder.path().join("draft"), scene.whole());
        begun.truncate(8 * 32_768);
        begun[0] ^= 1;
        fs::write(&path, &begun).unwrap();
        let draft = File::options().read(true).write(true).open(&path).unwrap();
        fallocate(&draft, FallocateFlags::KEEP_SIZE, 0, SIXTEEN).unwrap();
        scene.remember(0..10).await;
        assert_eq!(scene.adopt(&path, true).await, Ok(7));
        if is_touched {
            draft.set_len(0).unwrap();
            fallocate(&draft, FallocateFlags::KEEP_SIZE, 0, SIXTEEN).unwrap();
        }
        let offered = scene.offer(&scene.reader(task(1)).await, &draft);
        assert_eq!(offered.is_err(), is_touched);
        if let Ok(placement) = offered {
            scene.put(task(1), (8..16).chain([0])).await;
            assert_eq!(placement.placed().0, std::slice::from_ref(&ALL));
            assert!(bytes_of(&draft) == scene.whole() && scene.own_bytes().is_empty());
        }
    }
}

#[tokio::test]
async fn another_disk_is_open_only_for_reads() {
    let mut scene = Scene::new();
    let cache = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    scene.store = open(cache.path()).store;
    let path = scene.folder.path().join("out");
    fs::write(&path, scene.whole()).unwrap();
    scene.remember(0..16).await;
    assert_eq!(scene.adopt(&path, false).await, Ok(16));
    let entry = scene.store.inner().entry(task(1)).unwrap();
    scene.store.spare_other_disk(task(1));
    assert!(entry.is_parked());
    assert_holds(&scene.store, task(1), &scene.meta, 1, &BlockSet::all(16)).await;
    assert!(!entry.is_parked());
    scene.store.tend_outside_once().await;
    assert!(entry.is_parked());

    let away = scene.folder.path().join("away");
    fs::rename(&path, &away).unwrap();
    for _ in 0..5 {
        scene.store.tend_outside_once().await;
    }
    assert!(!scene.store.has_all(task(1)));
    assert_eq!(scene.adopt(&away, false).await, Ok(16));
}
