//! People's own tools, unchanged, through a node.

mod copies;
mod epochs;
mod folders;
mod hubs;
mod refusals;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use dfnode_tests::cluster::{Cluster, Options};
use dfnode_tests::files::sha256_of;
use dfnode_tests::lab::{Shape, Turn, share_turn};
use dfnode_tests::stores::has_tools;
use dfnode_tests::tools::Site;

/// The SHA-256 of files, by their paths.
type Digests = BTreeMap<String, String>;

/// A site of `hosts` hosts, unless the test lacks something.
fn site(hosts: usize, programs: &[&str]) -> Option<(Site, Turn)> {
    site_with(share_turn, hosts, Shape::Unshaped, programs)
}

fn site_with(
    wait_for_turn: fn(&[&str]) -> Option<Turn>,
    hosts: usize,
    shape: Shape,
    programs: &[&str],
) -> Option<(Site, Turn)> {
    let programs = [&["python3", "nginx", "curl"], programs].concat();
    let turn = wait_for_turn(&programs).filter(|_| has_tools())?;
    Some((Site::with_links(hosts, shape), turn))
}

/// The options of nodes that run with the words of `flags`, and with `more`.
fn options(flags: &str, more: Vec<String>) -> Options {
    let words = flags.split_whitespace().map(str::to_owned);
    Options {
        run: words.chain(more).collect(),
        ..Options::default()
    }
}

fn cluster<'lab>(site: &'lab Site, flags: &str, more: Vec<String>) -> Cluster<'lab> {
    Cluster::start_with(site.lab(), &options(flags, more))
}

/// Hashes the files below `top`. Hidden files are the tools' own notes, and are left out.
fn digests(top: &Path) -> Digests {
    let (mut found, mut folders) = (BTreeMap::new(), vec![top.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
            let path = entry.path();
            if entry.file_name().to_string_lossy().starts_with('.') {
                continue;
            }
            if path.is_dir() {
                folders.push(path);
            } else {
                let name = path.strip_prefix(top).unwrap().display().to_string();
                found.insert(name, sha256_of(&path).unwrap());
            }
        }
    }
    found
}
