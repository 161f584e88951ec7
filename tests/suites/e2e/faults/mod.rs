//! The failure matrix: one row per fault, one column per guarantee, on real processes and shaped links.
//!
//! ```text
//! DFNODE_FULL=1 cargo test -p dfnode-cli --test e2e every_promise -- --nocapture      # every row
//! DFNODE_FAULTS=suspended,loss-5 cargo test -p dfnode-cli --test e2e every_promise -- --nocapture
//! ```
//! Six hosts download one file at once; the fault starts once a quarter of it has left the source. Without either
//! variable the few rows run that no other test covers.

mod disks;
mod hosts;
mod members;
mod network;
mod scene;
mod sources;
mod table;

use std::env;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use dfnode_tests::disks::Disk;
use dfnode_tests::lab::take_turn;
use dfnode_tests::sizes::full;

use self::scene::Scene;
use self::table::{Row, Table};

/// Names the rows to run, separated by commas.
const ROWS: &str = "DFNODE_FAULTS";
/// The name of the baseline row, which has no fault.
const NONE: &str = "none";
/// The copies that the source may send, headers included, if the fault causes no extra reads.
const ONE_COPY: f64 = 1.08;
/// The part of a copy that a host may have in flight from the source when it dies: two extents of 4 MiB.
const IN_FLIGHT: f64 = 0.42;
/// The limit if, in addition, one host must fetch the whole file from the source.
const EXTRA_COPY: f64 = ONE_COPY + IN_FLIGHT + 1.0;
/// The default for the delay that a fault may cause.
const SOON: Duration = Duration::from_secs(4);

/// A fault, and the guarantees that must hold despite it.
struct Fault {
    name: &'static str,
    /// The description for the table.
    what: &'static str,
    /// The file's path on the faulty source. If empty, nginx serves the file.
    path: &'static str,
    /// The version of the source's content that is right: see [`dfnode_tests::servers::fault_source::content`].
    version: u64,
    /// Extra arguments of every `dfnode get`.
    arguments: fn(&Scene<'_>) -> Vec<String>,
    /// The `DFNODE_TEST_FAULT` of the second host.
    lie: Option<&'static str>,
    /// Runs before the nodes start.
    before: fn(&Scene<'_>) -> Option<Disk>,
    /// Runs once the source has sent a quarter of the file.
    strike: Option<fn(&mut Scene<'_>)>,
    /// Runs after all downloads.
    after: fn(&mut Scene<'_>),
    /// The hosts that the fault hits directly. Their results are not checked.
    struck: &'static [usize],
    /// The exit code that all others end with.
    code: i32,
    /// Copies that may leave the source.
    copies: f64,
    /// How much later than without the fault the last host may be done.
    late: Duration,
    /// Whether the second host must be isolated by somebody.
    isolates: bool,
    /// Whether it runs in the small size.
    is_small: bool,
}

impl Fault {
    const fn new(name: &'static str, what: &'static str) -> Self {
        Self {
            name,
            what,
            path: "",
            version: 0,
            arguments: |_| Vec::new(),
            lie: None,
            before: |_| None,
            strike: None,
            after: |_| (),
            struck: &[],
            code: 0,
            copies: ONE_COPY,
            late: SOON,
            isolates: false,
            is_small: false,
        }
    }

    /// A fault of the source, selected by `path`.
    const fn at_source(name: &'static str, what: &'static str, path: &'static str) -> Self {
        Self {
            path,
            ..Self::new(name, what)
        }
    }

    const fn strikes(self, strike: fn(&mut Scene<'_>)) -> Self {
        Self {
            strike: Some(strike),
            ..self
        }
    }

    /// Expects the second version, because no host can get all of the first.
    const fn changes(self) -> Self {
        Self { version: 1, ..self }
    }

    const fn then(self, after: fn(&mut Scene<'_>)) -> Self {
        Self { after, ..self }
    }

    const fn prepared(self, before: fn(&Scene<'_>) -> Option<Disk>) -> Self {
        Self { before, ..self }
    }

    const fn with(self, arguments: fn(&Scene<'_>) -> Vec<String>) -> Self {
        Self { arguments, ..self }
    }

    const fn struck(self, struck: &'static [usize]) -> Self {
        Self { struck, ..self }
    }

    const fn ends_with(self, code: i32) -> Self {
        Self { code, ..self }
    }

    const fn copies(self, copies: f64) -> Self {
        Self { copies, ..self }
    }

    const fn late(self, seconds: u64) -> Self {
        Self {
            late: Duration::from_secs(seconds),
            ..self
        }
    }

    const fn small(self) -> Self {
        Self {
            is_small: true,
            ..self
        }
    }

    /// Makes the second host send wrong data, and expects it to be isolated.
    const fn lies(self, lie: &'static str) -> Self {
        Self {
            lie: Some(lie),
            isolates: true,
            ..self
        }
    }
}

fn all() -> Vec<Fault> {
    let none = Fault::new(NONE, "nothing fails").small();
    [
        vec![none],
        hosts::faults(),
        network::faults(),
        sources::faults(),
        members::faults(),
        disks::faults(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// The rows that are requested; the first is always the one without a fault.
fn asked() -> Vec<Fault> {
    let names = env::var(ROWS).ok();
    let names: Option<Vec<&str>> = names.as_ref().map(|names| names.split(',').collect());
    let mut all = all();
    for name in names.iter().flatten() {
        let known = all.iter().any(|fault| fault.name == *name);
        assert!(known, "{ROWS}: there is no fault {name}");
    }
    all.retain(|fault| match &names {
        Some(names) => fault.name == NONE || names.contains(&fault.name),
        None => full() || fault.is_small,
    });
    all
}

#[test]
fn every_promise_holds_under_every_fault() {
    let Some(_turn) = take_turn(&["nginx", "ss", "iptables", "mount", "umount"]) else {
        return;
    };
    let mut table = Table::default();
    for fault in asked() {
        let outcome = catch_unwind(AssertUnwindSafe(|| scene::play(&fault)));
        let row = Row::judge(
            &fault,
            outcome.map_err(|panic| said(panic.as_ref())),
            table.usual(),
        );
        eprintln!("{}", row.in_a_line());
        table.push(row);
    }
    eprintln!("{}", table.to_text());
    let red = table.red();
    assert!(red.is_empty(), "{red:#?}");
}

/// Returns a panic's message.
fn said(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .unwrap_or_default()
}
