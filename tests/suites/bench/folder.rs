//! Measures a folder of small files that a neighbour has, against a distant source.

mod changes;
mod listing;

use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, Lab, Shape};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::stores::{ENDPOINT, KEY_ID, Kind, SECRET, Store, tool};

use crate::figures::{Report, float, length, median};
use crate::memory::prepare_transfer;

const TIME_LIMIT: Duration = Duration::from_mins(10);

/// The options of this benchmark.
#[derive(clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub(crate) struct Plan {
    /// Read a hub's repository beside `hf download`, instead of an index page beside `curl --parallel`.
    #[arg(long)]
    hub: bool,
    /// Read private objects from MinIO beside `s5cmd cp`.
    #[arg(long, conflicts_with = "hub")]
    store: bool,
    /// Tell the hosts that those objects have the same readers.
    #[arg(long, requires = "store")]
    same_readers: bool,
    /// Make those objects public, and ask for them without a key.
    #[arg(long, requires = "store", conflicts_with = "same_readers")]
    public: bool,
    /// Instead count the objects that a stand-in for S3 sends after a few have changed, and after a preheat or a pin.
    #[arg(long, requires = "store")]
    changes: bool,
    /// Instead measure the memory for a public bucket of generated objects of 8 bytes.
    #[arg(long, conflicts_with_all = ["hub", "store"])]
    listing: bool,
    /// Download only one in this many of those objects. All are listed.
    #[arg(long, requires = "listing", value_parser = ["10", "100", "1000"])]
    one_in: Option<String>,
    /// The number of files.
    #[arg(long, default_value_t = 4000)]
    files: u64,
    /// The size of each.
    #[arg(long, default_value = "5KB")]
    file: ByteSize,
    /// Add this to the round trip to the source; the neighbour stays near.
    #[arg(long, default_value = "30ms", value_name = "TIME", value_parser = humantime::parse_duration)]
    source_delay: Duration,
    /// How many runs to take the median of.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

impl Plan {
    fn contents(&self) -> Vec<(String, Vec<u8>)> {
        let file = |seed| (format!("{seed:05}"), noise(seed, length(self.file)));
        (0..self.files).map(file).collect()
    }

    fn start_cluster<'lab>(&self, lab: &'lab Lab) -> Cluster<'lab> {
        let setting = format!("--same-readers=s3://bucket/?endpoint={ENDPOINT}");
        let options = Options {
            run: self.same_readers.then_some(setting).into_iter().collect(),
            ..Options::default()
        };
        Cluster::start_with(lab, &options)
    }

    /// `dfnode WORDS` for the store's bucket. It replaces its shell, so that its own processor time is measured.
    fn for_bucket(&self, store: &Store<'_>, node: &Node<'_>, words: &str) -> Job {
        let flag = if self.public { "--anonymous" } else { "" };
        let script = format!("exec {} {words} $URL/ {flag}", node.program().display());
        Job::new(store.shell(node, &script))
    }
}

/// In each run one host gets the folder, and the other then gets it with an empty cache, and with the plain tool.
pub(crate) fn measure(plan: &Plan) -> Report {
    if plan.changes {
        return changes::measure(plan);
    } else if plan.listing {
        return listing::measure(plan);
    }
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let files = plan.contents();
    let runs = if plan.hub {
        from_hub(plan, &lab, &files)
    } else if plan.store {
        from_store(plan, &lab, &files)
    } else {
        from_index(plan, &lab, &files)
    };
    let title = format!(
        "{} files of {} at a neighbour, and at a source {:?} away",
        plan.files, plan.file, plan.source_delay
    );
    let mut report = Report::new(title, &["dfnode s", "tool s", "dfnode / tool", "worst"]);
    let of = |figure: fn(&Run) -> f64| runs.iter().map(figure).collect::<Vec<_>>();
    let ratios = of(|run| run.ours.seconds / run.tool.seconds);
    let worst = ratios.iter().copied().reduce(f64::max);
    let medians = [
        of(|run| run.ours.seconds),
        of(|run| run.tool.seconds),
        ratios,
    ]
    .map(|it| Some(median(it)));
    let label = if plan.hub {
        "hf download"
    } else if plan.store {
        "s5cmd cp"
    } else {
        "curl --parallel"
    };
    report.row(label, [&medians[..], &[worst]].concat());
    report.fact(
        "the first host / tool",
        median(of(|run| run.first.seconds / run.tool.seconds)),
    );
    for (whose, seconds) in [
        ("the daemon", of(|run| run.ours.daemons[1])),
        ("`get`", of(|run| run.ours.command)),
        ("the neighbour", of(|run| run.ours.daemons[0])),
        ("the first host's daemon", of(|run| run.first.daemons[0])),
    ] {
        let per_file = median(seconds) * 1e3 / float(plan.files);
        report.fact(
            &format!("processor time of {whose} for a file, ms"),
            per_file,
        );
    }
    report
}

/// The downloads of one run.
struct Run {
    /// That of the host that reads the source.
    first: Cost,
    ours: Cost,
    tool: Cost,
}

struct Cost {
    seconds: f64,
    /// The processor seconds of the command, and of the daemons of the first host and of the other.
    command: f64,
    daemons: [f64; 2],
}

fn from_store(plan: &Plan, lab: &Lab, files: &[(String, Vec<u8>)]) -> Vec<Run> {
    let store = Store::start(lab, Kind::Minio);
    let objects: Vec<_> = files.iter().map(|it| (&*it.0, &it.1[..])).collect();
    store.put(&objects);
    let mut copy = format!("s5cmd --log error --endpoint-url {ENDPOINT}");
    if plan.public {
        lab.source().configure(&format!(
            "MC_HOST_lab=http://{KEY_ID}:{SECRET}@127.0.0.1:9000 {} --config-dir {} anonymous set download lab/bucket",
            tool("conda/bin/mc").display(),
            lab.dir().join("mc").display()
        ));
        copy += " --no-sign-request";
    }
    copy += " cp \"$URL/*\" out/";
    let ours = |node: &Node<'_>| plan.for_bucket(&store, node, "get -q -o out");
    let theirs = |node: &Node<'_>| Job::new(store.shell(node, &copy));
    compare(plan, lab, files, [&ours, &theirs])
}

fn from_index(plan: &Plan, lab: &Lab, files: &[(String, Vec<u8>)]) -> Vec<Run> {
    let (origin, mut list) = (Origin::start(lab.source()), String::new());
    fs::create_dir_all(origin.file("tree")).unwrap();
    for (name, content) in files {
        let path = format!("tree/{name}");
        origin.publish(&path, content);
        writeln!(list, "url = {}\noutput = out/{name}", origin.url(&path)).unwrap();
    }
    let config = lab.dir().join("urls");
    fs::write(&config, list).unwrap();
    let ours = |node: &Node<'_>| {
        let out = node.host().dir().join("out");
        node.get_with(&origin.url("tree/"), &out, &["-r"])
    };
    let theirs = |node: &Node<'_>| {
        let mut curl = node.host().command("curl");
        curl.args(["-sSf", "--parallel", "--create-dirs", "--output-dir"]);
        curl.arg(node.host().dir()).arg("--config").arg(&config);
        Job::new(curl)
    };
    compare(plan, lab, files, [&ours, &theirs])
}

fn from_hub(plan: &Plan, lab: &Lab, files: &[(String, Vec<u8>)]) -> Vec<Run> {
    let hub = Store::start(lab, Kind::StandIn("hf"));
    let objects: Vec<_> = files.iter().map(|it| (&*it.0, &it.1[..])).collect();
    hub.put(&objects);
    let download = format!(
        "unset HF_TOKEN; {} download --quiet owner/model --local-dir out",
        tool("hub/bin/hf").display()
    );
    let ours = |node: &Node<'_>| {
        let program = node.program().display();
        let get = format!("unset HF_TOKEN; exec {program} get -q hf://owner/model -o out");
        Job::new(hub.shell(node, &get))
    };
    let theirs = |node: &Node<'_>| Job::new(hub.shell(node, &download));
    compare(plan, lab, files, [&ours, &theirs])
}

/// Downloads the files into the folder `out` of a node's host.
type Contender<'a> = &'a dyn Fn(&Node<'_>) -> Job;

/// Returns the costs of both contenders in each run.
fn compare(
    plan: &Plan,
    lab: &Lab,
    files: &[(String, Vec<u8>)],
    contenders: [Contender<'_>; 2],
) -> Vec<Run> {
    let _relay = lab.delay([lab.source()], plan.source_delay);
    let cluster = plan.start_cluster(lab);
    let [holder, requester] = cluster.nodes() else {
        unreachable!("two hosts")
    };
    let time = |node: &Node<'_>, contender: Contender<'_>| {
        prepare_transfer(node.program(), 2 * plan.files * plan.file.0);
        let before = [holder, requester].map(|it| (it, it.usage().cpu));
        let done = contender(node).within(TIME_LIMIT).run();
        let cost = Cost {
            seconds: done.expect_success("the download").took().as_secs_f64(),
            command: done.usage.cpu.as_secs_f64(),
            daemons: before.map(|(it, cpu)| it.usage().cpu.saturating_sub(cpu).as_secs_f64()),
        };
        check_output(node, files);
        put_output_aside(node);
        cost
    };
    let run = |_| {
        empty_caches(&cluster);
        Run {
            first: time(holder, contenders[0]),
            ours: time(requester, contenders[0]),
            tool: time(requester, contenders[1]),
        }
    };
    (0..plan.runs).map(run).collect()
}

fn empty_caches(cluster: &Cluster<'_>) {
    for node in cluster.nodes() {
        let emptied = Job::new(node.command(&["rm", "--all"])).run();
        emptied.expect_success("rm");
    }
}

fn check_output(node: &Node<'_>, files: &[(String, Vec<u8>)]) {
    let out = node.host().dir().join("out");
    for (name, content) in files {
        assert!(fs::read(out.join(name)).unwrap() == *content, "{name}");
    }
}

/// ext4 is slow to create files soon after it has deleted many.
fn put_output_aside(node: &Node<'_>) {
    let home = node.host().dir();
    let aside = tempfile::tempdir_in(home).unwrap().keep();
    fs::rename(home.join("out"), aside.join("out")).unwrap();
}
