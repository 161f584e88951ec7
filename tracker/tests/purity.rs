//! Checks that the state machines depend on no runtime, socket or HTTP crate.

use std::process::Command;

/// Crates that bring their own clock, sockets or threads.
const IMPURE: &[&str] = &[
    "tokio", "quinn", "libp2p", "reqwest", "hyper", "mio", "socket2",
];

#[test]
fn gossip_and_tracker_have_no_io_dependencies() {
    for package in [
        "dfnode-gossip",
        "dfnode-record",
        "dfnode-tracker",
        "dfnode-view",
    ] {
        let listed = Command::new(env!("CARGO"))
            .args([
                "tree",
                "--package",
                package,
                "--edges",
                "normal",
                "--prefix",
                "none",
                "--locked",
                "--offline",
            ])
            .output()
            .unwrap();
        assert!(
            listed.status.success(),
            "{}",
            String::from_utf8_lossy(&listed.stderr)
        );
        let tree = String::from_utf8(listed.stdout).unwrap();
        assert!(tree.starts_with(package), "{tree}");
        for line in tree.lines() {
            let name = line.split(' ').next().unwrap();
            assert!(!IMPURE.contains(&name), "{package} depends on {line}");
        }
    }
}
