//! The binary under test.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{env, fs};

static PATH: OnceLock<String> = OnceLock::new();

/// Puts `program` in the place of the `dfnode` that cargo built. Panics after the first use of [`dfnode_path`].
pub fn select_dfnode(program: &Path) {
    PATH.set(program.display().to_string()).unwrap();
}

/// Returns the path of the `dfnode` under test.
///
/// Cargo builds it before a test target of `dfnode-cli`, and names it in a variable. Other packages' targets get none
/// and fail here, so no test runs a stale binary. A test binary started by hand takes the one that was built with it.
pub fn dfnode_path() -> &'static str {
    PATH.get_or_init(|| {
        env::var("CARGO_BIN_EXE_dfnode").unwrap_or_else(|_| {
            assert!(
                env::var_os("CARGO_MANIFEST_DIR").is_none(),
                "a suite that runs dfnode must be declared in cli/Cargo.toml"
            );
            // Cargo puts a suite into `PROFILE/build/PACKAGE/HASH/out`.
            let path = env::current_exe()
                .unwrap()
                .with_file_name("../../../../dfnode");
            let path = path
                .canonicalize()
                .expect("set CARGO_BIN_EXE_dfnode=PROGRAM");
            path.display().to_string()
        })
    })
}

/// Returns the path of the debug build, also while the release build is under test.
pub fn debug_path() -> PathBuf {
    let path = tools_folder().with_file_name("debug/dfnode");
    assert!(
        path.exists(),
        "this test also needs a debug build: run `cargo build`"
    );
    path
}

/// Returns the folder into which the scripts in `.ci` install their tools.
pub fn tools_folder() -> PathBuf {
    let target = Path::new(dfnode_path()).ancestors().nth(2);
    target.unwrap().join("tools")
}

/// Writes a script in `folder` that runs `dfnode` with the shell prefix `words`.
pub fn dfnode_wrapper(words: &str, folder: &Path) -> PathBuf {
    let script = folder.join("dfnode-after");
    let text = format!("#!/bin/sh\n{words} {} \"$@\"\n", dfnode_path());
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    script
}
