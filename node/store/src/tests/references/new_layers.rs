//! Layers that containerd has just got from this node.

use std::collections::BTreeSet;

use super::*;
use crate::containerd::deduplicate_layers::replace_once;
use crate::containerd::layout::INGEST_FOLDER;

impl Scene {
    /// Downloads a layer, of which containerd has written `blocks` into an unfinished file. Returns that file too.
    async fn pull(&self, blocks: usize) -> (Layer, PathBuf) {
        let layer = self.layer(1, 16);
        self.cache(&layer, &layer.blocks).await;
        self.store.complete(layer.task);
        fs::remove_file(&layer.path).unwrap();
        let folder = self.folder.path().join(INGEST_FOLDER).join("any");
        fs::create_dir_all(&folder).unwrap();
        let reference = format!("default/3/layer-{}", layer.digest);
        fs::write(folder.join("ref"), reference).unwrap();
        fs::write(folder.join("data"), layer.blocks[..blocks].concat()).unwrap();
        (layer, folder.join("data"))
    }

    async fn look(&self) {
        assert!(replace_once(&self.store, self.folder.path(), &mut BTreeSet::new()).await);
    }

    fn is_unsynced(&self, layer: &Layer) -> bool {
        self.store.inner().entry(layer.task).unwrap().is_unsynced()
    }
}

#[tokio::test]
async fn a_copy_gives_way_before_it_is_synced() {
    let scene = Scene::new();
    let (layer, unfinished) = scene.pull(15).await;
    scene.look().await;
    assert_eq!(scene.own_bytes(&layer), SIXTEEN);
    fs::write(&unfinished, layer.blocks.concat()).unwrap();
    let upload = scene.store.hold(layer.task);
    scene.look().await;
    scene.store.flush().await;
    assert!(scene.own_bytes(&layer) == SIXTEEN && scene.is_unsynced(&layer));
    drop(upload);
    scene.look().await;
    assert_eq!(scene.own_bytes(&layer), 0);
    scene.assert_serves(&layer).await;
}

#[tokio::test]
async fn a_killed_node_finds_the_finished_file() {
    let scene = Scene::new();
    let (layer, unfinished) = scene.pull(16).await;
    let index = scene.folder.path().join("cache/index.redb");
    let listing_the_copy = fs::read(&index).unwrap();
    scene.look().await;
    assert_eq!(scene.own_bytes(&layer), 0);
    let Scene { store, folder } = scene;
    store.close().await;
    fs::write(index, listing_the_copy).unwrap();
    fs::rename(unfinished, &layer.path).unwrap();
    let store = open(&folder.path().join("cache")).store;
    Scene { store, folder }.assert_serves(&layer).await;
}

#[tokio::test]
async fn a_layer_may_be_discarded_while_the_node_is_stopped() {
    let scene = Scene::new();
    let (layer, unfinished) = scene.pull(16).await;
    scene.look().await;
    scene.store.recall_drafts().await;
    fs::remove_file(unfinished).unwrap();
    scene.restart().await.assert_serves(&layer).await;
}

#[tokio::test]
async fn a_discarded_layer_comes_back() {
    let scene = Scene::new();
    let (layer, unfinished) = scene.pull(16).await;
    scene.look().await;
    assert_eq!(scene.own_bytes(&layer), 0);
    fs::remove_file(unfinished).unwrap();
    scene.tend().await;
    assert!(scene.own_bytes(&layer) == SIXTEEN && scene.is_unsynced(&layer));
    scene.restart().await.assert_serves(&layer).await;
}

#[tokio::test]
async fn a_copy_stays_if_the_file_differs() {
    let scene = Scene::new();
    let (layer, unfinished) = scene.pull(16).await;
    let file = File::options().write(true).open(unfinished).unwrap();
    file.write_all_at(b"rot", SIXTEEN - 3).unwrap();
    let mut differing = BTreeSet::new();
    for _ in 0..2 {
        replace_once(&scene.store, scene.folder.path(), &mut differing).await;
        assert_eq!((differing.len(), scene.own_bytes(&layer)), (1, SIXTEEN));
    }
}

#[tokio::test]
async fn a_held_layer_keeps_its_copy() {
    let scene = Scene::new();
    let (layer, _) = scene.pull(16).await;
    let _hold = UnsavedHold::of(&scene.store, layer.task, ProtectedFrom::Eviction);
    scene.look().await;
    assert!(!scene.store.has_outside(layer.task));
}
