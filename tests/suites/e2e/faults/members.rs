//! Members that lie, and strangers.

use dfnode_tests::cluster::{self, dfnode};
use dfnode_tests::garbage::garbage;
use dfnode_tests::lab::Process;

use super::{EXTRA_COPY, Fault};

pub(super) fn faults() -> Vec<Fault> {
    vec![
        Fault::new("flips", "a member alters what it relays")
            .lies("flip-relay")
            .copies(EXTRA_COPY)
            .late(8),
        Fault::new(
            "signs-wrong",
            "a member signs digests that are wrong; the right one of the whole is known",
        )
        .lies("sign-wrong")
        .with(|scene| vec!["--digest".to_owned(), scene.digest()])
        .struck(&[1])
        .copies(4.5)
        .late(15),
        Fault::new(
            "garbage",
            "a stranger sends twenty thousand packets of garbage to a node",
        )
        .strikes(|scene| {
            let mut sender = garbage(scene.host(5), scene.host(0));
            assert!(sender.status().unwrap().success());
        })
        .late(6),
        Fault::new("stranger", "a node with another key wants to join")
            .strikes(|scene| {
                let host = scene.host(5);
                let key = host.dir().join("other.key");
                cluster::write_key(&key);
                let mut command = dfnode(host);
                command.args([
                    "run",
                    "--no-mdns",
                    "--join",
                    "peer-a",
                    "--listen",
                    "0.0.0.0:7777",
                    "--data",
                ]);
                command
                    .arg(host.dir().join("stranger"))
                    .arg("--cluster-key")
                    .arg(&key);
                let mut stranger = Process::start(&mut command, &host.dir().join("stranger.log"));
                scene.wait_until("the end of the download", |scene| scene.complete() >= 6);
                stranger.kill();
            })
            .then(|scene| assert_eq!(scene.cluster.nodes()[0].members(), Some(6))),
    ]
}
