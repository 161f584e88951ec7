//! `dfnode demo`: a source and a small cluster on this machine's loopback address.

mod nodes;
mod source;

use std::convert::Infallible;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::try_join_all;
use tokio::time::sleep;

pub(crate) use self::nodes::become_node;
use self::nodes::{Node, Nodes};
use self::source::Source;
use crate::exit::{Exit, ExitError};
use crate::node_commands::view::size;
use crate::{print, signals};

const MIB: u64 = 1 << 20;
/// The length of every file.
const FILE_BYTES: u64 = 32 * MIB;
/// The source's bytes per second.
const SOURCE_RATE: u64 = 16 * MIB;
/// Later downloads have these limits in turn, so that the user can watch them.
const LATER_RATES: [u64; 4] = [3 * MIB, 2 * MIB, 4 * MIB, 5 * MIB / 2];
/// A forgotten demo stops writing to the disk after this many files.
const MAX_FILES: usize = 30;
/// The time between two crowds.
const PAUSE: Duration = Duration::from_secs(1);
/// The files' paths, in turn. `#` stands for a version.
const PATHS: [&str; 4] = [
    "models/translator-v#.safetensors",
    "releases/app-1.#.tar.zst",
    "datasets/train-#.parquet",
    "images/base-#.qcow2",
];

/// Runs the demo until a signal ends it, and removes all that it made.
pub(crate) async fn command() -> Result<Exit, ExitError> {
    let mut hangups = signals::hangups()?;
    let folder = tempfile::Builder::new()
        .prefix("dfnode-demo-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
        .context("cannot make a temporary folder; name another place with TMPDIR")?;
    let mut nodes = Nodes::new(folder.path())?;
    let outcome = tokio::select! {
        biased;
        () = signals::shutdown_requested() => Ok(Exit::Ok),
        _ = hangups.recv() => Ok(Exit::Ok),
        Err(failure) = Box::pin(play(&mut nodes)) => Err(failure),
    };
    nodes.stop().await;
    let removal = format!("cannot remove {}", folder.path().display());
    folder.close().context(removal)?;
    outcome
}

async fn play(nodes: &mut Nodes) -> Result<Infallible, ExitError> {
    let source = Source::start(FILE_BYTES, SOURCE_RATE).await?;
    print::line("Starting a source and a cluster on this machine, in a temporary folder.")?;
    let console = nodes.start().await?;
    let hosts = nodes.all();
    print::line(format!(
        "{} hosts download the same {} at once, from a source that sends {}/s.\n",
        hosts.len(),
        size(FILE_BYTES),
        size(SOURCE_RATE),
    ))?;
    let (received, seconds) = crowd(hosts, &source, 0).await?;
    print::line(comparison(received, source.sent_bytes(), seconds))?;
    print::line(format!(
        "Console: http://{console}/\nIts token, to sign in: {}\n\nMore downloads follow, to watch there. Ctrl-C stops and removes everything.",
        nodes.grant_token().await?
    ))?;
    for number in 1..MAX_FILES {
        sleep(PAUSE).await;
        // The user may block a file or kill a node, to see what the console says.
        if let Err(failure) = crowd(hosts, &source, number).await {
            print::note(format!("{:#}", failure.error));
        }
    }
    print::line("That was the last download. The console stays until Ctrl-C.")?;
    std::future::pending().await
}

/// Downloads file `number` on all hosts. Returns the total bytes, and the seconds that the slowest host took.
async fn crowd(hosts: &[Node], source: &Source, number: usize) -> Result<(u64, f64), ExitError> {
    let version = (number / PATHS.len() + 1).to_string();
    let url = source.url(&PATHS[number % PATHS.len()].replace('#', &version))?;
    let rates = LATER_RATES.into_iter().cycle().skip(number);
    let download =
        |(host, rate)| Box::pin(Node::download(host, &url, (number > 0).then_some(rate)));
    let all = try_join_all(hosts.iter().zip(rates).map(download)).await?;
    let seconds = all.iter().map(|it| it.seconds).fold(0.0, f64::max);
    Ok((all.iter().map(|it| it.bytes).sum(), seconds))
}

/// Says what the hosts got against what the source sent, each with a bar.
fn comparison(received: u64, sent: u64, seconds: f64) -> String {
    const BAR_CELLS: u64 = 36;
    let bar = |bytes: u64| {
        let cells = bytes * BAR_CELLS / received.max(sent).max(1);
        "#".repeat(cells.try_into().unwrap_or_default())
    };
    format!(
        "  the hosts got    {:>10}  {}\n  the source sent  {:>10}  {}\n\n\
         That took {seconds:.1} s. By itself the source needs {} s to send that much.\n",
        size(received),
        bar(received),
        size(sent),
        bar(sent),
        received / SOURCE_RATE,
    )
}
