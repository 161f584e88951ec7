//! The commands, flags, routes and chart values of 0.5.0 still exist. They include those of the earlier releases.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use dfnode_testkit::skip::skip;
use dfnode_tests::releases::{Released, SIXTH};
use serde_json::Value;

use super::SETTINGS;
use crate::fixture::Node;
use crate::mixed;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const CHART_SCHEMA: &str = "charts/dfnode/values.schema.json";

#[test]
fn released_flags_and_routes_still_exist() {
    let Some(released) = Released::find(SIXTH) else {
        return;
    };
    let cluster = mixed::start(&released, SETTINGS);
    let [new, old] = cluster.each();
    expect_kept(&flags(old), &flags(new), "dfnode-has.1 --wait");
    let api = |node: &Node| keys(node.api("/api/v1/openapi.json", &[]).1.as_bytes());
    expect_kept(&api(old), &api(new), ".paths./api/v1/jobs.post");
}

#[test]
fn released_chart_values_still_exist() {
    let mut git = Command::new("git");
    git.args(["-C", REPOSITORY, "show", &format!("{SIXTH}:{CHART_SCHEMA}")]);
    let Some(old) = git.output().ok().filter(|it| it.status.success()) else {
        skip(&format!("needs the commit {SIXTH} in git"));
        return;
    };
    let new = fs::read(Path::new(REPOSITORY).join(CHART_SCHEMA)).unwrap();
    expect_kept(
        &keys(&old.stdout),
        &keys(&new),
        ".properties.image.properties.tag",
    );
}

/// The `example` shows that the released names were read.
fn expect_kept(old: &BTreeSet<String>, new: &BTreeSet<String>, example: &str) {
    assert!(old.contains(example), "no {example} in {old:#?}");
    let lost = old - new;
    assert!(lost.is_empty(), "{lost:#?}");
}

/// The flags in the synopsis of each command's man page.
fn flags(node: &Node) -> BTreeSet<String> {
    node.ok(&["man", "pages"]);
    let mut all = BTreeSet::new();
    for page in fs::read_dir(node.path("pages")).unwrap() {
        let page = page.unwrap();
        let text = fs::read_to_string(page.path()).unwrap().replace(r"\-", "-");
        let synopsis = text.split(".SH ").find(|it| it.starts_with("SYNOPSIS"));
        for bold in synopsis.unwrap().split(r"\fB").skip(1) {
            let (flag, _) = bold.split_once(r"\fR").unwrap();
            all.insert(format!("{} {flag}", page.file_name().display()));
        }
    }
    all
}

/// The paths of the keys in a JSON document, outside its lists.
fn keys(json: &[u8]) -> BTreeSet<String> {
    let document: Value = serde_json::from_slice(json).unwrap();
    let (mut left, mut all) = (vec![(String::new(), &document)], BTreeSet::new());
    while let Some((path, value)) = left.pop() {
        for (key, inner) in value.as_object().into_iter().flatten() {
            left.push((format!("{path}.{key}"), inner));
        }
        all.insert(path);
    }
    all
}
