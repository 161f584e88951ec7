//! Sets `DFNODE_VERSION` to the version and the commit, for `dfnode --version`, and `DFNODE_BUILT_COMMIT` for the metrics.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// The root of the source. A build script runs in its crate's folder.
const ROOT: &str = "..";

/// `git archive` writes the commit into this file; see `.gitattributes`.
const ARCHIVED: &str = "archived-commit.txt";

/// How many digits of the commit are shown.
const DIGITS: usize = 12;

fn main() {
    println!("cargo::rerun-if-env-changed=DFNODE_COMMIT");
    watch(Path::new(ARCHIVED));
    let commit = env::var("DFNODE_COMMIT")
        .ok()
        .filter(|named| !named.is_empty())
        .or_else(|| abbreviate(&fs::read_to_string(ARCHIVED).ok()?))
        .or_else(from_git)
        .or_else(from_cargo_checkout);
    // A label of a metric is printed as it is.
    let is_plain = |text: &&str| {
        text.chars()
            .all(|it| it.is_ascii_alphanumeric() || ".-_+".contains(it))
    };
    let label = commit.as_deref().filter(is_plain).unwrap_or("unknown");
    println!("cargo::rustc-env=DFNODE_BUILT_COMMIT={label}");
    let commit = commit.as_deref().unwrap_or("unknown commit");
    let version = env!("CARGO_PKG_VERSION");
    println!("cargo::rustc-env=DFNODE_VERSION={version} ({commit})");
}

/// Returns the commit that is checked out, and makes cargo run this script again when it changes.
fn from_git() -> Option<String> {
    let commit = abbreviate(&git(&["rev-parse", "HEAD"])?)?;
    let path_of = |name| Some(Path::new(ROOT).join(git(&["rev-parse", "--git-path", name])?));
    watch(&path_of("HEAD")?);
    watch(&path_of("reftable")?);
    let branch = git(&["rev-parse", "--symbolic-full-name", "HEAD"])?;
    // A packed branch has no file until its next commit, so its folder is watched instead.
    watch(path_of(&branch)?.ancestors().find(|path| path.exists())?);
    Some(commit)
}

/// `cargo install --git` works without the program git, and names its checkout after the commit.
fn from_cargo_checkout() -> Option<String> {
    let marker = Path::new(ROOT).join(".cargo-ok").canonicalize().ok()?;
    abbreviate(marker.parent()?.file_name()?.to_str()?)
}

fn git(args: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    // Without `--git-dir`, a copy of the source inside another repository would get that repository's commit.
    git.current_dir(ROOT).arg("--git-dir=.git").args(args);
    let output = git.output().ok().filter(|done| done.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

/// Shortens a commit id. Returns `None` for any other text.
fn abbreviate(text: &str) -> Option<String> {
    let id = text.trim();
    let is_id = !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id.then(|| id.chars().take(DIGITS).collect())
}

fn watch(path: &Path) {
    // Cargo rebuilds every time if a watched path is missing.
    if path.exists() {
        println!("cargo::rerun-if-changed={}", path.display());
    }
}
