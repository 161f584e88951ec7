//! A node in a user namespace, as in a rootless container, with callers whose uids are not mapped.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use dfnode_tests::binary::{dfnode_path, dfnode_wrapper};
use dfnode_tests::cluster::{Node, Options};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Finished, Job, Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;

/// Makes the download private to its caller.
const CREDENTIALS: &str = "Authorization: Basic dXNlcjpzZWNyZXQ=";

/// Runs `dfnode` as a user of the host.
fn run_as(user: &str, node: &Node<'_>, program: &Path, words: &[&str]) -> Finished {
    let mut command = node.host().command("setpriv");
    command.args(["--reuid", user, "--clear-groups", "--reset-env"]);
    command
        .arg(program)
        .args(words)
        .arg("--data")
        .arg(node.data());
    Job::new(command).run()
}

#[test]
fn unmapped_users_cannot_see_each_others_files() {
    let Some(_turn) = share_turn(&["nginx", "unshare", "setpriv"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    origin.publish("file", &noise(49, 100_000));
    let host = &lab.hosts()[0];
    let open = |folder: &Path| fs::set_permissions(folder, Permissions::from_mode(0o755)).unwrap();
    [lab.dir(), host.dir()].into_iter().for_each(open);
    let program = host.dir().join("dfnode");
    fs::copy(dfnode_path(), &program).unwrap();
    let mut node = Node::new(host, Options::default());
    let inside = "exec unshare --user --map-root-user --";
    node.set_program(&dfnode_wrapper(inside, host.dir()));
    node.start_and_wait();
    let url = origin.url("file");
    let get = ["get", &url, "--header", CREDENTIALS, "-o", "/dev/null"];
    run_as("4321", &node, &program, &get).expect_success("the first user's get");
    let seen = run_as("4322", &node, &program, &["tasks", "--json"]);
    seen.expect_success("the second user's look");
    assert!(!seen.stdout.contains(&url), "{seen:#?}");
    node.set_program(Path::new(dfnode_path()));
    let all = node.json("tasks").unwrap();
    assert!(all.to_string().contains(&url), "{all:#}");
}
