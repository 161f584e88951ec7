//! A large cluster with 10,000 files. It is real with `DFNODE_FULL=1`; otherwise the page gets enlarged replies.

use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use dfnode_tests::browser::Browser;
use dfnode_tests::cluster::{Cluster, dfnode};
use dfnode_tests::lab::{Job, Lab, Process};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::sizes::full;
use dfnode_tests::wait::wait_until;

const FILES: usize = 10_000;

/// Two processors cannot run 300 real nodes so that all answer the console in time.
pub(super) fn hosts() -> usize {
    if full() { 120 } else { 300 }
}

/// Returns the further nodes.
pub(super) fn grow(
    lab: &Lab,
    cluster: &Cluster<'_>,
    origin: &Origin,
    browser: &Browser<'_>,
) -> Vec<Process> {
    if !full() {
        let script = include_str!("enlarge.js").replace("export ", "");
        browser.run(&format!("{script}; enlarge({}, {FILES})", hosts()));
        return Vec::new();
    }
    let mut urls = String::new();
    for number in 0..FILES {
        // Files of one folder would be one row.
        let name = format!("{number}/file-{number}");
        fs::create_dir(origin.file(&number.to_string())).unwrap();
        origin.publish(&name, name.as_bytes());
        writeln!(urls, "{}", origin.url(&name)).unwrap();
    }
    let list = lab.dir().join("urls");
    fs::write(&list, urls).unwrap();
    let [first, second, ..] = cluster.nodes() else {
        unreachable!()
    };
    let mut get = second.command(&["get", "--input", list.to_str().unwrap()]);
    get.arg("-o").arg(lab.dir().join("files"));
    let get = Job::new(get).within(Duration::from_mins(10));
    get.run().expect_success("get");

    let start = |number: usize| {
        let data = lab.dir().join(format!("node-{number}"));
        let mut run = dfnode(&lab.hosts()[number % lab.hosts().len()]);
        run.args(["run", "--no-mdns", "--status=off", "--proxy=off"]);
        run.args(["--containerd-root=off", "--join", first.host().name()]);
        run.arg(format!("--listen=0.0.0.0:{}", 20_000 + number));
        run.arg(format!("--host-name=node-{number}"));
        run.arg("--cluster-key").arg(lab.dir().join("cluster.key"));
        let node = Process::start(run.arg("--data").arg(&data), &data.with_extension("log"));
        wait_until("a new member", || first.members() > Some(number));
        node
    };
    (cluster.nodes().len()..hosts()).map(start).collect()
}
