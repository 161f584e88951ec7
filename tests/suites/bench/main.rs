//! Benchmarks on shaped links, compared with curl, libtorrent and docker.
//!
//! ```text
//! cargo test --release -p dfnode-cli --test bench -- flash-crowd --hosts 8 --mbit 100 --file 100MB
//! ```
#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::print_stderr,
    clippy::print_stdout,
    reason = "a program for people, outside the node: it measures real time and prints"
)]

mod bystanders;
mod cache;
mod catalogue;
mod column;
mod delta;
mod disks;
mod figures;
mod files;
mod flash_crowd;
mod fleet;
mod folder;
mod idle;
mod many;
mod memory;
mod model;
mod network;
mod no_room;
mod paced;
mod pair;
mod picture;
mod proxy;
mod pull;
mod share;
mod shared_image;
mod sites;
mod small;
mod store;
mod torrent;
mod view;

use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser};
use dfnode_tests::{binary, browser, engines, lab, registries};

/// Measures dfnode on a lab of network namespaces. Needs root, iproute2, nginx and curl.
#[derive(Parser)]
#[command(name = "bench")]
struct Arguments {
    /// The benchmark to run.
    #[command(subcommand)]
    what: Benchmark,
    /// Print one JSON object instead of a table.
    #[arg(long, global = true)]
    json: bool,
    /// Measure this build of dfnode instead of the one that cargo built.
    #[arg(long, global = true, value_name = "PATH", value_parser = |path: &str| std::fs::canonicalize(path))]
    program: Option<PathBuf>,
}

#[derive(clap::Subcommand)]
enum Benchmark {
    /// All hosts ask for one file at once: dfnode, curl and libtorrent against the bound.
    FlashCrowd(flash_crowd::Plan),
    /// Up to 200 daemons on slowed clocks get an image or a file, compared with curl. Needs rustc.
    Fleet(fleet::Plan),
    /// Daemons at distant sites behind slow uplinks get the same content, compared with curl. Needs rustc and python3.
    Sites(sites::Plan),
    /// All hosts ask for an image's layers, or many small files, through their proxies and directly.
    Files(files::Plan),
    /// A file of one block that a neighbour holds, compared with curl from nginx.
    Small(small::Plan),
    /// A folder of small files that a neighbour holds, compared with curl or `hf` from a distant source.
    Folder(folder::Plan),
    /// A shared file or folder goes from one host to all others, against the bound.
    Share(share::Plan),
    /// An image without a registry is imported, and all other hosts pull it, against the bound.
    SharedImage(shared_image::Plan),
    /// One big file between two nodes over an unshaped link, compared with nginx and curl.
    Pair(pair::Plan),
    /// All hosts pull an image with docker at once: through the nodes, and directly.
    Pull(pull::Plan),
    /// Hosts with slow disks get an image or a file: through the nodes, and directly. Needs cgroup v1.
    Disks(disks::Plan),
    /// Hosts without room, and hosts with room, pull the layers of an image that another host has.
    NoRoom(no_room::Plan),
    /// Measures the latency that the proxy adds, and its throughput for cached blobs.
    Proxy(proxy::Plan),
    /// Measures an idle cluster: traffic, memory, and the time to detect a failure.
    Idle(idle::Plan),
    /// Measures the CPU time that a download costs uninvolved members.
    Bystanders(bystanders::Plan),
    /// Measures the cost of one more small file on a node with many cached files.
    Cache(cache::Plan),
    /// Measures `has` and the memory of a node with a large folder and many images.
    Catalogue(catalogue::Plan),
    /// Measures the memory and time of one node with many downloads at once.
    Many(many::Plan),
    /// An object and a folder from MinIO, compared with s5cmd. Needs .ci/store-tools.
    Store(store::Plan),
    /// A file, a layer and shards from a store that limits each connection. Needs aria2 and .ci/store-tools.
    Paced(paced::Plan),
    /// pyarrow reads one narrow column of a table in a store, with and without the proxy.
    Column(column::Plan),
    /// All hosts download a model with `hf` or boto3: directly, and through the nodes. Needs .ci/store-tools.
    Model(model::Plan),
    /// The view of a large cluster: its time, also with stopped nodes, and what an open page costs.
    View(view::Plan),
    /// All hosts download two versions of a model, of which the second travels as deltas.
    Delta(delta::Plan),
    /// Takes the manual's picture of the console. Needs chromium and chromedriver.
    Picture(picture::Plan),
}

fn main() {
    dfnode_tests::run_helper_if_requested();
    let arguments = Arguments::parse();
    if let Some(program) = &arguments.program {
        binary::select_dfnode(program);
    }
    if let Benchmark::FlashCrowd(plan) = &arguments.what
        && let Err(why) = plan.check()
    {
        Arguments::command()
            .error(ErrorKind::ArgumentConflict, why)
            .exit();
    }
    let programs = match &arguments.what {
        Benchmark::Pull(_) | Benchmark::Disks(_) | Benchmark::Proxy(_) => {
            [&engines::PROGRAMS[..], &registries::PROGRAMS].concat()
        }
        Benchmark::NoRoom(_) => registries::PROGRAMS.to_vec(),
        Benchmark::FlashCrowd(plan) => plan.programs(),
        Benchmark::Fleet(_) => vec!["nginx", "curl", "rustc"],
        Benchmark::Sites(_) => vec!["nginx", "curl", "rustc", "python3"],
        Benchmark::Picture(_) => browser::PROGRAMS.to_vec(),
        Benchmark::Store(_) | Benchmark::Column(_) => vec!["python3"],
        Benchmark::Paced(_) => vec!["python3", "curl", "aria2c"],
        Benchmark::Model(_) => vec!["python3", "nginx"],
        Benchmark::Folder(_) => vec!["python3", "nginx", "curl"],
        Benchmark::Files(_)
        | Benchmark::Delta(_)
        | Benchmark::Small(_)
        | Benchmark::Share(_)
        | Benchmark::SharedImage(_)
        | Benchmark::Pair(_)
        | Benchmark::Idle(_)
        | Benchmark::Bystanders(_)
        | Benchmark::Cache(_)
        | Benchmark::Catalogue(_)
        | Benchmark::View(_)
        | Benchmark::Many(_) => {
            vec!["nginx", "curl"]
        }
    };
    let Some(_turn) = lab::take_turn(&programs) else {
        std::process::exit(1)
    };
    let report = match arguments.what {
        Benchmark::FlashCrowd(plan) => flash_crowd::measure(&plan),
        Benchmark::Fleet(plan) => fleet::measure(&plan),
        Benchmark::Sites(plan) => sites::measure(&plan),
        Benchmark::Files(plan) => files::measure(&plan),
        Benchmark::Small(plan) => small::measure(&plan),
        Benchmark::Folder(plan) => folder::measure(&plan),
        Benchmark::Share(plan) => share::measure(&plan),
        Benchmark::SharedImage(plan) => shared_image::measure(&plan),
        Benchmark::Pair(plan) => pair::measure(&plan),
        Benchmark::NoRoom(plan) => no_room::measure(&plan),
        Benchmark::Pull(plan) => pull::measure(&plan),
        Benchmark::Disks(plan) => disks::measure(&plan),
        Benchmark::Proxy(plan) => proxy::measure(&plan),
        Benchmark::Idle(plan) => idle::measure(&plan),
        Benchmark::Bystanders(plan) => bystanders::measure(&plan),
        Benchmark::Catalogue(plan) => catalogue::measure(&plan),
        Benchmark::Cache(plan) => cache::measure(&plan),
        Benchmark::Many(plan) => many::measure(&plan),
        Benchmark::Store(plan) => store::measure(&plan),
        Benchmark::Column(plan) => column::measure(&plan),
        Benchmark::Paced(plan) => paced::measure(&plan),
        Benchmark::Model(plan) => model::measure(&plan),
        Benchmark::View(plan) => view::measure(&plan),
        Benchmark::Delta(plan) => delta::measure(&plan),
        Benchmark::Picture(plan) => picture::take(&plan),
    };
    if arguments.json {
        println!("{}", report.to_json());
    } else {
        print!("{}", report.to_text());
    }
}
