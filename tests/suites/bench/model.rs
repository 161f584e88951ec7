//! All hosts download a model with an unchanged client: directly, and through their nodes.

use std::fs;
use std::time::Duration;

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, run_all};
use dfnode_tests::stores::{KEY_ID, Kind, SECRET, Store};
use dfnode_tests::tools::{HUB, S3, Site, exec, expect_success, home, shell};

use crate::figures::{Report, float, length, median};
use crate::memory::prepare_transfer;
use crate::network::Network;

/// The user who downloads.
const USER: &str = "user";
const TIMEOUT: Duration = Duration::from_mins(30);
/// The host's trust store, which the clients do not read by default.
const TRUST_STORE: &str = "/etc/ssl/certs/ca-certificates.crt";
/// A client prints one of these for each request that it repeats.
const RETRY_SIGNS: [&str; 3] = ["Retrying ", "Retry needed", "Trying to resume"];

/// Downloads the objects that its arguments name, one after the other. boto3 reports retries only in its debug log.
const BOTO3: &str = r#"
import sys, boto3
for name in ["botocore.retryhandler", "botocore.retries", "s3transfer.download"]:
    boto3.set_stream_logger(name)
client = boto3.client("s3")
for key in sys.argv[1:]:
    client.download_file("bucket", key, "out/" + key)
"#;

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// The client, which decides the source.
    #[arg(long, value_enum, default_value_t = Client::Hf)]
    client: Client,
    /// The size of the model.
    #[arg(long, default_value = "600MB")]
    size: ByteSize,
    /// The number of its files.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..))]
    shards: u16,
    /// The number of downloading hosts.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..))]
    hosts: u16,
    /// The rate of all links, both ways.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    mbit: u32,
    /// The number of runs through the nodes. The direct download, which only the source's link limits, runs once.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// The nodes' `cache-size`.
    #[arg(long)]
    cache_size: Option<ByteSize>,
    #[command(flatten)]
    network: Network,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Client {
    /// `hf download` from the hub's stand-in, with the node in `HF_ENDPOINT`.
    Hf,
    /// `dfnode get` from the same hub. The direct download uses `hf`.
    Get,
    /// boto3's `download_file` from MinIO, under `dfnode exec`. The nodes have a key.
    Boto3,
}

#[derive(Clone, Copy, Debug)]
enum Route {
    Direct,
    Node,
}

/// A file of the model.
struct Shard {
    name: String,
    content: Vec<u8>,
}

impl Client {
    fn start_source(self, site: &Site) -> Store<'_> {
        match self {
            Self::Hf | Self::Get => Store::start(site.lab(), Kind::StandIn("hf")),
            Self::Boto3 => site.minio(Kind::Minio),
        }
    }

    fn node_options(self, site: &Site) -> Options {
        let run = match self {
            Self::Hf | Self::Get => vec![format!("--hub-upstream={HUB}")],
            Self::Boto3 => [
                vec![format!("--store={S3}")],
                site.node_key("s3://bucket", S3),
            ]
            .concat(),
        };
        Options {
            run,
            ..Options::default()
        }
    }

    /// A job that downloads `shards` into the user's folder `out`.
    fn job(self, node: &Node<'_>, route: Route, shards: &[Shard]) -> Job {
        let names: Vec<_> = shards.iter().map(|shard| &*shard.name).collect();
        let names = names.join(" ");
        let command = match self {
            Self::Hf | Self::Get => "hf download owner/model --local-dir out".to_owned(),
            Self::Boto3 => format!(
                "AWS_ENDPOINT_URL={S3} AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY={SECRET} \
                 $TOOLS/boto3/bin/python -c '{BOTO3}' {names}"
            ),
        };
        let script = |variables: &str| format!("mkdir out; {variables} {command}");
        let job = match (self, route) {
            (Self::Hf | Self::Get, Route::Direct) => {
                let variables = format!("SSL_CERT_FILE={TRUST_STORE} HF_ENDPOINT={HUB}");
                shell(node, USER, &script(&variables))
            }
            (Self::Hf, Route::Node) => {
                shell(node, USER, &script("HF_ENDPOINT=http://127.0.0.1:65001/hf"))
            }
            (Self::Get, Route::Node) => shell(
                node,
                USER,
                &format!("HF_ENDPOINT={HUB} dfnode get hf://owner/model -o out"),
            ),
            (Self::Boto3, Route::Direct) => {
                shell(node, USER, &script(&format!("AWS_CA_BUNDLE={TRUST_STORE}")))
            }
            (Self::Boto3, Route::Node) => exec(node, USER, &script("")),
        };
        job.within(TIMEOUT)
    }
}

/// The results of one download by all hosts.
#[derive(Debug)]
struct Figures {
    /// From the first start to the last finish.
    seconds: f64,
    /// The bytes that the source sent on its link, divided by those of the model.
    copies: f64,
    /// The requests that the clients repeated.
    retries: usize,
}

/// Every run has new nodes with empty caches.
pub(crate) fn measure(plan: &Plan) -> Report {
    let site = Site::new(plan.hosts.into());
    let lab = site.lab();
    lab.shape_links(plan.network.link(plan.mbit));
    plan.network.select_tcp(lab);
    let _relay = plan.network.begin_delay(lab);
    let (source, _nginx) = (plan.client.start_source(&site), site.nginx());
    let shards = publish(plan, &source);
    let mut options = plan.client.node_options(&site);
    options.run.extend(
        plan.cache_size
            .map(|size| format!("--cache-size={}", size.0)),
    );

    let stopped = Cluster::prepare(lab, &options);
    // The direct download must not be the one that reads the client's program from the disk.
    let warm_up = "hf download --help; $TOOLS/boto3/bin/python -c 'import boto3'";
    let done = shell(&stopped.nodes()[0], USER, warm_up).run();
    done.expect_success(warm_up);
    let direct = download(plan, &site, &stopped, Route::Direct, &shards);
    let run = |_| {
        let cluster = Cluster::start_with(lab, &options);
        let figures = download(plan, &site, &cluster, Route::Node, &shards);
        for mut node in cluster.into_nodes() {
            node.kill();
            fs::remove_dir_all(node.data()).unwrap();
        }
        figures
    };
    let shared: Vec<_> = (0..plan.runs).map(run).collect();

    let title = format!(
        "{:?}: {} in {} files on {} hosts at {} Mbit, {}, median of {}",
        plan.client, plan.size, plan.shards, plan.hosts, plan.mbit, plan.network, plan.runs
    );
    let columns = ["s", "time x direct", "worst", "copies", "retries in all"];
    let mut report = Report::new(title, &columns);
    report.row("direct", row(&[&direct], &direct));
    report.row("dfnode", row(&Vec::from_iter(&shared), &direct));
    report
}

fn publish(plan: &Plan, source: &Store<'_>) -> Vec<Shard> {
    let shard = |index: u16| {
        let name = format!("model-{index}.safetensors");
        let content = noise(index.into(), length(plan.size) / usize::from(plan.shards));
        source.put(&[(&name, &content)]);
        Shard { name, content }
    };
    (0..plan.shards).map(shard).collect()
}

/// Has all hosts download the model at once. Then it checks and removes their files.
fn download(
    plan: &Plan,
    site: &Site,
    cluster: &Cluster<'_>,
    route: Route,
    shards: &[Shard],
) -> Figures {
    let (nodes, source) = (cluster.nodes(), site.lab().source());
    let job = |node| plan.client.job(node, route, shards);
    let jobs = nodes.iter().map(job).collect();
    // Each host writes a cache and an output.
    prepare_transfer(nodes[0].program(), 2 * u64::from(plan.hosts) * plan.size.0);
    let before = source.counters();
    let all = run_all(jobs);
    let sent = source.counters().since(before).sent_bytes;
    for (node, done) in nodes.iter().zip(&all) {
        expect_success(node, done);
        for shard in shards {
            let output = home(node, USER).join("out").join(&shard.name);
            let is_right = fs::read(&output).is_ok_and(|got| got == shard.content);
            assert!(is_right, "{} is wrong", output.display());
        }
        fs::remove_dir_all(home(node, USER)).unwrap();
    }
    let lines = all.iter().flat_map(|done| done.stderr.lines());
    let retries = lines.filter(|line| RETRY_SIGNS.iter().any(|sign| line.contains(sign)));
    let started = all.iter().map(|done| done.started).min().unwrap();
    let ended = all.iter().map(|done| done.ended).max().unwrap();
    let figures = Figures {
        seconds: (ended - started).as_secs_f64(),
        copies: float(sent) / float(plan.size.0),
        retries: retries.inspect(|line| eprintln!("{line}")).count(),
    };
    eprintln!("{route:?}: {figures:.3?}");
    figures
}

fn row(runs: &[&Figures], direct: &Figures) -> Vec<Option<f64>> {
    let seconds: Vec<_> = runs.iter().map(|run| run.seconds).collect();
    let worst = seconds.iter().copied().fold(0.0, f64::max);
    let seconds = median(seconds);
    let cells = [
        seconds,
        seconds / direct.seconds,
        worst / direct.seconds,
        median(runs.iter().map(|run| run.copies).collect()),
        float(runs.iter().map(|run| run.retries as u64).sum()),
    ];
    cells.map(Some).to_vec()
}
