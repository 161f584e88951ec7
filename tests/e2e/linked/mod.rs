//! Outputs that are hard links to cache files: whatever their owners do to them, everybody else gets the right bytes.

pub(crate) mod lender;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use self::lender::{LENGTH, Lender, PROGRAMS, ROOT, USER, links};
use crate::cluster::DFNODE;
use crate::crowd::output;
use crate::files::sha256;
use crate::lab::{Job, Lab, Shape, run_all, share_turn};
use crate::proxy_curl::curl;
use crate::released_program::Released;

/// Edits `out` and restores its modification time.
const EDIT: &str =
    "touch -r out time; echo edited | dd of=out bs=1M seek=40 conv=notrunc; touch -r time out";
/// Keeps flipping bytes of `out` through a mapping until `stop` exists. Only the first pass changes the file's times.
const FLIP: &str = "python3 -c \"
import mmap, os, time
bytes = mmap.mmap(os.open('out', os.O_RDWR), 0)
while not os.path.exists('stop'):
    for at in range(0, len(bytes), 5000000): bytes[at] ^= 1
    time.sleep(0.003)\"";

pub(crate) fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let give_up = Instant::now() + Duration::from_mins(1);
    while !holds() {
        assert!(Instant::now() < give_up, "timed out before {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

fn with_lender(hosts: usize, test: impl FnOnce(&mut Lender<'_>)) {
    if let Some(_turn) = share_turn(PROGRAMS) {
        let lab = Lab::new(hosts, Shape::Unshaped, Shape::Unshaped);
        test(&mut Lender::start(&lab));
    }
}

/// The second host downloads the file and, if `also_local`, so do a second caller and a client of the proxy.
fn others_download(lender: &Lender<'_>, also_local: bool) {
    let (node, peer) = (lender.node(), &lender.cluster.nodes()[1]);
    let mut jobs = vec![peer.get(&lender.url, &output(peer))];
    if also_local {
        jobs.push(node.get(&lender.url, &lender.path("second")));
        jobs.push(Job::new(curl(node, &lender.url, &[])));
    }
    let outputs = [output(peer), lender.path("second"), output(node)];
    for (done, output) in run_all(jobs).iter().zip(outputs) {
        done.expect_success(&node.log());
        lender.expect_right(&output);
        fs::remove_file(output).unwrap();
    }
    for node in [node, peer] {
        let peers = node.json("peers").unwrap();
        assert_eq!(peers[0]["isolated"], false, "{}", node.log());
    }
}

/// The owner, group, mode and content of a file.
fn state(path: &Path) -> Option<(u32, u32, u32, Vec<u8>)> {
    let found = fs::metadata(path).ok()?;
    Some((found.uid(), found.gid(), found.mode(), fs::read(path).ok()?))
}

#[test]
fn a_changed_output_loses_only_changed_blocks() {
    with_lender(2, |lender| {
        for (user, change, lost) in [
            (ROOT, EDIT, 1..LENGTH / 4),
            (ROOT, "chmod 0 out; rm out", 0..100),
            (USER, "truncate -s 60000000 out; chmod 0 out", 1..LENGTH / 4),
        ] {
            let out = lender.lend(user);
            lender.run(user, change);
            let before = state(&out);
            others_download(lender, false);
            others_download(lender, true);
            let read = lender.read_again();
            assert!(lost.contains(&read), "{change}: {read} bytes");
            assert!(state(&out) == before, "{change}: the node touched it");
        }
    });
}

#[test]
fn changes_during_downloads_reach_nobody_else() {
    let shrink =
        "for size in 60M 40M 20M 0; do sleep 0.1; truncate -s $size out; done; chmod 0 out; rm out";
    with_lender(2, |lender| {
        for (user, change) in [(ROOT, FLIP), (USER, FLIP), (ROOT, shrink)] {
            let out = lender.lend(user);
            let modified = || fs::metadata(&out).and_then(|file| file.modified()).ok();
            let (before, owner) = (modified(), lender.shell(user, change));
            thread::scope(|scope| {
                let owner = scope.spawn(|| owner.run());
                wait_until("the first change", || modified() != before);
                others_download(lender, true);
                fs::write(lender.path("stop"), "").unwrap();
                owner.join().unwrap().expect_success(change);
            });
        }
    });
}

#[test]
fn a_linked_output_looks_like_a_copy() {
    with_lender(1, |lender| {
        let program = fs::read("/bin/sh").unwrap();
        lender.content[..program.len()].copy_from_slice(&program);
        lender.origin.publish("file.iso", &lender.content);
        let out = lender.lend(USER);
        lender.run(USER, "chmod u+x out; ./out -c :; chmod u-x out; get second");
        assert!(state(&out) == state(&lender.path("second")));
        assert_eq!(links(&lender.path("second")), 1);
        wait_until("the node unlinks the output", || links(&out) == 1);
    });
}

#[test]
fn outputs_are_copied_where_links_would_show() {
    with_lender(1, |lender| {
        let expect_copy = |lender: &Lender<'_>, before: &str, name: &str| {
            lender.reset();
            lender.run(ROOT, before);
            lender.run(USER, &format!("get {name}"));
            lender.expect_right(&lender.path(name));
            assert_eq!(links(&lender.path(name)), 1, "{before}; get {name}");
        };
        expect_copy(lender, "", "out.gz");
        expect_copy(lender, "mkdir -m 777 a; setfacl -dm u:7:r a", "a/out");
        expect_copy(lender, "mkdir -m 2777 b; chgrp 7 b", "b/out");
        // This caller may still have the cache file open.
        expect_copy(lender, "get /dev/null", "out");
        lender
            .cluster
            .node_mut(0)
            .set_env("DFNODE_NO_HARD_LINKS", "1");
        lender.restart(Path::new(DFNODE));
        expect_copy(lender, "", "out");
    });
}

#[test]
fn restarts_keep_the_cache_and_the_output() {
    with_lender(1, |lender| {
        let out = lender.lend(ROOT);
        // The blocks of this range are then in the node's own file too.
        lender.run(ROOT, "get part --range 0-30000000");
        lender.restart(Path::new(DFNODE));
        lender.run(ROOT, "dd if=/dev/zero of=out bs=1M count=32 conv=notrunc");
        let before = state(&out);
        let digest = sha256(&lender.content);
        lender.run(ROOT, &format!("get second --digest sha256:{digest}"));
        lender.expect_right(&lender.path("second"));
        assert!(lender.read_again() < LENGTH / 4);
        assert!(state(&out) == before);
    });
}

#[test]
fn a_full_disk_fails_no_later_caller() {
    with_lender(1, |lender| {
        let out = lender.lend(ROOT);
        lender.run(
            ROOT,
            "fallocate -l $(($(df -B1 --output=avail . | tail -1) - 30000000)) filler",
        );
        let (node, url) = (lender.node(), &lender.url);
        node.get(url, &output(node)).run().expect_success("get");
        lender.expect_right(&output(node));
        wait_until("the node unlinks the output", || {
            node.command(&["rm", url]).output().unwrap();
            links(&out) == 1
        });
        lender.expect_right(&out);
    });
}

#[test]
fn the_released_program_leaves_linked_outputs_alone() {
    let Some(released) = Released::find() else {
        return;
    };
    with_lender(1, |lender| {
        for is_daemon_released in [false, true] {
            let out = lender.lend(ROOT);
            lender.run(ROOT, EDIT);
            let (before, second) = (state(&out), lender.path("second"));
            if is_daemon_released {
                lender.restart(released.program());
                lender.run(ROOT, "get second");
            } else {
                let node = lender.cluster.node_mut(0);
                node.set_program(released.program());
                node.get(&lender.url, &second).run().expect_success("get");
                node.set_program(Path::new(DFNODE));
            }
            lender.expect_right(&second);
            assert!(state(&out) == before);
        }
    });
}
