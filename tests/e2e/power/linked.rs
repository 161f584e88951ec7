//! Power cuts while a large file is unsynced, with the cache and the output on one disk.

use std::fs;
use std::thread;
use std::time::Duration;

use dfnode_tracker::Rng;

use super::{Left, SEED};
use crate::lab::{Lab, Process, Shape, share_turn};
use crate::linked::lender::{Lender, PROGRAMS, ROOT};
use crate::linked::wait_until;
use crate::sizes::full;

/// A cut loses nothing if another program has just synced all disks.
const SPARE_CUTS: u32 = 12;

#[test]
fn linked_outputs_end_whole_or_visibly_short() {
    let Some(_turn) = share_turn(PROGRAMS) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let mut lender = Lender::start(&lab);
    let (out, mut rng, mut left) = (lender.path("out"), Rng::new(SEED), Vec::new());
    let cuts = if full() { 200 } else { 3 };
    for cut in 0..cuts + SPARE_CUTS {
        if cut >= cuts && left.contains(&Left::TooShort) {
            break;
        }
        if cut % 3 == 0 {
            write_back_during_download(&lender);
        } else {
            lender.lend(ROOT);
            // The index may or may not list the blocks yet.
            thread::sleep(Duration::from_millis(rng.below(2000)));
        }
        if cut % 3 == 1 {
            lender.disk.write_back();
        }
        let node = lender.cluster.node_mut(0);
        lender.disk.lose_power(|| node.kill());
        node.start_and_wait();
        left.push(Left::at(&out, &lender.content));
        let found = fs::read(&out).unwrap_or_default();
        assert!(lender.content.starts_with(&found), "cut {cut} left holes");
        lender.run(ROOT, "get second");
        lender.expect_right(&lender.path("second"));
    }
    eprintln!("{left:?}");
    assert!(left.contains(&Left::Whole) && left.contains(&Left::TooShort));
}

/// Part of the cache file reaches the disk early.
fn write_back_during_download(lender: &Lender<'_>) {
    lender.reset();
    let (node, out) = (lender.node(), lender.path("out"));
    let mut get = node.get_command(&lender.url, &out);
    let log = node.host().dir().join("get.log");
    let mut get = Process::start(get.args(["--local-limit", "40M"]), &log);
    let done = || node.json("tasks").unwrap()[0]["done"].as_u64();
    wait_until("the first block", || done() > Some(0));
    lender.disk.write_back();
    assert!(get.wait().success(), "{}", get.log());
}
