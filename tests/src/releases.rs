//! The released builds of dfnode, where this machine has them. tests/README.md says where they are looked for.

use std::env;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use dfnode_testkit::skip::skip;

use crate::binary::dfnode_path;
use crate::lab::has_programs;

/// The commit of the first release.
pub const FIRST: &str = "1520573";
/// The commit of the second release.
pub const SECOND: &str = "ef1c14e";
/// The commit of the third release.
pub const THIRD: &str = "2059bc71";
/// The commit of the fourth release.
pub const FOURTH: &str = "b56eb0df";
/// The commit of the fifth release.
pub const FIFTH: &str = "31c72291";
/// The commit of the sixth release.
pub const SIXTH: &str = "7c31f878";

/// The environment variable with the folder of `COMMIT/dfnode` or `COMMIT/dfnode.xz`.
const FOLDER: &str = "DFNODE_RELEASES";
/// Its default. It is relative to the repository, like the variable.
const USUAL_FOLDER: &str = "../shared/released";
/// The environment variable with the program of the first release. It takes precedence.
const FIRST_PROGRAM: &str = "DFNODE_RELEASED";

/// A released program, copied for one test.
pub struct Released {
    program: PathBuf,
    _dir: tempfile::TempDir,
}

impl Released {
    /// Finds the program of each release in turn, and reports the missing ones as skipped.
    pub fn each() -> impl Iterator<Item = Self> {
        [FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH]
            .into_iter()
            .filter_map(Self::find)
    }

    /// Like [`Self::each`], for the releases that have no record and take no requests from members.
    pub fn each_before_steering() -> impl Iterator<Item = Self> {
        [FIRST, SECOND].into_iter().filter_map(Self::find)
    }

    /// Finds the program of `commit`, or reports the test as skipped. A clean clone has none, so CI allows that.
    pub fn find(commit: &str) -> Option<Self> {
        let Some(mut found) = locate(commit) else {
            skip(&format!("needs release {commit} in {FOLDER}"));
            return None;
        };
        // A failed test shows this line.
        eprintln!("with dfnode {commit}, from {}", found.display());
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join(format!("dfnode-{commit}"));
        if found.extension().is_some_and(|extension| extension == "xz") {
            if !has_programs(&["xz"]) {
                return None;
            }
            found = unpack_once(commit, &found);
        }
        // The lab's users may be unable to reach the original.
        fs::copy(&found, &program).expect("it is readable");
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        Some(Self { program, _dir: dir })
    }

    /// The program's path.
    pub fn program(&self) -> &Path {
        &self.program
    }
}

/// Unpacking takes seconds, so a user's tests share the result, which lies beside the program under test.
fn unpack_once(commit: &str, packed: &Path) -> PathBuf {
    let user = rustix::process::getuid().as_raw();
    let length = packed.metadata().unwrap().len();
    let name = format!("released-{commit}-{length}-{user}");
    let program = Path::new(dfnode_path()).with_file_name(name);
    let turn = File::create(program.with_extension("lock")).unwrap();
    turn.lock().unwrap();
    if !program.exists() {
        let draft = program.with_extension("part");
        let mut unpack = Command::new("xz");
        unpack.arg("-dc").arg(packed);
        let unpacked = unpack.stdout(File::create(&draft).unwrap()).status();
        assert!(unpacked.unwrap().success(), "cannot unpack it");
        fs::rename(draft, &program).unwrap();
    }
    program
}

fn locate(commit: &str) -> Option<PathBuf> {
    if let (FIRST, Some(program)) = (commit, env::var_os(FIRST_PROGRAM)) {
        return Some(program.into());
    }
    let folder = env::var_os(FOLDER).unwrap_or_else(|| USUAL_FOLDER.into());
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let folder = repository.join(folder).join(commit);
    let files = ["dfnode", "dfnode.xz"].map(|name| folder.join(name));
    files.into_iter().find(|file| file.is_file())
}
