//! Measures `has` and the memory of a node whose catalogue has a large folder and many images.

use std::fmt::Write as _;
use std::fs;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use dfnode_tests::cluster::{Node, started};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Lab, Shape};
use dfnode_tests::servers::origin::Origin;
use serde_json::json;

use crate::figures::{Report, float, median};

const PROXY: &str = "127.0.0.1:65001";
const FILES_PER_FOLDER: u32 = 1000;
/// The time allowed for cache writes and index commits, which lag behind the downloads.
const SETTLE: Duration = Duration::from_secs(5);
/// How often each command is timed.
const RUNS: u32 = 9;

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// The number of files of 4 KiB in the folder.
    #[arg(long, default_value_t = 100_000)]
    files: u32,
    /// The number of images. Each adds its manifest to the cache.
    #[arg(long, default_value_t = 10_000)]
    images: u32,
}

/// Gets the folder, pulls the images through the proxy, and asks for both with the source stopped.
pub(crate) fn measure(plan: &Plan) -> Report {
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let mut origin = Origin::start(lab.source());
    let mut node = started(&lab.hosts()[0], &["--proxy", PROXY]);
    let memory = |node: &Node<'_>| {
        thread::sleep(SETTLE);
        float(node.usage().rss_bytes) / float(1 << 20)
    };
    let title = format!(
        "a folder of {} files, and {} images",
        plan.files, plan.images
    );
    let columns = [
        "folder, ms",
        "file, ms",
        "image, ms",
        "unknown model, ms",
        "RSS MiB",
    ];
    let mut report = Report::new(title, &columns);
    let folder = get_folder(&origin, &node, plan.files);
    report.fact("RSS MiB with the folder alone", memory(&node).round());
    let image = pull_images(&origin, &node, plan.images);
    origin.stop();
    let file = format!("{folder}0/0");
    let names = [(&*folder, 0), (&file, 0), (&image, 0), ("hf://no/model", 4)];
    let mut row = |label, node: &Node<'_>| {
        let times = names.map(|(name, code)| Some(time_of(node, name, code)));
        report.row(label, [&times[..], &[Some(memory(node))]].concat());
    };
    thread::sleep(SETTLE);
    row("`has`", &node);
    node.process().signal(rustix::process::Signal::TERM);
    node.process().wait();
    node.start_and_wait();
    thread::sleep(SETTLE);
    let start = node.usage().cpu;
    row("after a restart", &node);
    report.fact("CPU s of the restart", start.as_secs_f64());
    report
}

fn get_folder(origin: &Origin, node: &Node<'_>, files: u32) -> String {
    for number in 0..files {
        let folder = origin.file(&format!("tree/{}", number / FILES_PER_FOLDER));
        if number % FILES_PER_FOLDER == 0 {
            fs::create_dir_all(&folder).unwrap();
            origin.publish("file", &noise(number.into(), 4096));
        }
        fs::hard_link(origin.file("file"), folder.join(number.to_string())).unwrap();
    }
    let url = origin.url("tree/");
    run(
        node.get_command(&url, &node.host().dir().join("tree"))
            .arg("-r"),
        0,
    );
    url
}

/// Returns the name of the first image. All have the same layer.
fn pull_images(origin: &Origin, node: &Node<'_>, images: u32) -> String {
    let layer = noise(1, 1 << 20);
    let digest = format!("sha256:{}", sha256(&layer));
    origin.publish(&sha256(&layer), &layer);
    let mut urls = vec![origin.url(&format!("v2/many/0/blobs/{digest}"))];
    for number in 0..images {
        let manifest =
            json!({"layers": [{"digest": digest, "size": layer.len()}], "number": number})
                .to_string();
        let tag = sha256(manifest.as_bytes());
        origin.publish(&tag, manifest.as_bytes());
        urls.push(origin.url(&format!("v2/many/{}/manifests/{tag}", number / 10)));
    }
    let (list, mut text) = (node.host().dir().join("urls"), String::new());
    for url in &urls {
        writeln!(text, "url = {url}").unwrap();
    }
    fs::write(&list, text).unwrap();
    let options = [
        "-sSf",
        "--parallel",
        "--parallel-max",
        "8",
        "--proxy",
        PROXY,
        "--config",
    ];
    run(node.host().command("curl").args(options).arg(list), 0);
    urls.swap_remove(1)
}

/// Milliseconds that `dfnode has` takes, from start to end.
fn time_of(node: &Node<'_>, name: &str, code: i32) -> f64 {
    let once = |_| {
        let began = Instant::now();
        run(&mut node.command(&["has", name]), code);
        began.elapsed().as_secs_f64() * 1e3
    };
    median((0..RUNS).map(once).collect())
}

fn run(command: &mut Command, code: i32) {
    let output = command.stdout(Stdio::null()).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {output:?}");
}
