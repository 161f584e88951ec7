//! A holder that answers every message, but whose blocks never arrive.

use std::time::Duration;

use super::cluster::{Cluster, task};
use super::coordinators::read_whole;
use crate::output::Output;
use crate::peers::outliers::EJECTION_TIME;
use crate::protocol::message::Message;

struct Scene {
    cluster: Cluster,
    broken: usize,
    sound: usize,
    taker: usize,
}

impl Scene {
    /// Both holders have the file, and the taker has met the fault in three downloads.
    fn new() -> Self {
        let mut cluster = Cluster::new(5);
        let ranks = cluster.by_rank();
        let (broken, sound, taker) = (ranks[2], ranks[3], ranks[4]);
        cluster.want(broken);
        read_whole(&mut cluster, broken);
        cluster.want(sound);
        while cluster.completions(sound) == 0 {
            cluster.pass(Duration::from_millis(5));
            cluster.carry_oldest(broken, sound);
        }
        let mut scene = Self {
            cluster,
            broken,
            sound,
            taker,
        };
        assert!(scene.requests_of_a_download() > 0);
        scene.requests_of_a_download();
        scene.requests_of_a_download();
        scene
    }

    /// Runs a new download for a second, which knows nothing of earlier sessions. Counts its requests to the broken holder.
    fn requests_of_a_download(&mut self) -> usize {
        let cluster = &mut self.cluster;
        cluster.nodes[self.taker].forget(cluster.now, &task());
        cluster.pass(Duration::from_millis(100));
        cluster.sent.clear();
        let is_send = |output: &Output| matches!(output, Output::SendBlock { .. });
        cluster.done.retain(|(.., output)| !is_send(output));
        cluster.want(self.taker);
        for _ in 0..20 {
            cluster.pass(Duration::from_millis(50));
            cluster.carry_oldest(self.sound, self.taker);
        }
        self.requests_so_far()
    }

    fn requests_so_far(&self) -> usize {
        let sent = self.cluster.sent.iter();
        sent.filter(|(_, _, to, message)| *to == self.broken && matches!(message, Message::Want(_)))
            .count()
    }
}

#[test]
fn later_downloads_avoid_it_for_a_time() {
    let mut scene = Scene::new();
    assert_eq!(scene.requests_of_a_download(), 0);
    assert!(scene.cluster.nodes[scene.taker].isolated().is_empty());
    scene.cluster.nodes[scene.taker].forget(scene.cluster.now, &task());
    scene.cluster.pass(EJECTION_TIME);
    assert!(scene.requests_of_a_download() > 0);
}

#[test]
fn the_only_holder_is_asked_all_the_same() {
    let mut scene = Scene::new();
    scene.cluster.dead.insert(scene.sound);
    scene.cluster.down(scene.sound);
    assert!(scene.requests_of_a_download() > 0);
}

#[test]
fn a_download_that_stands_still_asks_it_again() {
    let mut scene = Scene::new();
    assert_eq!(scene.requests_of_a_download(), 0);
    scene.cluster.pass(Duration::from_secs(3));
    assert!(scene.requests_so_far() > 0);
}
