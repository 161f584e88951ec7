//! `docs/reference/sources.md`: the table as users read it.
//!
//! ```text
//! DFNODE_WRITE_PAGE=1 cargo test -p dfnode-cli --test sources the_page
//! ```
//! regenerates the rows; without the variable the test compares them with [`crate::rows`].

use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs};

use crate::rows::THEMES;

/// The environment variable that makes the test write the page.
const WRITE: &str = "DFNODE_WRITE_PAGE";
/// The line that separates the introduction from the generated tables.
const START: &str = "<!-- The rest of this page is written by tests/suites/sources/page.rs. -->\n";

#[test]
fn the_page_has_the_rows_of_the_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/sources.md");
    let page = fs::read_to_string(&path).unwrap();
    let (introduction, found) = page.split_once(START).unwrap();
    let rows = rows();
    if env::var_os(WRITE).is_some() {
        fs::write(&path, format!("{introduction}{START}{rows}")).unwrap();
        return;
    }
    assert!(
        found == rows,
        "docs/reference/sources.md is outdated: run this test once with {WRITE}=1"
    );
}

fn rows() -> String {
    let mut text = String::new();
    for theme in THEMES {
        writeln!(text, "\n## {}\n", theme.title).unwrap();
        text.push_str("| case | server | result | reference |\n|---|---|---|---|\n");
        for row in theme.rows {
            writeln!(
                text,
                "| `{}` | {} | {} | {} |",
                row.name, row.server, row.expected, row.basis
            )
            .unwrap();
        }
    }
    text
}
