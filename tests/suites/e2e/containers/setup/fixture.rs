//! Reads the host configurations in `tests/data/hosts`, whose README describes the format.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use dfnode_tests::registries::ALICE;

#[rustfmt::skip]
const KEYS: [&str; 13] = [
    "#", "setup", "program", "running", "link", "before", "after", "exit", "refused", "file", "absent", "shared", "direct",
];

/// One host and what is expected on it.
pub(super) struct Fixture {
    pub(super) name: String,
    pub(super) text: String,
}

impl Fixture {
    pub(super) fn all() -> Vec<Self> {
        let folder =
            fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/data/hosts")).unwrap();
        let mut paths: Vec<_> = folder.map(|file| file.unwrap().path()).collect();
        paths.retain(|path| path.extension().is_some_and(|end| end == "txt"));
        paths.sort();
        let read = |path: &PathBuf| Self {
            name: path.file_stem().unwrap().display().to_string(),
            text: fs::read_to_string(path).unwrap(),
        };
        paths.iter().map(read).collect()
    }

    pub(super) fn named(name: &str) -> Self {
        Self::all()
            .into_iter()
            .find(|fixture| fixture.name == name)
            .unwrap()
    }

    /// Returns the rest of each line that starts with `key`.
    pub(super) fn values(&self, key: &str) -> Vec<&str> {
        let head = self
            .text
            .lines()
            .take_while(|line| !line.starts_with("-- "));
        head.map(|line| line.split_once(' ').unwrap())
            .inspect(|(name, _)| assert!(KEYS.contains(name), "{}: {name}", self.name))
            .filter_map(|(name, value)| (name == key).then_some(value))
            .collect()
    }

    /// Like [`values`](Self::values), split after the first word.
    pub(super) fn pairs(&self, key: &str) -> impl Iterator<Item = (&str, &str)> {
        self.values(key)
            .into_iter()
            .map(|value| value.split_once(' ').unwrap())
    }

    /// Returns the engine, followed by the other arguments of `dfnode setup`.
    pub(super) fn args(&self) -> Vec<&str> {
        self.values("setup")[0].split(' ').collect()
    }

    /// Writes the host's files under `root`.
    pub(super) fn unpack(&self, root: &Path, authority: &str) {
        fs::create_dir_all(root.join("etc")).unwrap();
        for part in self.text.split("\n-- ").skip(1) {
            let (path, text) = part.split_once('\n').unwrap_or((part, ""));
            let filled = text
                .replace("$PASSWORD", ALICE.password)
                .replace("$AUTHORITY", authority);
            let path = write(root, path, &filled);
            if text.contains("$PASSWORD") {
                fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
            }
        }
        for (path, target) in self.pairs("link") {
            symlink(target, under(root, path)).unwrap();
        }
    }

    /// Adds stand-ins for the host's programs and processes.
    pub(super) fn simulate_programs(&self, root: &Path) {
        for (name, version) in self.pairs("program") {
            let script = write(
                root,
                "/script",
                &format!("#!/bin/sh\necho {name} version {version}\n"),
            );
            // A file that this process writes can stay busy while other tests fork, so a child makes the program.
            let status = Command::new("install")
                .arg("-D")
                .args([script, root.join("usr/bin").join(name)])
                .status();
            assert!(status.unwrap().success());
        }
        for (pid, command) in (1..).zip(self.values("running")) {
            write(
                root,
                &format!("/proc/{pid}/cmdline"),
                &command.replace(' ', "\0"),
            );
            write(root, &format!("/proc/{pid}/status"), "Uid:\t0\t0\t0\t0\n");
            write(
                root,
                &format!("/proc/{pid}/stat"),
                &format!("{pid} (daemon) S{}", " 0".repeat(19)),
            );
        }
    }

    /// Asserts that `text` has the words of each line with `key`.
    pub(super) fn expect(&self, key: &str, text: &str) {
        for words in self.values(key) {
            self.expect_words(words, text);
        }
    }

    pub(super) fn expect_words(&self, words: &str, text: &str) {
        let found = words
            .split(" … ")
            .try_fold(text, |rest, part| Some(rest.split_once(part)?.1));
        assert!(found.is_some(), "{}: no `{words}` in:\n{text}", self.name);
    }
}

/// Returns where a host's path is under `root`.
pub(super) fn under(root: &Path, path: &str) -> PathBuf {
    root.join(path.trim_start_matches('/'))
}

/// Writes a host's file, and returns where it is.
pub(super) fn write(root: &Path, path: &str, text: &str) -> PathBuf {
    let path = under(root, path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, text).unwrap();
    path
}
