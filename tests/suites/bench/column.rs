//! Measures what pyarrow's query of one narrow column costs a store, with and without the proxy.

use std::fs;
use std::path::PathBuf;

use dfnode_tests::cluster::{Cluster, Options};
use dfnode_tests::lab::{Lab, Shape};
use dfnode_tests::stores::{self, ENDPOINT, Kind, Store};

use crate::figures::{Report, float};

/// Writes 40 row groups of 5 MB, of which the narrow column has about 25 KB.
const WRITE: &str = "
import os, pyarrow, pyarrow.parquet
rows = range(100_000)
table = pyarrow.table({'narrow': list(rows), 'wide': [os.urandom(2000) for _ in rows]})
pyarrow.parquet.write_table(table, 'table', row_group_size=2500, write_statistics=False)";

/// Reads that column, through the proxy that its second argument names.
const QUERY: &str = "
import sys, pyarrow.fs, pyarrow.parquet
store = pyarrow.fs.S3FileSystem(endpoint_override=sys.argv[1], proxy_options=sys.argv[2] or None)
table = pyarrow.parquet.read_table('bucket/table', columns=['narrow'], filesystem=store)
assert table['narrow'].to_pylist() == list(range(100_000))";

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// A Python with pyarrow. Default: the one that `DFNODE_FULL=1 .ci/store-tools` installs.
    #[arg(long)]
    python: Option<PathBuf>,
}

/// Each of two hosts queries once through its proxy. The bytes include all headers.
pub(crate) fn measure(plan: &Plan) -> Report {
    let title = "one narrow column of a table of 200 MB".to_owned();
    let mut report = Report::new(title, &["KB", "requests"]);
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let options = Options {
        run: vec!["--store".to_owned(), ENDPOINT.to_owned()],
        ..Options::default()
    };
    let (store, cluster) = (
        Store::start(&lab, Kind::PacedS3),
        Cluster::start_with(&lab, &options),
    );
    let python = plan
        .python
        .clone()
        .unwrap_or_else(|| stores::tool("data/bin/python"));
    let (python, nodes) = (python.display(), cluster.nodes());
    store.run(&nodes[0], &format!("{python} -c \"{WRITE}\""));
    store.put(&[(
        "table",
        &fs::read(nodes[0].host().dir().join("table")).unwrap(),
    )]);
    let proxy = "http://127.0.0.1:65001";
    for (name, host, proxy) in [
        ("pyarrow", 0, ""),
        ("first host", 0, proxy),
        ("second host", 1, proxy),
    ] {
        let (before, seen) = (lab.source().counters(), store.log().lines().count());
        store.run(
            &nodes[host],
            &format!("{python} -c \"{QUERY}\" {ENDPOINT} '{proxy}'"),
        );
        let sent = lab.source().counters().since(before).sent_bytes;
        let requests = (store.log().lines().count() - seen) as u64;
        report.row(name, vec![Some(float(sent) / 1e3), Some(float(requests))]);
    }
    report
}
