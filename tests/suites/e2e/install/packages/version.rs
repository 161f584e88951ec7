//! The build script finds the commit, however the source arrived.

use std::fs;
use std::path::Path;
use std::process::Command;

use dfnode_tests::lab::{Job, has_programs};

use super::{REPOSITORY, run_script};

const COMMIT: &str = "git -c user.name=t -c user.email=t@example.org commit -q --allow-empty -m t
                      git rev-parse --short=12 HEAD";

/// Runs the compiled build script for the source in `folder`. Returns the commit and the watched paths.
fn stamp(scratch: &Path, folder: &str) -> (String, Vec<String>) {
    let cli = scratch.join(folder).join("cli");
    let script = format!("cd '{}'; '{}/build'", cli.display(), scratch.display());
    let output = run_script(Command::new("env"), &script);
    let lines = output.lines();
    let watched = lines.filter_map(|line| line.strip_prefix("cargo::rerun-if-changed="));
    let watched: Vec<_> = watched.map(str::to_owned).collect();
    let all_exist = watched.iter().all(|path| cli.join(path).exists());
    assert!(all_exist, "cargo would always rebuild: {output}");
    let commit = output.rsplit('(').next().unwrap().trim_end_matches(')');
    (commit.to_owned(), watched)
}

#[test]
fn the_version_names_the_commit() {
    if !has_programs(&["git", "rustc"]) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let scratch = folder.path();
    let mut rustc = Command::new("rustc");
    rustc.env("CARGO_PKG_VERSION", "1.2.3");
    rustc
        .args(["--edition=2024", "build.rs", "--out-dir"])
        .arg(scratch);
    Job::new(rustc).run().expect_success("rustc");
    let clone = scratch.join("clone");
    fs::create_dir_all(clone.join("cli")).unwrap();
    let sh = |script: &str| {
        run_script(
            Command::new("env"),
            &format!("cd '{}'; {script}", clone.display()),
        )
    };
    let commit = sh(&format!(
        "cp '{REPOSITORY}/.gitattributes' .; echo '$Format:%H$' >cli/archived-commit.txt
         git init -qb main; git add .; {COMMIT}
         git worktree add -q --detach ../worktree
         git archive --prefix archive/ HEAD | tar -xC ..
         mkdir copy; cp -r cli copy; cp -r copy ../abc1234; touch ../abc1234/.cargo-ok
         git pack-refs --all"
    ));
    for source in ["clone", "worktree", "archive"] {
        assert_eq!(stamp(scratch, source).0, commit, "{source}");
    }
    assert_eq!(stamp(scratch, "clone/copy").0, "unknown commit");
    assert_eq!(stamp(scratch, "abc1234").0, "abc1234");

    let watched = || stamp(scratch, "clone").1.pop().unwrap();
    assert_eq!(watched(), "../.git/refs/heads");
    let next = sh(COMMIT);
    assert_eq!(stamp(scratch, "clone").0, next);
    assert_eq!(watched(), "../.git/refs/heads/main");
}
