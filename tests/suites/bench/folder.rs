//! Measures a folder of small files that a neighbour has, against a distant source.

use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, Lab, Shape};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::stores::{ENDPOINT, Kind, Store, tool};

use crate::figures::{Report, float, length, median};
use crate::memory::prepare_transfer;

/// The options of this benchmark.
#[derive(clap::Args)]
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

/// In each run one host gets the folder, and the other then gets it with an empty cache, and with the plain tool.
pub(crate) fn measure(plan: &Plan) -> Report {
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let files: Vec<_> = (0..plan.files)
        .map(|seed| (format!("{seed:05}"), noise(seed, length(plan.file))))
        .collect();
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
    let ratios = of(|run| run.ours / run.tool);
    let worst = ratios.iter().copied().reduce(f64::max);
    let medians = [of(|run| run.ours), of(|run| run.tool), ratios].map(|it| Some(median(it)));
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
        median(of(|run| run.first / run.tool)),
    );
    let per_file = median(of(|run| run.processor)) * 1e3 / float(plan.files);
    report.fact("processor time of the daemon for a file, ms", per_file);
    report
}

/// The seconds of one run.
struct Run {
    /// Those of the host that reads the source.
    first: f64,
    ours: f64,
    /// The processor time of the daemon during `ours`.
    processor: f64,
    tool: f64,
}

fn from_store(plan: &Plan, lab: &Lab, files: &[(String, Vec<u8>)]) -> Vec<Run> {
    let store = Store::start(lab, Kind::Minio);
    let objects: Vec<_> = files.iter().map(|it| (&*it.0, &it.1[..])).collect();
    store.put(&objects);
    let copy = format!("s5cmd --log error --endpoint-url {ENDPOINT} cp \"$URL/*\" out/");
    let ours = |node: &Node<'_>| Job::new(store.shell(node, "dfnode get -q $URL/ -o out"));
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
    let get = "unset HF_TOKEN; dfnode get -q hf://owner/model -o out";
    let ours = |node: &Node<'_>| Job::new(hub.shell(node, get));
    let theirs = |node: &Node<'_>| Job::new(hub.shell(node, &download));
    compare(plan, lab, files, [&ours, &theirs])
}

/// Downloads the files into the folder `out` of a node's host.
type Contender<'a> = &'a dyn Fn(&Node<'_>) -> Job;

/// Returns the seconds of both contenders in each run.
fn compare(
    plan: &Plan,
    lab: &Lab,
    files: &[(String, Vec<u8>)],
    contenders: [Contender<'_>; 2],
) -> Vec<Run> {
    let _relay = lab.delay([lab.source()], plan.source_delay);
    let setting = format!("--same-readers=s3://bucket/?endpoint={ENDPOINT}");
    let options = Options {
        run: plan.same_readers.then_some(setting).into_iter().collect(),
        ..Options::default()
    };
    let cluster = Cluster::start_with(lab, &options);
    let [holder, requester] = cluster.nodes() else {
        unreachable!("two hosts")
    };
    let time = |node: &Node<'_>, contender: Contender<'_>| {
        prepare_transfer(node.program(), 2 * plan.files * plan.file.0);
        let done = contender(node).within(Duration::from_mins(10)).run();
        let took = done.expect_success("the download").took();
        let out = node.host().dir().join("out");
        for (name, content) in files {
            assert!(fs::read(out.join(name)).unwrap() == *content, "{name}");
        }
        // ext4 is slow to create files soon after it has deleted many.
        let aside = tempfile::tempdir_in(lab.dir()).unwrap().keep();
        fs::rename(out, aside.join("out")).unwrap();
        took.as_secs_f64()
    };
    let run = |_| {
        for node in [holder, requester] {
            let emptied = Job::new(node.command(&["rm", "--all"])).run();
            emptied.expect_success("rm");
        }
        let (first, before) = (time(holder, contenders[0]), requester.usage().cpu);
        Run {
            first,
            ours: time(requester, contenders[0]),
            processor: requester.usage().cpu.saturating_sub(before).as_secs_f64(),
            tool: time(requester, contenders[1]),
        }
    };
    (0..plan.runs).map(run).collect()
}
