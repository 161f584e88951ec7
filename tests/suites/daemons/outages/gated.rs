//! What `pin`, `has` and `ls` show of a model that needs a token.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use dfnode_testkit::skip::skip_unless_ci;
use dfnode_tests::lab::Job;
use dfnode_tests::wait::wait_until;

use super::{commit, kept};
use crate::fixture::Cluster;

const NAME: &str = "team/model";
const MODEL: &str = "hf://team/model";

#[test]
fn a_gated_model_has_one_row() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    commit(&cluster, NAME, 1);
    node.ok(&["get", MODEL, "--include", "*.json"]);
    cluster.source.hub.make_private(NAME, "token");
    let mut get = node.command(&["get", MODEL]);
    get.env("HF_TOKEN", "token");
    Job::new(get).run().expect_success("get");
    wait_until("one row of both files", || {
        let rows = node.json(&["ls"])["content"].take();
        rows[0]["files"] == 2 && rows[1].is_null()
    });
}

#[test]
fn only_a_valid_token_shows_a_pinned_model() {
    shows_a_pin(false);
}

#[test]
fn only_a_kept_token_shows_a_pin_in_an_outage() {
    shows_a_pin(true);
}

fn shows_a_pin(has_outage: bool) {
    if !rustix::process::geteuid().is_root() {
        return skip_unless_ci("needs root, to ask as another user");
    }
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    // Its largest file is open to anybody.
    let (name, model) = (kept::NAME, kept::MODEL);
    let files: [(_, &[u8]); 2] = [("CITATION.cff", b"cite us"), ("config.json", b"{}")];
    cluster.source.hub.commit(name, &files);
    cluster.source.hub.make_private(name, "token");
    let mut pin = node.command(&["pin", model, "--hosts", "all", "--wait"]);
    pin.env("HF_TOKEN", "token");
    pin.args(has_outage.then_some("--keep-access=1h"));
    Job::new(pin).run().expect_success("pin");
    if has_outage {
        cluster.source.hub.switch_off();
    }
    let roots = node.command(&[]);
    let program = node.path("dfnode");
    fs::copy(roots.get_program(), &program).unwrap();
    let home = roots.get_current_dir().unwrap();
    for folder in [node.data(), home, home.parent().unwrap()] {
        fs::set_permissions(folder, Permissions::from_mode(0o755)).unwrap();
    }
    for (uid, args, word) in [(4001, &["has", model][..], "yes"), (4002, &["ls"], model)] {
        for token in ["", "wrong", "token"] {
            let mut command = Command::new(&program);
            command
                .args(args)
                .uid(uid)
                .gid(uid)
                .current_dir(home)
                .env_clear();
            command.envs(
                roots
                    .get_envs()
                    .filter_map(|(name, value)| Some((name, value?))),
            );
            command.env("HF_TOKEN", token);
            let done = Job::new(command).run();
            assert_eq!(done.stdout.contains(word), token == "token", "{done:#?}");
        }
    }
}

#[test]
fn a_public_pin_needs_no_particular_file() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    cluster.source.hub.commit(NAME, &[("README.md", b"text")]);
    let mut pin = node.command(&["pin", MODEL, "--hosts", "all", "--wait"]);
    pin.env("HF_TOKEN", "token");
    let done = Job::new(pin).run();
    let said = &done.expect_success("pin").stderr;
    assert!(!said.contains("is not known to be public"), "{said}");
}
