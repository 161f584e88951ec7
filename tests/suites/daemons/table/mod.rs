//! Every command, with every kind of target, which has arrived by every route.
//!
//! A `row` is one target that one route has brought to one host. The `cells` run each command on another host, with the
//! name that `ls` printed there, and look at the first host's disk and clients. All rows share one cluster.

mod cells;
mod row;

use std::collections::BTreeSet;
use std::{fs, thread};

use serde_json::Value;

use self::cells::{COLUMNS, Source};
use self::row::{Kind, Route, Row};
use crate::fixture::{Cluster, Node};

/// The commands that take no name of content.
const WITHOUT_TARGET: &str = "access audit ca completions config demo doctor env exec hosts key man peers reload run \
    setup share status tasks top";
/// No earlier answer of a source may stand in for one during the outage.
const SETTINGS: &str = "proxy-rule = ['source.test']\nmax-age = '0s'";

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
    let mut failed = Vec::new();
    for (command, source, cell) in COLUMNS {
        cluster.source.set_reachable(*source == Source::On);
        // A row that has failed is in no state for its later cells.
        rows = thread::scope(|scope| {
            let start = |row| {
                let name = format!("{command} of {row}, source {source:?}");
                let work = move || {
                    cell(&row);
                    row
                };
                (
                    thread::Builder::new()
                        .name(name.clone())
                        .spawn_scoped(scope, work),
                    name,
                )
            };
            let mut passed = Vec::new();
            for (thread, name) in Vec::from_iter(rows.into_iter().map(start)) {
                match thread.unwrap().join() {
                    Ok(row) => passed.push(row),
                    Err(_) => failed.push(name),
                }
            }
            passed
        });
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
    assert!(failed.is_empty(), "{failed:#?}");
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
