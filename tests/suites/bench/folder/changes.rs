//! Counts what a folder costs its store when the cluster has most of it: in older packs, or from a preheat or a pin.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;

use dfnode_tests::cluster::Node;
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Lab, Shape};
use dfnode_tests::stores::{Kind, Store};

use super::{Plan, TIME_LIMIT, check_output, empty_caches, put_output_aside};
use crate::figures::{Report, float, length};

/// How many files change at once. As many are new.
const CHANGES: usize = 10;

struct Scene<'a> {
    plan: &'a Plan,
    store: Store<'a>,
    files: Vec<(String, Vec<u8>)>,
    report: Report,
}

pub(super) fn measure(plan: &Plan) -> Report {
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let title = format!(
        "{} files of {}, of which {CHANGES} change at a time while {CHANGES} are new",
        plan.files, plan.file
    );
    let columns = ["files sent", "other requests", "files written", "s"];
    let mut scene = Scene {
        plan,
        store: Store::start(&lab, Kind::StandIn("s3")),
        files: plan.contents(),
        report: Report::new(title, &columns),
    };
    scene.upload(&scene.files);
    let cluster = plan.start_cluster(&lab);
    let [old, other] = cluster.nodes() else {
        unreachable!("two hosts")
    };
    scene.get(old, "the first host");
    scene.change(1);
    scene.get(other, "a change: a host without the folder asks first");
    scene.get(old, "then the host with the old folder");
    scene.change(2);
    scene.get(old, "a change: a host with the old folder asks first");
    for job in ["preheat", "pin"] {
        empty_caches(&cluster);
        let words = format!("{job} --wait --hosts 1");
        scene.run(
            old,
            &words,
            &format!("a {job} on one host, with empty caches"),
        );
        for (node, label) in [(other, "then one host"), (old, "and the other")] {
            put_output_aside(node);
            scene.get(node, label);
        }
    }
    scene.report
}

impl Scene<'_> {
    fn upload(&self, files: &[(String, Vec<u8>)]) {
        let objects: Vec<_> = files.iter().map(|it| (&*it.0, &it.1[..])).collect();
        self.store.put(&objects);
    }

    /// Changes files at equal distances without changing their length, and adds one halfway between each two.
    fn change(&mut self, round: usize) {
        let (count, mut changed) = (usize::try_from(self.plan.files).unwrap(), Vec::new());
        for number in 0..CHANGES {
            let at = (number * count / CHANGES + round) % count;
            self.files[at].1.reverse();
            let neighbour = &self.files[(at + count / CHANGES / 2) % count].0;
            let content = noise(self.files.len() as u64, length(self.plan.file));
            let new = (format!("{neighbour}-{round}"), content);
            changed.extend([self.files[at].clone(), new.clone()]);
            self.files.push(new);
        }
        self.upload(&changed);
    }

    fn get(&mut self, node: &Node<'_>, label: &str) {
        self.run(node, "get -q -o out", label);
        check_output(node, &self.files);
    }

    /// Adds the row of a command. The figures come from the store's log and from the file system.
    fn run(&mut self, node: &Node<'_>, words: &str, label: &str) {
        let (logged, before) = (self.store.log().len(), outputs(node));
        let job = self.plan.for_bucket(&self.store, node, words);
        let took = job.within(TIME_LIMIT).run().expect_success(words).took();
        let log = self.store.log();
        let (sent, others): (Vec<_>, Vec<_>) = log[logged..].lines().partition(|it| is_file(it));
        let written = outputs(node).difference(&before).count();
        let counts = [sent.len(), others.len(), written].map(|it| Some(float(it as u64)));
        let row = [&counts[..], &[Some(took.as_secs_f64())]].concat();
        self.report.row(label, row);
    }
}

/// Whether a line of the store's log is a response with more of an object than the one byte of an authorization.
fn is_file(line: &str) -> bool {
    let words: Vec<_> = line.split(' ').collect();
    matches!(words[..], ["GET", target, "200" | "206", bytes] if !target.contains('?') && bytes != "1")
}

/// The inode of each output, and the time of its last change.
fn outputs(node: &Node<'_>) -> BTreeSet<(u64, i64, i64)> {
    let files = fs::read_dir(node.host().dir().join("out")).into_iter();
    let files = files.flatten().map(|it| it.unwrap().metadata().unwrap());
    files
        .map(|it| (it.ino(), it.ctime(), it.ctime_nsec()))
        .collect()
}
