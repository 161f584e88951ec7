//! Every command, with every kind of target, which has arrived by every route.
//!
//! A `row` is one target that one route has brought to one host. The `cells` run each command on another host, with the
//! name that `ls` printed there, and look at the first host's disk and clients. All rows share one cluster.

mod cells;
mod row;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{fs, thread};

use parking_lot::Mutex;
use serde_json::Value;

use self::cells::{COLUMNS, Source};
use self::row::{Kind, Route, Row};
use crate::fixture::{Cluster, Node};

/// The commands that take no name of content.
const WITHOUT_TARGET: &str = "access audit ca completions config csi demo doctor env exec hosts key man peers reload run \
    setup share status tasks top";
const SETTINGS: &str = "proxy-rule = ['source.test']";
/// The number of cells that run at once.
const WORKERS: usize = 4;

#[test]
fn every_command_takes_every_name() {
    let cluster = Cluster::start(&[SETTINGS; 3]);
    let all = Kind::ALL
        .into_iter()
        .flat_map(|kind| Route::ALL.map(|route| (kind, route)));
    let possible = all.filter(|(kind, route)| kind.arrives_by(*route));
    let mut rows: Vec<_> = possible
        .map(|(kind, route)| Row::publish(&cluster, "x", kind, route))
        .collect();
    let bystanders = bystanders(&cluster);
    let (failed, mut before) = (Mutex::new(Vec::new()), &Source::On);
    for (command, source, cell) in COLUMNS {
        if std::mem::replace(&mut before, source) != source {
            switch(&cluster, *source == Source::On);
        }
        // A row that has failed is in no state for its later cells.
        let (waiting, passed) = (Mutex::new(rows), Mutex::new(Vec::new()));
        let next = || waiting.lock().pop();
        let work = || {
            while let Some(row) = next() {
                match catch_unwind(AssertUnwindSafe(|| cell(&row))) {
                    Ok(()) => passed.lock().push(row),
                    Err(_) => failed
                        .lock()
                        .push(format!("{command} of {row}, source {source:?}")),
                }
            }
        };
        thread::scope(|scope| {
            for _ in 0..WORKERS {
                scope.spawn(work);
            }
        });
        rows = passed.into_inner();
        for it in &bystanders {
            assert!(
                !it.on_disk(it.holder).contains(&false),
                "{command} took {}",
                it.typed
            );
        }
    }
    let jobs = cluster.nodes[0].json(&["jobs"]);
    for it in bystanders.iter().filter(|it| it.route == Route::Job) {
        let mut all = jobs.as_array().unwrap().iter();
        assert!(
            all.any(|job| job["names"].to_string().contains(&it.word)),
            "{it} is unpinned"
        );
    }
    let failed = failed.into_inner();
    assert!(failed.is_empty(), "{failed:#?}");
}

/// Switches all sources. During an outage, no earlier answer of theirs counts as fresh.
fn switch(cluster: &Cluster, is_on: bool) {
    cluster.source.set_reachable(is_on);
    let max_age = if is_on { "1m" } else { "0s" };
    for node in &cluster.nodes {
        node.configure(&format!("{SETTINGS}\nmax-age = '{max_age}'"));
        node.ok(&["reload"]);
    }
}

/// A cached and a pinned target at each source, which no command names and none may touch.
fn bystanders(cluster: &Cluster) -> Vec<Row<'_>> {
    let pair = |kind| {
        let [cached, pinned] =
            [Route::Proxy, Route::Job].map(|it| Row::publish(cluster, "y", kind, it));
        cached.arrive();
        pinned.job("pin", &pinned.typed, pinned.holder);
        [cached, pinned]
    };
    [Kind::WebFile, Kind::Object, Kind::Model, Kind::ImageByTag]
        .into_iter()
        .flat_map(pair)
        .collect()
}

#[test]
fn no_command_or_kind_lacks_its_cells() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let known = COLUMNS
        .iter()
        .map(|it| it.0)
        .chain(WITHOUT_TARGET.split(' '));
    assert_eq!(commands(node), known.map(str::to_owned).collect());

    let api: Value = serde_json::from_str(&node.api("/api/v1/openapi.json", &[]).1).unwrap();
    let kinds = api["components"]["schemas"]["Kind"]["oneOf"]
        .as_array()
        .unwrap();
    let kinds: BTreeSet<_> = kinds
        .iter()
        .map(|it| it["const"].as_str().unwrap())
        .collect();
    assert_eq!(kinds, Kind::ALL.map(Kind::word).into());
}

/// The commands that have a man page.
fn commands(node: &Node) -> BTreeSet<String> {
    node.ok(&["man", "pages"]);
    let pages = fs::read_dir(node.path("pages")).unwrap();
    let names = pages.map(|page| page.unwrap().file_name().into_string().unwrap());
    names
        .filter_map(|name| {
            Some(
                name.strip_prefix("dfnode-")?
                    .split(['-', '.'])
                    .next()?
                    .to_owned(),
            )
        })
        .collect()
}
