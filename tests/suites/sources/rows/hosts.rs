//! Clients in unusual environments.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::sync::Arc;
use std::time::Duration;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::servers::scripted::{Source, ordinary};

use crate::client::run;
use crate::cluster::Cluster;
use crate::row::Row;
use crate::special::expect;
use crate::ways::content;

/// A uid without an account.
const NOBODY: u32 = 54_321;

/// The rows of this theme.
pub(super) const ROWS: &[Row] = &[Row::special(
    "no-home",
    "is asked from a container where `HOME` is missing or `/`",
    "the file",
    "dragonflyoss/dragonfly#1172",
    no_home,
)];

fn no_home(cluster: &Cluster) -> Result<String, String> {
    let file = content("no-home", 0, 3_000_000);
    let source = Source::start(ordinary, vec![Arc::new(file.clone())], None);
    // The cluster's folder is accessible only to its owner.
    let place = tempfile::tempdir().unwrap();
    fs::set_permissions(place.path(), Permissions::from_mode(0o777)).unwrap();
    let program = place.path().join("dfnode");
    fs::copy(dfnode_path(), &program).unwrap();
    for home in [None, Some("/")] {
        let output = place.path().join("output");
        let mut command = cluster.command(program.to_str().unwrap());
        command
            .env_remove("HOME")
            .env_remove("TMPDIR")
            .env("DFNODE_CONFIG", "/dev/null")
            .current_dir("/")
            .args(["get", "--quiet", &(source.http() + "/files/data.bin"), "-o"])
            .arg(&output);
        if let Some(home) = home {
            command.env("HOME", home);
        }
        if rustix::process::geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        let got = run(command, &output, Duration::from_mins(1));
        let what = home.map_or_else(|| "without HOME".to_owned(), |home| format!("HOME={home}"));
        expect(got.bytes.as_ref() == Some(&file), &what, &got)?;
    }
    Ok("the file".to_owned())
}
