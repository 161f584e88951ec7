//! The released build of dfnode, where this machine has it.

use std::env;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use dfnode_testkit::skip::skip;

/// The environment variable with the path of the program built from commit 1520573.
const RELEASED: &str = "DFNODE_RELEASED";
/// The fallback: a compressed copy, relative to the repository.
const PACKED: &str = "../shared/released/1520573/dfnode.xz";

/// A released program, unpacked for one test.
pub struct Released {
    program: PathBuf,
    _dir: tempfile::TempDir,
}

impl Released {
    /// Finds the program, or reports the test as skipped. A clean clone has none, so this does not fail in CI.
    pub fn find() -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("dfnode-1520573");
        let packed = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("..")
            .join(PACKED);
        if let Some(named) = env::var_os(RELEASED) {
            fs::copy(&named, &program).unwrap_or_else(|error| panic!("{RELEASED}: {error}"));
        } else if packed.exists() {
            let mut unpack = Command::new("xz");
            unpack.arg("-dkc").arg(&packed);
            let unpacked = unpack.stdout(File::create(&program).unwrap()).status();
            assert!(
                unpacked.unwrap().success(),
                "cannot unpack {}",
                packed.display()
            );
        } else {
            skip(&format!(
                "needs the released dfnode: set {RELEASED}=PROGRAM"
            ));
            return None;
        }
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        Some(Self { program, _dir: dir })
    }

    /// The program's path.
    pub fn program(&self) -> &Path {
        &self.program
    }
}
