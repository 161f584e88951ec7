use std::path::Path;

use super::{CrowdRun, PlotError, plot_crowd, plot_growth};
use crate::flash_crowd::run;
use crate::scenario::Scenario;

fn small(nodes: usize, samples: bool) -> CrowdRun {
    let scenario = Scenario {
        nodes,
        file_bytes: 4_000_000,
        samples,
        ..Scenario::default()
    };
    let report = run(&scenario);
    CrowdRun { scenario, report }
}

fn assert_pictures(dir: &Path, names: &[&str]) {
    for name in names {
        let svg = std::fs::read_to_string(dir.join(name).with_extension("svg")).unwrap();
        assert!(svg.starts_with("<svg"), "{name} is an SVG");
        assert!(svg.trim_end().ends_with("</svg>"), "{name} is whole");
        let png = std::fs::read(dir.join(name).with_extension("png")).unwrap();
        assert!(png.starts_with(b"\x89PNG\r\n\x1a\n"), "{name} is a PNG");
        assert!(png.ends_with(b"IEND\xaeB`\x82"), "{name} is whole");
    }
}

#[test]
fn a_crowd_has_its_pictures() {
    let dir = tempfile::tempdir().unwrap();
    plot_crowd(&small(4, true), &dir.path().join("new")).unwrap();
    assert_pictures(&dir.path().join("new"), &["finish", "blocks"]);
}

#[test]
fn crowds_that_grow_have_their_pictures() {
    let dir = tempfile::tempdir().unwrap();
    let crowds = [small(2, false), small(4, false), small(4, false)];
    plot_growth(&crowds, dir.path()).unwrap();
    assert_pictures(dir.path(), &["time", "copies", "control", "finish"]);
}

#[test]
fn the_block_map_requires_samples() {
    let dir = tempfile::tempdir().unwrap();
    let error = plot_crowd(&small(2, false), dir.path()).unwrap_err();
    assert!(matches!(error, PlotError::Nothing { picture: "blocks" }));
}
