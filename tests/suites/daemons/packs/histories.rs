//! Plays seeded histories of changes, rights, bans, removals and restarts, and judges every download and every `has`.
//!
//! While the store answers, a download of the folder must bring exactly the present version of each file that its caller
//! may read and that is not blocked. `DFNODE_FULL=1` plays 100 histories, and `DFNODE_RANDOM_SEED` names the first.

use std::collections::{BTreeMap, BTreeSet};
use std::{env, fs};

use super::folder::{FILES, Folder, URL, get_as, name, url_of};
use crate::fixture::{Cluster, Node};

const STEPS: usize = 10;
const USERS: [Option<&str>; 3] = [None, Some("ann"), Some("bob")];
/// The readers that an object may have. It is public without any.
const READERS: [&[&str]; 3] = [&[], &["ann", "bob"], &["ann"]];

struct History<'a> {
    dice: blake3::OutputReader,
    folder: Folder<'a>,
    readers: BTreeMap<String, &'static [&'static str]>,
    /// The readers of most files.
    usual: &'static [&'static str],
    blocked: BTreeSet<String>,
    log: Vec<String>,
}

#[test]
fn no_history_gives_a_wrong_or_forbidden_file() {
    let first: u64 = env::var("DFNODE_RANDOM_SEED").map_or(1, |it| it.parse().unwrap());
    let count = if env::var_os("DFNODE_FULL").is_some() {
        100
    } else {
        1
    };
    for seed in first..first + count {
        let cluster = Cluster::start(&["", ""]);
        let usual = READERS[usize::from(seed % 2 == 1)];
        let mut history = History {
            dice: blake3::Hasher::new()
                .update(&seed.to_le_bytes())
                .finalize_xof(),
            folder: Folder::new(&cluster, usual),
            readers: BTreeMap::new(),
            usual,
            blocked: BTreeSet::new(),
            log: vec![format!("seed {seed}")],
        };
        history.get_folder(&cluster.nodes[0], USERS[usize::from(!usual.is_empty())]);
        for _ in 0..STEPS {
            history.step(&cluster);
        }
    }
}

impl History<'_> {
    fn roll(&mut self, sides: usize) -> usize {
        let mut bytes = [0; 2];
        self.dice.fill(&mut bytes);
        usize::from(u16::from_le_bytes(bytes)) % sides
    }

    fn may_have(&self, user: Option<&str>, path: &str) -> bool {
        let readers = self.readers.get(path).unwrap_or(&self.usual);
        !self.blocked.contains(path)
            && (readers.is_empty() || user.is_some_and(|user| readers.contains(&user)))
    }

    fn step(&mut self, cluster: &Cluster) {
        let (node, user) = (&cluster.nodes[self.roll(2)], USERS[self.roll(3)]);
        // Few files, so that the steps meet.
        let number = self.roll(4) * (FILES / 4);
        let (path, url, kind) = (name(number), url_of(number), self.roll(10));
        self.log.push(format!(
            "step {kind} on {} as {user:?} with {path}",
            node.name()
        ));
        match kind {
            0 | 1 => {
                let readers = READERS[self.roll(3)];
                self.folder.put(&path, readers);
                self.readers.insert(path, readers);
            }
            2 if self.blocked.insert(path.clone()) => {
                node.ok(&["block", &url]);
                assert!(!node.has(&url), "{:#?}", self.log);
            }
            3 => {
                node.run(&["rm", "--cluster", &url]);
                assert!(
                    cluster.nodes.iter().all(|it| !it.has(&url)),
                    "{:#?}",
                    self.log
                );
            }
            4 => {
                node.stop();
                node.start();
                cluster.nodes.iter().for_each(|it| it.wait_for_hosts(2));
            }
            5 | 6 => {
                let output = format!("file-{}", self.log.len());
                get_as(node, user, &[&url, "-o", &output, "--max-age", "0"]);
                let expected = self
                    .may_have(user, &path)
                    .then(|| self.folder.content(number));
                let got = fs::read(node.path(&output)).ok();
                assert!(got.as_deref() == expected, "{:#?}", self.log);
            }
            _ => self.get_folder(node, user),
        }
    }

    fn get_folder(&self, node: &Node, user: Option<&str>) {
        let output = format!("folder-{}", self.log.len());
        let done = get_as(node, user, &[URL, "-o", &output]);
        let mut forbidden: Vec<_> = self.folder.files.keys().cloned().collect();
        forbidden.retain(|path| !self.may_have(user, path));
        let story = format!("{:#?}\n{done:#?}", self.log);
        assert_eq!(self.folder.missing(node, &output), forbidden, "{story}");
        assert_eq!(done.code == Some(0), forbidden.is_empty(), "{story}");
        assert!(!forbidden.is_empty() || node.has(URL), "{story}");
    }
}
