//! Jobs whose lists of files are too long for the record. `DFNODE_LARGE_JOBS` sets the number of pins.

use std::time::{Duration, Instant};
use std::{env, fs};

use dfnode_tests::binary::dfnode_wrapper;
use dfnode_tests::cluster::Node;
use dfnode_tests::lab::{Job, Lab, Shape, share_turn, take_turn};
use dfnode_tests::releases::{Released, THIRD};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::sizes::full;
use dfnode_tests::wait::wait_until;

use super::{json, ok, prepare, start, wait_for_hosts};

const MAX_MEMORY: u64 = 200 << 20;

/// Returns the URL of a new folder.
fn publish(origin: &Origin, name: &str, files: usize) -> String {
    for number in 0..files {
        let folder = format!("tree/{name}/{}", number / 1000);
        fs::create_dir_all(origin.file(&folder)).unwrap();
        origin.publish(&format!("{folder}/{number}"), number.to_string().as_bytes());
    }
    origin.url(&format!("tree/{name}/"))
}

fn run_job(node: &Node<'_>, args: &[&str]) {
    let job = Job::new(node.command(&[args, &["-r", "--wait"]].concat()));
    let limit = Duration::from_mins(if full() { 30 } else { 2 });
    job.within(limit).run().expect_success("the job");
}

#[test]
fn large_jobs_leave_memory_descriptors_and_the_record() {
    let turn = if full() { take_turn } else { share_turn };
    let Some(_turn) = turn(&["nginx"]) else {
        return;
    };
    let files = if full() { 50_000 } else { 200 };
    let jobs = env::var("DFNODE_LARGE_JOBS").map_or(3, |it| it.parse().unwrap());
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let folder = publish(&origin, "set", files);
    // A label for each pin keeps it from replacing the others.
    let labels: Vec<_> = (1..jobs).map(|it| format!("{it}=y")).collect();
    let mut cluster = prepare(&lab, |number| {
        format!(
            "max-age = '1d'\nlog-level = 'warn'\nlabel = {:?}",
            if number == 0 { &labels[..] } else { &[] }
        )
    });
    for (number, host) in lab.hosts().iter().enumerate() {
        let program = dfnode_wrapper("ulimit -n 1024; exec", host.dir());
        cluster.node_mut(number).set_program(&program);
    }
    start(&mut cluster, 3);
    let (nodes, began) = (cluster.nodes(), Instant::now());
    let peaks = || {
        nodes
            .iter()
            .map(|node| node.usage().peak_rss_bytes)
            .collect::<Vec<_>>()
    };
    run_job(&nodes[0], &["pin", &folder]);
    let first = peaks();
    eprintln!("one pin: {:?}; peaks of memory: {first:?}", began.elapsed());
    for label in &labels {
        run_job(&nodes[0], &["pin", &folder, "--label", label]);
    }
    eprintln!(
        "{jobs} pins: {:?}; peaks of memory: {:?}",
        began.elapsed(),
        peaks()
    );
    ok(&nodes[1], &["block", "leak.example"]);
    for node in nodes {
        node.wait_until_printed(&["block"], "leak.example");
        let all = node.data().read_dir().unwrap().flatten();
        let records = all.filter(|it| it.file_name().to_string_lossy().starts_with("record-"));
        let bytes = records
            .filter_map(|it| Some(it.metadata().ok()?.len()))
            .max();
        assert!(bytes.unwrap() < jobs * 30_000, "{bytes:?}");
    }
    assert!(first.iter().all(|peak| *peak <= MAX_MEMORY), "{first:?}");
}

#[test]
fn the_third_release_holds_pins_with_long_lists() {
    let Some((_turn, released)) = share_turn(&["nginx"]).zip(Released::find(THIRD)) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let [before, after] = ["before", "after"].map(|name| publish(&origin, name, 40));
    let mut cluster = prepare(&lab, |_| String::new());
    start(&mut cluster, 1);
    run_job(&cluster.nodes()[0], &["pin", &before, "--hosts", "all"]);
    cluster.node_mut(1).set_program(released.program());
    cluster.node_mut(1).start_and_wait();
    wait_for_hosts(&cluster.nodes()[0], 2);
    run_job(&cluster.nodes()[0], &["pin", &after, "--hosts", "all"]);
    for folder in [before, after] {
        wait_until("both copies", || {
            json(&cluster.nodes()[0], &["jobs", &folder])["ready"] == 2
        });
    }
}
