//! What several users of one host see of a private folder in packs.

use dfnode_testkit::skip::skip_unless_ci;
use dfnode_tests::lab::Job;

use super::folder::{Folder, URL, url_of};
use crate::fixture::{Cluster, Node};

/// A user's id, and the id of its key.
type User = (u32, &'static str);

fn succeeds(node: &Node, (uid, key): User, args: &[&str]) -> bool {
    let mut command = node.command_as(uid, args);
    if args[0] == "get" {
        command.env("AWS_ACCESS_KEY_ID", key);
        command.env("AWS_SECRET_ACCESS_KEY", "dummy");
    }
    let done = Job::new(command).run();
    assert!(matches!(done.code, Some(0 | 4)), "{done:#?}");
    done.code == Some(0)
}

#[test]
fn an_unpacked_file_hides_no_folder_from_its_readers() {
    if !rustix::process::geteuid().is_root() {
        return skip_unless_ci("needs root, to ask as other users");
    }
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let _folder = Folder::new(&cluster, &["ann", "bob", "eve"]);
    let (ann, bob, eve) = ((4001, "ann"), (4002, "bob"), (4003, "eve"));
    let has = |name: &str| [ann, bob, eve].map(|user| succeeds(node, user, &["has", name]));
    assert!(succeeds(node, ann, &["get", URL, "-o", "anns"]));
    assert_eq!(has(URL), [true, false, false]);
    assert!(succeeds(node, bob, &["get", &url_of(5), "-o", "bobs"]));
    assert_eq!(has(URL), [true, false, false]);
    assert_eq!(has(&url_of(5)), [true, true, false]);
    assert!(succeeds(node, eve, &["get", URL, "-o", "eves"]));
    assert_eq!(has(URL), [true, false, true]);
    assert_eq!(has(&url_of(5)), [true; 3]);
}
