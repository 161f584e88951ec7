//! Checks the relative links of all pages, with GitHub's anchors.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use regex::Regex;

use crate::markdown::{self, Part};

static TARGET: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\]\(([^)\s]+)\)").unwrap());

#[test]
fn every_relative_link_and_anchor_resolves() {
    let mut faults = Vec::new();
    for page in markdown::pages() {
        let file = markdown::repository().join(&page);
        for (number, line) in prose(&markdown::read(&page)) {
            let targets = TARGET.captures_iter(line).map(|it| it[1].to_owned());
            for target in targets.filter(|target| !resolves(&file, target)) {
                faults.push(format!("{page}:{}: {target} leads nowhere", number + 1));
            }
        }
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn a_missing_file_or_heading_does_not_resolve() {
    let folder = tempfile::tempdir().unwrap();
    let page = folder.path().join("a.md");
    let text = "# The `--all` flag, [too](b.md)\n```sh\n# comment\n```\n## Again\n## Again\n";
    fs::write(&page, text).unwrap();
    for target in ["a.md", "#the---all-flag-too", "a.md#again-1", "https://b"] {
        assert!(resolves(&page, target), "{target}");
    }
    for target in ["b.md", "#comment", "a.md#again-2", "b.md#again"] {
        assert!(!resolves(&page, target), "{target}");
    }
}

fn resolves(page: &Path, target: &str) -> bool {
    if target.contains("://") || target.starts_with("mailto:") {
        return true;
    }
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let file = match path {
        "" => page.to_owned(),
        path => page.parent().unwrap().join(path),
    };
    if anchor.is_empty() {
        return file.exists();
    }
    fs::read_to_string(file).is_ok_and(|text| anchors(&text).contains(anchor))
}

fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose(text).filter(|(_, line)| line.starts_with('#')) {
        let heading = TARGET.replace_all(line.trim_start_matches('#').trim(), "");
        let mut first = heading.to_lowercase().replace(' ', "-");
        first.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
        let (mut anchor, mut repeats) = (first.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{first}-{repeats}");
        }
    }
    anchors
}

fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let parts = markdown::parts(text).into_iter();
    parts.filter_map(|part| match part {
        Part::Prose { number, text } => Some((number, text)),
        Part::Fenced { .. } => None,
    })
}
