//! Tests dfnode against the behaviours of real servers.
//!
//! ```text
//! cargo test -p dfnode-cli --test sources                                                # every row
//! DFNODE_SOURCES=range-less,gz-stored cargo test -p dfnode-cli --test sources every_server -- --nocapture
//! ```
//! Each row of [`rows`] is a small server. Its file is downloaded by one `dfnode get`, by three hosts at once, by curl
//! through the proxy, and by curl alone, which shows what the server does without dfnode.
//! `docs/reference/sources.md` shows the table to users.
#![expect(
    clippy::unwrap_used,
    clippy::unwrap_in_result,
    clippy::disallowed_methods,
    clippy::print_stderr,
    reason = "test code, which measures real time and shows what it sees"
)]
#![expect(
    clippy::cast_precision_loss,
    reason = "what is compared is far below the 52 bits of a mantissa"
)]

mod client;
mod cluster;
mod page;
mod row;
mod rows;
mod special;
mod table;
mod tls;
mod ways;

use std::env;

use dfnode_tests::lab::has_programs;

use self::cluster::Cluster;
use self::table::Table;

/// Names the rows to run, separated by commas.
const ROWS: &str = "DFNODE_SOURCES";

#[test]
fn every_server_gives_users_what_they_expect() {
    if !has_programs(&["curl", "openssl"]) {
        return;
    }
    // Some rows have tight time limits, and the test mostly waits, so it gets the processors first if it may.
    let _ = rustix::process::nice(-5);
    let chosen = env::var(ROWS).unwrap_or_default();
    let chosen: Vec<&str> = chosen.split(',').filter(|name| !name.is_empty()).collect();
    for name in &chosen {
        assert!(rows::all().any(|row| row.name == *name), "no row {name}");
    }
    let rows: Vec<_> = rows::all()
        .filter(|row| chosen.is_empty() || chosen.contains(&row.name))
        .collect();
    let cluster = Cluster::start();
    let table = Table::fill(&cluster, &rows);
    eprintln!("{}", table.to_text());
    let faults = table.faults();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    let panics = cluster.panics();
    assert!(panics.is_empty(), "{}", panics.join("\n"));
}
