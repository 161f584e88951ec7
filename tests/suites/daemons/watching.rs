//! `get` and `get --watch` of shares that are lost, change their owner, or arrive in a folder that is in use.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, run_all};
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node};

const NAME: &str = "dfnode://model";
/// Long enough for a part of its own.
const LARGE: usize = 9 << 20;
/// Long enough to be announced by gossip.
const ANNOUNCED: usize = 16 << 20;

fn wait_for_file(node: &Node, name: &str, text: &str) {
    wait_until(&format!("{text:?} in {name}"), || {
        fs::read_to_string(node.path(name)).is_ok_and(|it| it == text)
    });
}

#[test]
fn nobody_waits_for_an_overwritten_share() {
    let cluster = Cluster::start(&[""; 3]);
    let [sharer, watcher, _] = cluster.each();
    // The hosts take different roles for each file.
    let urls = [(1, "model"), (2, "b"), (3, "c")].map(|(seed, name)| {
        let mut bytes = noise(seed, ANNOUNCED);
        fs::write(sharer.path(name), &bytes).unwrap();
        sharer.ok(&["share", name, "--name", name]);
        bytes[ANNOUNCED / 2] ^= 1;
        fs::write(sharer.path(name), bytes).unwrap();
        watcher.wait_for_line(&["shares", "--json"], &[&format!("dfnode://{name}\"")]);
        format!("dfnode://{name}")
    });
    let watching = watcher.spawn(&["get", NAME, "-o", "out", "--watch"]);
    for done in run_all(
        urls.map(|url| Job::new(watcher.command(&["get", &url])))
            .into(),
    ) {
        assert!(
            done.code == Some(10) && done.stderr.contains("its file was changed"),
            "{done:#?}"
        );
    }
    wait_until("the warning", || watching.log().contains("still watching"));
    fs::write(sharer.path("model"), "next").unwrap();
    sharer.ok(&["share", "model", "--name", "model"]);
    wait_for_file(watcher, "out", "next");
}

#[test]
fn a_command_runs_only_for_the_first_owner() {
    let cluster = Cluster::start(&[""; 2]);
    let [first, second] = cluster.each();
    let watch = |output: &str, flags: &[&str]| {
        let script = format!("cat {output} >> {output}.seen");
        first.spawn(
            &[
                &["get", NAME, "-o", output, "--watch", "--exec", &script],
                flags,
            ]
            .concat(),
        )
    };
    let share = |node: &Node, text: &str| {
        fs::write(node.path(text), text).unwrap();
        node.ok(&["share", text, "--name", "model"]);
    };
    let hand_over = |from: &Node, to: &Node| {
        to.wait_for_line(&["shares"], &["model"]);
        from.ok(&["unshare", "model"]);
        wait_until("the end of the name", || {
            to.run(&["shares", "model"]).code == Some(4)
        });
    };
    share(first, "1");
    let [careful, _trusting] = [watch("careful", &[]), watch("trusting", &["--any-owner"])];
    wait_for_file(first, "careful.seen", "1");
    wait_for_file(first, "trusting.seen", "1");
    hand_over(first, second);
    share(second, "2");
    wait_for_file(first, "trusting.seen", "12");
    wait_until("the warning", || careful.log().contains("--any-owner"));
    assert!(careful.log().contains("must mount the parent folder"));
    drop(careful);
    let restarted = watch("careful", &[]);
    wait_until("the second warning", || {
        restarted.log().matches("--any-owner").count() == 2
    });
    assert_eq!(fs::read(first.path("careful")).unwrap(), b"1");
    hand_over(second, first);
    share(first, "3");
    wait_for_file(first, "careful.seen", "13");
}

#[test]
fn a_used_folder_takes_the_next_version() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let [shared, received] =
        ["in", "out"].map(|it| Path::new(&node.path(it)).join(OsStr::from_bytes(b"mod\xe8le")));
    fs::create_dir(node.path("in")).unwrap();
    for version in [1, 2] {
        let bytes = noise(version, LARGE);
        fs::write(node.path("next"), &bytes).unwrap();
        fs::rename(node.path("next"), &shared).unwrap();
        node.ok(&["share", "in", "--name", "model"]);
        node.stop();
        node.start();
        let done = node.run(&["get", NAME, "-o", "out"]);
        assert!(
            done.code == Some(0) && !done.stderr.contains("kept"),
            "{done:#?}"
        );
        assert!(fs::read(&received).unwrap() == bytes);
        let file = fs::File::open(&received).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        fs::write(node.path(&format!("out/log{version}")), "mine").unwrap();
    }
    assert_eq!(fs::read(node.path("out/log1")).unwrap(), b"mine");
}

#[test]
fn a_path_names_a_part_of_a_share() {
    let cluster = Cluster::start(&[""; 2]);
    let [sharer, other] = cluster.each();
    let files = [
        ("large", LARGE),
        ("first", 10),
        ("sub/a b", 70_000),
        ("sub/empty", 0),
    ];
    fs::create_dir_all(sharer.path("in/sub")).unwrap();
    for (path, length) in files {
        fs::write(sharer.path(&format!("in/{path}")), noise(1, length)).unwrap();
    }
    fs::write(sharer.path("in/step"), "1").unwrap();
    sharer.ok(&["share", "in", "--name", "model"]);
    for (path, length) in files {
        other.ok(&["get", &format!("{NAME}/{path}"), "-o", "one"]);
        assert!(
            fs::read(other.path("one")).unwrap() == noise(1, length),
            "{path}"
        );
    }
    other.ok(&["get", "dfnode://model/sub/"]);
    assert!(fs::read(other.path("sub/a b")).unwrap() == noise(1, 70_000));
    let secret = sharer.ok(&["share", "in", "--secret"]);
    fs::write(sharer.path("address"), &secret).unwrap();
    sharer.ok(&["get", "-i", "address", "-o", "whole"]);
    assert_eq!(fs::read(sharer.path("whole/step")).unwrap(), b"1");
    let [step, absent] = ["step?", "absent?"].map(|it| secret.trim().replace('?', it));
    assert_eq!(sharer.ok(&["get", &step, "-o", "-"]), "1");
    assert_eq!(sharer.run(&["get", &absent]).code, Some(4));

    let _watching = other.spawn(&["get", "dfnode://model/step", "--watch"]);
    wait_for_file(other, "step", "1");
    fs::write(other.path("own"), "own").unwrap();
    other.ok(&["share", "own", "--name", "model/step"]);
    let done = other.run(&["get", "dfnode://model/step", "-o", "-"]);
    assert!(
        done.code == Some(2) && done.stderr.contains("dfnode://model//step"),
        "{done:#?}"
    );
    other.ok(&["share", "own", "--name", "model/tuned"]);
    for (path, content) in [("/step", "1"), ("step//", "own"), ("tuned", "own")] {
        assert_eq!(
            other.ok(&["get", &format!("{NAME}/{path}"), "-o", "-"]),
            content
        );
    }
    fs::write(sharer.path("in/step"), "2").unwrap();
    sharer.ok(&["share", "in", "--name", "model"]);
    wait_for_file(other, "step", "2");
}
