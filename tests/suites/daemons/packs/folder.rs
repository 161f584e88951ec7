//! A folder of small files in the cluster's store, and the downloads of it.

use std::collections::BTreeMap;
use std::fs;

use dfnode_tests::lab::{Finished, Job};
use serde_json::Value;

use crate::fixture::{Cluster, Node, StoreService};

pub(super) const URL: &str = "s3://data/set/";
/// Just enough files for packs. With these names and lengths, they form several.
pub(super) const FILES: usize = 210;
const BYTES: usize = 12_000;

pub(super) fn name(number: usize) -> String {
    format!("{}/{number:03}", number / 100)
}

pub(super) fn url_of(number: usize) -> String {
    format!("{URL}{}", name(number))
}

/// Runs `dfnode get` with the key of `user`, or without any.
pub(super) fn get_as(node: &Node, user: Option<&str>, args: &[&str]) -> Finished {
    run_as(node, user, &[&["get"], args].concat())
}

pub(super) fn run_as(node: &Node, user: Option<&str>, args: &[&str]) -> Finished {
    let mut command = node.command(args);
    if let Some(user) = user {
        command.env("AWS_ACCESS_KEY_ID", user);
        command.env("AWS_SECRET_ACCESS_KEY", "dummy");
    }
    Job::new(command).run()
}

pub(super) struct Folder<'a> {
    pub(super) store: &'a StoreService,
    /// By their paths.
    pub(super) files: BTreeMap<String, Vec<u8>>,
    writes: usize,
}

/// The lines of `get --json`.
pub(super) struct Reports(Vec<Value>);

impl Reports {
    pub(super) fn sum(&self, field: &str) -> u64 {
        self.0.iter().map(|it| it[field].as_u64().unwrap()).sum()
    }

    pub(super) fn written(&self) -> usize {
        self.0.iter().filter(|it| it["unchanged"] != true).count()
    }
}

impl<'a> Folder<'a> {
    /// Without `readers`, the files are public.
    pub(super) fn new(cluster: &'a Cluster, readers: &[&str]) -> Self {
        let mut folder = Self {
            store: &cluster.source.store,
            files: BTreeMap::new(),
            writes: 0,
        };
        for number in 0..FILES {
            folder.put(&name(number), readers);
        }
        folder
    }

    /// Gives a file a content that no file has had.
    pub(super) fn put(&mut self, path: &str, readers: &[&str]) {
        self.writes += 1;
        let mut content = format!("<write {}>", self.writes).into_bytes();
        content.resize(BYTES + self.writes % 7, b'.');
        let key = format!("data/set/{path}");
        self.store.put(&key, &content);
        self.store.set_readers(&key, readers);
        self.files.insert(path.to_owned(), content);
    }

    pub(super) fn content(&self, number: usize) -> &[u8] {
        &self.files[&name(number)]
    }

    pub(super) fn bytes(&self) -> u64 {
        self.files.values().map(|it| it.len() as u64).sum()
    }

    pub(super) fn bytes_of(&self, paths: &[&str]) -> u64 {
        paths.iter().map(|it| self.files[*it].len() as u64).sum()
    }

    /// A download that must bring every file.
    pub(super) fn get(&self, node: &Node, user: Option<&str>, output: &str) -> Reports {
        let done = get_as(node, user, &[URL, "-o", output, "--json"]);
        done.expect_success("get");
        assert_eq!(self.missing(node, output), [""; 0]);
        let lines = done.stdout.lines();
        Reports(lines.map(|it| serde_json::from_str(it).unwrap()).collect())
    }

    /// The files that `output` lacks. All others must be right.
    pub(super) fn missing(&self, node: &Node, output: &str) -> Vec<String> {
        let mut missing = Vec::new();
        for (path, content) in &self.files {
            match fs::read(node.path(&format!("{output}/{path}"))) {
                Ok(found) => assert!(found == *content, "{path} is wrong"),
                Err(_) => missing.push(path.clone()),
            }
        }
        missing
    }

    /// Whether any file of the host's cache has the beginning of this file.
    pub(super) fn is_on_disk(&self, node: &Node, number: usize) -> bool {
        let mark = String::from_utf8_lossy(&self.content(number)[..16]);
        let mut files = fs::read_dir(node.data().join("cache")).unwrap().flatten();
        files.any(|file| {
            let is_task = file.file_name().len() > 32;
            is_task
                && String::from_utf8_lossy(&fs::read(file.path()).unwrap_or_default())
                    .contains(&*mark)
        })
    }
}
