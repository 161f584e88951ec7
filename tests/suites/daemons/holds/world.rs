//! The cluster of one history, with its content and a transcript of all that happens to it.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use dfnode_base::ambient::unix_millis;
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Finished, Job};
use dfnode_tests::servers::counting::Resource;

use super::story::Share;
use crate::fixture::{Cluster, url};

/// A command that takes longer hangs. One that waits for a dead host to be replaced takes half of it.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(100);
const FILE_BYTES: usize = 70_000;
/// The files of every folder.
pub(super) const FILES: [&str; 2] = ["a", "b"];

/// The error describes a violation.
pub(super) type Verdict<T = ()> = Result<T, String>;

pub(super) struct World {
    pub(super) cluster: Cluster,
    transcript: RefCell<Vec<String>>,
}

impl World {
    pub(super) fn new(hosts: usize) -> Self {
        Self {
            cluster: Cluster::prepare(&vec![""; hosts]),
            transcript: RefCell::default(),
        }
    }

    pub(super) const fn hosts(&self) -> std::ops::Range<usize> {
        0..self.cluster.nodes.len()
    }

    pub(super) fn note(&self, text: &str) {
        let now = UNIX_EPOCH + Duration::from_millis(unix_millis());
        let line = format!("{} {text}", humantime::format_rfc3339_millis(now));
        self.transcript.borrow_mut().push(line);
    }

    /// Runs a command, which may fail but must end. Spaces separate its arguments.
    pub(super) fn run(&self, host: usize, line: &str) -> Verdict<Finished> {
        let args: Vec<_> = line.split_whitespace().collect();
        let job = Job::new(self.cluster.nodes[host].command(&args));
        let done = job.within(COMMAND_TIMEOUT).run();
        let said = done.stderr.lines().rev().take(2).collect::<Vec<_>>();
        let (code, took) = (done.code, done.took());
        self.note(&format!(
            "  host-{host}: {line}: {code:?} after {took:.1?} {said:?}"
        ));
        if code.is_none() {
            return Err(format!("hang: `{line}` on host-{host} said {said:?}"));
        }
        Ok(done)
    }

    /// Downloads a share, which may fail but must not give other bytes.
    pub(super) fn get(&self, host: usize, url: &str, share: &Share) -> Verdict<Finished> {
        let output = format!("out-{}", self.transcript.borrow().len());
        let done = self.run(host, &format!("get {url} -o {output}"))?;
        let files = files_of(share, self.cluster.nodes[host].path(&output).as_ref());
        let is_right =
            |(path, bytes): &(PathBuf, Vec<u8>)| fs::read(path).is_ok_and(|it| it == *bytes);
        if done.code == Some(0) && !files.iter().all(is_right) {
            return Err(format!(
                "other bytes: {url} on host-{host} is not {share:?}"
            ));
        }
        Ok(done)
    }

    /// Puts a folder on the source, whose page links to `listed`.
    pub(super) fn publish(&self, folder: u64, listed: &[&str]) {
        let source = &self.cluster.source;
        for name in FILES {
            source.publish(&format!("d{folder}/{name}"), &pinned_bytes(folder, name));
        }
        let links = listed.iter().map(|it| format!("<a href=\"{it}\">{it}</a>"));
        let mut page = Resource::file(links.collect::<Vec<_>>().join("\n").as_bytes());
        page.headers.push(("content-type", "text/html".to_owned()));
        source.put(&format!("d{folder}/"), &page);
    }

    /// Writes the transcript and the logs to a folder that stays.
    pub(super) fn keep_evidence(&self, seed: u64) -> PathBuf {
        let folder = tempfile::TempDir::with_prefix(format!("holds-{seed}-"));
        let folder = folder.unwrap().keep();
        fs::write(folder.join("history"), self.transcript.borrow().join("\n")).unwrap();
        for node in &self.cluster.nodes {
            fs::write(folder.join(node.name()), node.log()).unwrap();
        }
        folder
    }
}

pub(super) fn folder_url(folder: u64) -> String {
    url(&format!("d{folder}/"))
}

pub(super) fn pinned_bytes(folder: u64, name: &str) -> Vec<u8> {
    [name.as_bytes(), &noise(u64::MAX - folder, FILE_BYTES / 2)].concat()
}

/// The files of a share that is at `root`.
pub(super) fn files_of(share: &Share, root: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let bytes = noise(share.content, FILE_BYTES);
    if !share.is_folder() {
        return vec![(root.to_owned(), bytes)];
    }
    let halves = bytes.chunks(FILE_BYTES / 2).map(<[u8]>::to_vec);
    FILES.iter().map(|it| root.join(it)).zip(halves).collect()
}
