//! Takes the manual's picture of the console, during `dfnode demo`.

use std::path::PathBuf;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::browser::Browser;
use dfnode_tests::lab::{Lab, Process, Shape};
use dfnode_tests::wait::wait_until;

use crate::figures::Report;

const SCREEN: (u32, u32) = (1280, 816);
/// Some of the demo's files, in their order. The picture shows the last, when the chart of traffic has filled a little.
const FILES: [&str; 5] = [
    "train-1",
    "translator-v2",
    "train-2",
    "translator-v3",
    "train-3",
];

/// The options of this command.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// The PNG file to write. Give an absolute path, because cargo changes the directory.
    path: PathBuf,
}

pub(crate) fn take(plan: &Plan) -> Report {
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let host = &lab.hosts()[0];
    let mut command = host.command(dfnode_path());
    // The demo's folder is in the lab's, and is removed with it.
    command.arg("demo").env("TMPDIR", host.dir());
    let demo = Process::start(&mut command, &host.dir().join("demo.log"));
    wait_until("the demo's start", || demo.log().contains("Ctrl-C"));
    let log = demo.log();
    let address = log.lines().find_map(|line| line.strip_prefix("Console: "));
    let browser = Browser::start(host);
    browser.emulate(SCREEN, "light");
    browser.open(address.unwrap());
    for file in FILES {
        browser.wait_for_text("#page", file);
    }
    // A host has about half of the file.
    browser.wait_for(r"/\b[56]\d\s%$/m.test(document.querySelector('#page').innerText)");
    browser.save_screen(&plan.path);
    Report::new(format!("wrote {}", plan.path.display()), &[])
}
