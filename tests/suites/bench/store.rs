//! Measures reads from an object store, compared with s5cmd.

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::{Cluster, Node};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, Lab, Shape, run_all};
use dfnode_tests::stores::{ENDPOINT, Kind, Store};

use crate::figures::{Report, float, length, median};
use crate::memory::prepare_transfer;

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// The size of the large object.
    #[arg(long, default_value = "1GB")]
    object: ByteSize,
    /// The number of files in the folder.
    #[arg(long, default_value_t = 2000)]
    files: u64,
    /// The size of each.
    #[arg(long, default_value = "50KB")]
    file: ByteSize,
    /// How many runs to take the median of.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

/// One host reads an object and a folder from MinIO, in turn with s5cmd, and the object from a stand-in with the pace of
/// S3. Then four hosts read the folder at once. Caches are empty before each run.
pub(crate) fn measure(plan: &Plan) -> Report {
    let title = format!(
        "an object of {}, and {} files of {}",
        plan.object, plan.files, plan.file
    );
    let mut report = Report::new(
        title,
        &["dfnode s", "MB/s", "s5cmd s", "dfnode / s5cmd", "worst"],
    );
    let keys: Vec<_> = (0..plan.files)
        .map(|index| format!("folder/{index:05}"))
        .collect();
    let contents: Vec<_> = (0..plan.files)
        .map(|seed| noise(seed, length(plan.file)))
        .collect();
    let folder: Vec<_> = keys
        .iter()
        .zip(&contents)
        .map(|(key, content)| (&**key, &content[..]))
        .collect();
    let folder_bytes = plan.files * plan.file.0;
    for kind in [Kind::Minio, Kind::PacedS3] {
        let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
        let (store, cluster) = (Store::start(&lab, kind), Cluster::start(&lab));
        let node = &cluster.nodes()[0];
        store.put(&[("object", &noise(0, length(plan.object)))]);
        let row = compare(plan, (&store, node), ["object", "object"], plan.object.0);
        report.row(&format!("the object, {kind:?}"), row);
        if kind == Kind::Minio {
            store.put(&folder);
            report.row(
                "the folder",
                compare(plan, (&store, node), ["folder/", "folder/*"], folder_bytes),
            );
        }
    }
    let lab = Lab::new(4, Shape::Unshaped, Shape::Unshaped);
    let (store, cluster) = (Store::start(&lab, Kind::Minio), Cluster::start(&lab));
    store.put(&folder);
    let before = lab.source().counters();
    let get = |node| Job::new(store.shell(node, "dfnode get $URL/folder/ --json"));
    let mut read = 0;
    for done in run_all(cluster.nodes().iter().map(get).collect()) {
        let files = done.expect_success("get").stdout.lines();
        let files = files.map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        read += files
            .map(|file| file["from_source"].as_u64().unwrap())
            .sum::<u64>();
    }
    let sent = lab.source().counters().since(before).sent_bytes;
    report.fact(
        "copies of the folder for four hosts",
        float(read) / float(folder_bytes),
    );
    report.fact(
        "the same by the link, with listings and heads",
        float(sent) / float(folder_bytes),
    );
    report
}

fn compare(
    plan: &Plan,
    (store, node): (&Store<'_>, &Node<'_>),
    keys: [&str; 2],
    bytes: u64,
) -> Vec<Option<f64>> {
    let [ours, theirs] = keys;
    let slash = if ours.ends_with('/') { "/" } else { "" };
    let scripts = [
        format!("dfnode get -q $URL/{ours} -o out"),
        format!("s5cmd --log error --endpoint-url {ENDPOINT} cp \"$URL/{theirs}\" out{slash}"),
    ];
    let time = |script: &String| {
        store.run(node, "dfnode rm --all; rm -rf out");
        prepare_transfer(node.program(), 2 * bytes);
        store.run(node, script).took().as_secs_f64()
    };
    let runs: Vec<_> = (0..plan.runs)
        .map(|_| scripts.each_ref().map(time))
        .collect();
    let of = |figure: fn(&[f64; 2]) -> f64| runs.iter().map(figure).collect::<Vec<_>>();
    let (ours, ratios) = (median(of(|run| run[0])), of(|run| run[0] / run[1]));
    let figures = [
        ours,
        float(bytes) / ours / 1e6,
        median(of(|run| run[1])),
        median(ratios.clone()),
    ];
    figures
        .into_iter()
        .map(Some)
        .chain([ratios.into_iter().reduce(f64::max)])
        .collect()
}
