//! Measures the peak memory of `get` and of its daemon for a very long listing, which `generated_bucket.py` makes up.

use std::fs;
use std::time::Duration;

use dfnode_tests::cluster::started;
use dfnode_tests::lab::{Job, Lab, Process, Shape, Usage};
use dfnode_tests::stores::ENDPOINT;
use dfnode_tests::wait::wait_until;

use super::Plan;
use crate::figures::{Report, float};

const TIME_LIMIT: Duration = Duration::from_hours(2);

pub(super) fn measure(plan: &Plan) -> Report {
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let mut python = lab.source().command("python3");
    python.args(["-c", include_str!("generated_bucket.py")]);
    let log = lab.dir().join("bucket.log");
    let server = Process::start(python.arg(plan.files.to_string()), &log);
    wait_until("the server's start", || server.log().contains("ready"));
    let node = started(&lab.hosts()[0], &[]);
    let out = node.host().dir().join("out");
    let one_in = plan.one_in.as_deref().unwrap_or("1");
    let pattern = format!("*{}.jpeg", &one_in[1..]);
    let mut get = node.command(&["get", "-q", "s3://bucket/", "--anonymous"]);
    get.args(["--endpoint", ENDPOINT, "--include", &pattern, "-o"]);
    get.arg(&out);
    let done = Job::new(get).within(TIME_LIMIT).run();
    let (took, daemon) = (done.expect_success("get").took(), node.usage());
    let mut count = 0;
    for number in (0..plan.files).step_by(one_in.parse().unwrap()) {
        let path = format!("train/class-{:05}/image-{number:08}.jpeg", number / 1000);
        let content = fs::read_to_string(out.join(&path)).unwrap();
        assert_eq!(content, format!("{number:08}"), "{path}");
        count += 1;
    }
    let title = format!(
        "{} objects of 8 bytes are listed, and {count} downloaded",
        plan.files
    );
    let mut report = Report::new(title, &["peak RSS MiB", "processor s"]);
    report.fact("seconds", took.as_secs_f64());
    let row = |it: Usage| {
        [
            float(it.peak_rss_bytes) / float(1 << 20),
            it.cpu.as_secs_f64(),
        ]
    };
    for (label, usage) in [
        ("get", done.usage),
        ("the daemon", daemon),
        ("the store", server.usage()),
    ] {
        report.row(label, row(usage).map(Some).into());
    }
    report
}
