//! A member signs a false pack. Only builds with debug assertions read `DFNODE_TEST_FAULT`.

use std::fs;

use dfnode_tests::files::sha256;
use dfnode_tests::lab::Process;

use super::folder::{Folder, URL, url_of};
use crate::fixture::Cluster;

#[test]
fn a_liar_gets_no_honest_host_isolated() {
    let cluster = Cluster::prepare(&["", "", ""]);
    let ([honest, judge, liar], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    cluster.start_first(2);
    let mut run = liar.command(&["run"]);
    run.env("DFNODE_TEST_FAULT", "sign-wrong");
    let _daemon = Process::start(&mut run, liar.path("daemon.log").as_ref());
    honest.wait_for_hosts(3);
    liar.wait_for_line(&["hosts"], &[honest.name()]);
    liar.ok(&["get", URL, "-o", "out"]);
    honest.ok(&["get", URL, "-o", "out"]);
    liar.ok(&["rm", URL]);
    let (url, content) = (url_of(0), folder.content(0));
    let forged = honest.get(&url);
    assert!(forged != content && judge.get(&url) == forged);
    let digest = format!("sha256:{}", sha256(content));
    judge.ok(&["get", &url, "-o", "checked", "--digest", &digest]);
    assert!(fs::read(judge.path("checked")).unwrap() == content);
    let peers = judge.json(&["peers"]);
    let mut all = peers.as_array().unwrap().iter();
    assert!(all.all(|it| it["isolated"] == false), "{peers:#}");
}
