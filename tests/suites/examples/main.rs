//! The manual's tests: every `console` block shows what its commands print, and every link leads somewhere.
//!
//! The pages are read at run time. tests/README.md says how a page asks for its lab. This writes changed outputs anew:
//!
//! ```sh
//! sudo -E env "PATH=$PATH" DFNODE_WRITE_PAGE=1 cargo test --workspace --test examples
//! ```
#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::print_stderr,
    reason = "test code outside the node: it measures real time and prints progress"
)]

mod links;
mod markdown;
mod output;
mod page;
mod reader;
mod shell;
mod site;

use std::num::NonZeroUsize;
use std::time::Instant;
use std::{env, fs, thread};

use dfnode_tests::lab::share_turn;
use dfnode_tests::stores::has_tools;
use parking_lot::Mutex;

use self::page::Page;
use self::reader::Mode;

/// Selects pages by their paths from the repository's root, with commas between them.
const PAGES: &str = "DFNODE_PAGES";
/// Makes the test replace the outputs that differ.
const WRITE: &str = "DFNODE_WRITE_PAGE";
/// A page spends about half of its time waiting.
const PAGES_PER_PROCESSOR: usize = 2;

#[test]
fn every_console_block_can_be_run() {
    let pages = markdown::pages();
    let faults = pages.iter().filter_map(|path| Page::read(path).err());
    let faults: Vec<_> = faults.collect();
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn every_example_prints_what_its_page_shows() {
    let Some(_turn) = share_turn(&site::PROGRAMS) else {
        return;
    };
    if !has_tools() {
        return;
    }
    let mode = env::var_os(WRITE).map_or(Mode::Compare, |_| Mode::Write);
    let paths = env::var(PAGES).map_or_else(
        |_| markdown::pages(),
        |list| list.split(',').map(str::to_owned).collect(),
    );
    let (waiting, faults) = (Mutex::new(paths.iter()), Mutex::new(Vec::new()));
    let next = || waiting.lock().next();
    let processors = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    thread::scope(|scope| {
        for _ in 0..processors * PAGES_PER_PROCESSOR {
            scope.spawn(|| {
                while let Some(path) = next() {
                    let found = Page::read(path).map_or_else(|it| vec![it], |it| test(&it, mode));
                    faults.lock().extend(found);
                }
            });
        }
    });
    let faults = faults.into_inner();
    assert!(
        faults.is_empty(),
        "{}\n\nIf a new output is right, run this test with {WRITE}=1 {PAGES}=PAGE.",
        faults.join("\n\n")
    );
}

#[test]
fn a_changed_output_fails_until_written_anew() {
    let Some(_turn) = share_turn(&site::PROGRAMS) else {
        return;
    };
    let text = "<!-- test lab: -->
```console
peer-a$ echo took 5 s
took 1 s
peer-b$ echo on $(hostname) as $USER
on peer-a as alice
```
";
    let faults = |text: &str| {
        let page = Page::parse("page.md", text).unwrap();
        reader::follow(&page, Mode::Compare).faults
    };
    let found = faults(text);
    assert!(
        matches!(&found[..], [only] if only.contains("+ on peer-b as alice")),
        "{found:?}"
    );
    let page = Page::parse("page.md", text).unwrap();
    let written = page.with_outputs(&reader::follow(&page, Mode::Write).outputs);
    assert_eq!(written, text.replace("on peer-a", "on peer-b"));
    let found = faults(&written.replace("5 s", "5 s; false"));
    assert!(
        matches!(&found[..], [only] if only.contains("exited with 1")),
        "{found:?}"
    );
}

/// Runs the commands of `page`, and returns its faults.
fn test(page: &Page, mode: Mode) -> Vec<String> {
    if page.steps.is_empty() {
        return Vec::new();
    }
    let began = Instant::now();
    let mut findings = reader::follow(page, mode);
    let (path, count) = (&page.path, findings.outputs.len());
    eprintln!("{path} took {:.0?}", began.elapsed());
    if count > 0 && markdown::read(path) != page.text {
        let fault = format!("{path} was edited while its commands ran, so it was not written");
        findings.faults.push(fault);
    } else if count > 0 {
        let text = page.with_outputs(&findings.outputs);
        fs::write(markdown::repository().join(path), text).unwrap();
        eprintln!("{path}: outputs written anew: {count}");
    }
    findings.faults
}
