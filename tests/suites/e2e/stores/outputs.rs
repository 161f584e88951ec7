//! `get` beside the real `hf download` and rclone, in seeded situations.
//!
//! A situation chooses the file system's abilities, what is there before, one to eight writers, and kills. Whenever the
//! plain tool ends with the right tree, `get` must too, unless another user has planted files. It may take 1.1 times the
//! tool's bytes from the source, and its disk holds only 1.1 times the tool's peak. Exit code 0 must mean the right tree.
//! After a kill, and with a cache that is too small, only complete responses count. A kill may cost what came before it,
//! and such a cache one more response for each file.
//!
//! CI plays 20 seeded situations, and `DFNODE_FULL=1` plays 100. `DFNODE_RANDOM_SEED` sets the first.

use std::time::Duration;

use dfnode_testkit::sizes::rounds;
use dfnode_tests::binary::dfnode_path;
use dfnode_tests::lab::Job;
use dfnode_tests::stores::tool;

const SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../tests/suites/e2e/stores/outputs/compare_outputs.py"
);

#[test]
fn get_does_as_well_as_plain_tools() {
    let Some((lab, _turn)) = super::lab(1) else {
        return;
    };
    let first = std::env::var("DFNODE_RANDOM_SEED").unwrap_or_else(|_| "0".to_owned());
    let mut python = lab.hosts()[0].command(tool("hub/bin/python"));
    python.args(["-B", SCRIPT, dfnode_path()]).arg(tool(""));
    python.args([first, rounds(20, 100).to_string()]);
    let limit = Duration::from_mins(rounds(10, 20));
    let done = Job::new(python).within(limit).run();
    eprint!("{}", done.stdout);
    done.expect_success("the comparison");
}
