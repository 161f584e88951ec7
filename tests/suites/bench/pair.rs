//! Measures the time and CPU cost of one file between two hosts.

use std::os::unix::fs::chown;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dfnode_node::limits::ByteSize;
use dfnode_tests::binary::dfnode_wrapper;
use dfnode_tests::cluster::{Cluster, Options};
use dfnode_tests::files::{noise, sha256, sha256_of};
use dfnode_tests::lab::{Job, Lab, Shape};
use dfnode_tests::servers::origin::Origin;

use crate::figures::{Report, float, length, median};
use crate::memory::prepare_transfer;

/// The options of this benchmark.
#[derive(clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "command-line flags")]
pub(crate) struct Plan {
    /// The file's size.
    #[arg(long, default_value = "1GB")]
    file: ByteSize,
    /// The number of runs; the medians are shown.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Give each node one processor of its own.
    #[arg(long)]
    pin: bool,
    /// Also measure nodes with --standard-tls, in turn with the others.
    #[arg(long)]
    standard_tls: bool,
    /// Run the measured `dfnode get` as another user than its node.
    #[arg(long)]
    other_user: bool,
    /// Have the nodes verify the whole file with `--digest`.
    #[arg(long)]
    sha256: bool,
}

const TIMEOUT: Duration = Duration::from_mins(5);
/// The user and group of a caller with `--other-user`.
const NOBODY: u32 = 65534;

/// The time, and the CPU times of both ends, in seconds.
struct Transfer {
    seconds: f64,
    sender: f64,
    receiver: f64,
    /// By how much the disk's used space grew, in lengths of the file.
    disk: f64,
}

impl Transfer {
    const fn new(took: Duration, sender: Duration, receiver: Duration, disk: f64) -> Self {
        Self {
            seconds: took.as_secs_f64(),
            sender: sender.as_secs_f64(),
            receiver: receiver.as_secs_f64(),
            disk,
        }
    }

    fn cpu(&self) -> f64 {
        self.sender + self.receiver
    }
}

const CONTENDERS: [&str; 4] = [
    "nginx + curl",
    "nginx + curl, TLS",
    "dfnode",
    "dfnode --standard-tls",
];

/// A column's title, and its value for a transfer and plain curl's transfer of the same run.
type Column = (&'static str, fn(&Transfer, &Transfer) -> f64);

const COLUMNS: [Column; 6] = [
    ("s", |own, _| own.seconds),
    ("sender CPU s", |own, _| own.sender),
    ("receiver CPU s", |own, _| own.receiver),
    ("time x curl", |own, curl| own.seconds / curl.seconds),
    ("CPU x curl", |own, curl| own.cpu() / curl.cpu()),
    ("disk growth x file", |own, _| own.disk),
];

/// All transfers cross two unshaped links and end in a new file.
pub(crate) fn measure(plan: &Plan) -> Report {
    let runs: Vec<_> = (1..=plan.runs).map(|number| run(plan, number)).collect();
    let title = format!(
        "{} from one to one, unshaped, caller of {} user, median of {}",
        plan.file,
        if plan.other_user {
            "another"
        } else {
            "the node's"
        },
        plan.runs
    );
    let mut report = Report::new(title, &COLUMNS.map(|(name, _)| name));
    for (place, name) in CONTENDERS.into_iter().enumerate().take(runs[0].len()) {
        let cells = COLUMNS.map(|(_, pick)| {
            Some(median(
                runs.iter().map(|run| pick(&run[place], &run[0])).collect(),
            ))
        });
        report.row(name, cells.to_vec());
    }
    report
}

/// One transfer for each of [`CONTENDERS`] that `plan` includes.
fn run(plan: &Plan, number: u32) -> Vec<Transfer> {
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let content = noise(u64::from(number), length(plan.file));
    origin.publish("file", &content);
    let digest = sha256(&content);
    drop(content);
    let mut transfers = vec![
        with_curl(plan, &origin.url("file"), &lab, &origin, &digest),
        with_curl(plan, &origin.https_url("file"), &lab, &origin, &digest),
        between_nodes(plan, &[], &lab, &origin, &digest),
    ];
    if plan.standard_tls {
        transfers.push(between_nodes(
            plan,
            &["--standard-tls"],
            &lab,
            &origin,
            &digest,
        ));
    }
    for (name, transfer) in CONTENDERS.iter().zip(&transfers) {
        eprintln!(
            "run {number}: {name} {:.2} s, {:.2} CPU s",
            transfer.seconds,
            transfer.cpu()
        );
    }
    transfers
}

fn with_curl(plan: &Plan, url: &str, lab: &Lab, origin: &Origin, digest: &str) -> Transfer {
    let output = lab.hosts()[1].dir().join("curled");
    let mut curl = lab.hosts()[1].command("curl");
    curl.args(["-sS", "--fail", url, "--cacert"])
        .arg(origin.ca())
        .arg("-o")
        .arg(&output);
    prepare_transfer(&origin.file("file"), 2 * plan.file.0);
    let used = used_disk(plan, lab);
    let before = origin.usage().cpu;
    let done = Job::new(curl).within(TIMEOUT).run();
    let sender = origin.usage().cpu.saturating_sub(before);
    done.expect_success("curl");
    let grown = used_disk(plan, lab) - used;
    check_and_remove(&output, digest);
    Transfer::new(done.took(), sender, done.usage.cpu, grown)
}

fn between_nodes(
    plan: &Plan,
    flags: &[&str],
    lab: &Lab,
    origin: &Origin,
    digest: &str,
) -> Transfer {
    let options = Options {
        run: flags.iter().map(|&flag| flag.to_owned()).collect(),
        ..Options::default()
    };
    let mut cluster = Cluster::start_with(lab, &options);
    if plan.pin {
        for (place, node) in cluster.nodes().iter().enumerate() {
            let pid = node.status().unwrap()["pid"].to_string();
            let pinned = Command::new("taskset")
                .args(["-acp", &place.to_string(), &pid])
                .output();
            assert!(
                pinned.unwrap().status.success(),
                "--pin needs two processors"
            );
        }
    }
    let folder = tempfile::tempdir_in(lab.hosts()[1].dir()).unwrap();
    if plan.other_user {
        chown(folder.path(), Some(NOBODY), Some(NOBODY)).unwrap();
        let words = format!("exec setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups");
        // The daemon runs already, so this affects only the caller.
        let caller = dfnode_wrapper(&words, lab.dir());
        cluster.node_mut(1).set_program(&caller);
    }
    let [sender, receiver] = cluster.nodes() else {
        unreachable!("two hosts")
    };
    let url = origin.url("file");
    let [first, output] = [sender.host().dir(), folder.path()].map(|dir| dir.join("got"));
    let named = format!("--digest=sha256:{digest}");
    let verify = plan.sha256.then_some(named.as_str());
    sender
        .get_with(&url, &first, verify.as_slice())
        .within(TIMEOUT)
        .run()
        .expect_success("the first node");
    prepare_transfer(&first, 2 * plan.file.0);
    let used = used_disk(plan, lab);
    let before = [sender, receiver].map(|node| node.usage().cpu);
    let done = receiver
        .get_with(&url, &output, verify.as_slice())
        .within(TIMEOUT)
        .run();
    let [sent, got] = [sender, receiver].map(|node| node.usage().cpu);
    done.expect_success("the second node");
    let grown = used_disk(plan, lab) - used;
    check_and_remove(&output, digest);
    // The next contender starts with empty caches.
    for node in cluster.into_nodes() {
        let data = node.data().to_owned();
        drop(node);
        std::fs::remove_dir_all(data).unwrap();
    }
    std::fs::remove_file(first).unwrap();
    Transfer::new(
        done.took(),
        sent.saturating_sub(before[0]),
        got.saturating_sub(before[1]) + done.usage.cpu,
        grown,
    )
}

/// The used space of the lab's whole file system, in lengths of the file. Unlike a sum of sizes, it counts clones once.
fn used_disk(plan: &Plan, lab: &Lab) -> f64 {
    rustix::fs::sync();
    let disk = rustix::fs::statvfs(lab.dir()).unwrap();
    float((disk.f_blocks - disk.f_bfree) * disk.f_frsize) / float(plan.file.0)
}

fn check_and_remove(output: &Path, digest: &str) {
    assert_eq!(sha256_of(output).as_deref(), Some(digest));
    std::fs::remove_file(output).unwrap();
}
