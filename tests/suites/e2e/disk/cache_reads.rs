//! How much of the cache is read from the disk.

use std::io::Read as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use std::{fs, thread};

use dfnode_tests::cluster::{Node, Options};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;

const SIZE: usize = 100_000_000;

/// Blocks verified long before they are needed would leave the page cache and be read from disk twice.
#[test]
fn the_cache_is_verified_just_ahead_of_reads() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let content = noise(46, SIZE);
    origin.publish("file", &content);
    let node = Node::new(&lab.hosts()[0], Options::default());
    let url = origin.url("file");
    // A file would hold the only copy.
    let first = node.get_with(&url, Path::new("/dev/null"), &["--linger", "0s"]);
    first.run().expect_success("the first download");
    // A new process must verify all cached data.
    let mut again = node.command(&["get", &url, "--quiet", "--linger", "0s", "-o", "-"]);
    again.stdin(Stdio::null()).stdout(Stdio::piped());
    let mut again = again.spawn().unwrap();
    let mut reader = again.stdout.take().unwrap();
    let mut got = vec![0];
    reader.read_exact(&mut got).unwrap();
    let io = format!("/proc/{}/io", again.id());
    let read_bytes = || {
        let io = fs::read_to_string(&io).unwrap();
        let bytes = io.lines().find_map(|line| line.strip_prefix("rchar: "));
        bytes.unwrap().parse::<usize>().unwrap()
    };
    // Verification stops when the reader stops.
    let mut before = 0;
    while read_bytes() > before {
        before = read_bytes();
        thread::sleep(Duration::from_secs(1));
    }
    assert!(before < SIZE / 2, "{before} bytes");
    reader.read_to_end(&mut got).unwrap();
    assert!(again.wait().unwrap().success());
    assert!(got == content);
}
