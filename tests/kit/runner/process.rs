//! Runs one test in a process of its own, and reads its outcome.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{env, io};

use crate::options::Options;
use crate::test::Test;
use crate::{notes, queue};

pub(crate) enum Outcome {
    Passed,
    /// With what it printed.
    Failed(String),
    /// libtest has left it out because of its attribute, and says so in these words.
    Ignored(String),
    /// It has left out all or a part of its work, for lack of these.
    Lacks(BTreeSet<String>),
}

impl Outcome {
    /// Whether root, who has the tools, may get further. A long form is one for root too.
    pub(crate) fn may_be_for_root(&self) -> bool {
        matches!(self, Self::Lacks(needs) if needs.iter().any(|need| !need.starts_with("DFNODE_FULL")))
    }
}

pub(crate) struct Cost {
    pub(crate) wall: Duration,
    /// Of the test, and of the processes that it has waited for.
    pub(crate) processor: Duration,
}

pub(crate) struct Processes<'a> {
    options: &'a Options,
    /// Holds the tests' outputs and notes. A pipe would wait for every process that a test has left behind.
    folder: PathBuf,
    runs: AtomicUsize,
    /// The processor time that earlier tests have been charged with.
    charged_millis: AtomicU64,
}

impl<'a> Processes<'a> {
    pub(crate) fn new(options: &'a Options) -> io::Result<Self> {
        let random = RandomState::new().hash_one(0);
        let folder = env::temp_dir().join(format!("dfnode-tests-{random:x}"));
        fs::create_dir(&folder)?;
        Ok(Self {
            options,
            folder,
            runs: AtomicUsize::new(0),
            charged_millis: AtomicU64::new(children_millis()),
        })
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// There is no outcome if the test wants to run alone and is not.
    pub(crate) fn run(&self, test: &Test, is_alone: bool) -> (Option<Outcome>, Cost) {
        let began = Instant::now();
        let outcome = self
            .try_run(test, is_alone)
            .unwrap_or_else(|error| Some(Outcome::Failed(format!("cannot run it: {error}"))));
        let used = children_millis();
        let charged = self.charged_millis.fetch_max(used, Ordering::Relaxed);
        let cost = Cost {
            wall: began.elapsed(),
            processor: Duration::from_millis(used.saturating_sub(charged)),
        };
        (outcome, cost)
    }

    fn try_run(&self, test: &Test, is_alone: bool) -> io::Result<Option<Outcome>> {
        let name = test.name.as_str();
        let number = self.runs.fetch_add(1, Ordering::Relaxed);
        let paths =
            ["out", "err", "notes"].map(|kind| self.folder.join(format!("{number}.{kind}")));
        let [stdout, stderr, noted] = &paths;
        File::create(noted)?;
        let mut command = Command::new(&test.program);
        // A runner that a test starts would wait for that test.
        command.current_dir(&test.folder).env_remove(queue::FOLDER);
        // With one thread, libtest would print the test's name and its output on one line.
        command.args(["--exact", name, "--nocapture", "--test-threads=2"]);
        command.args(self.options.runs_ignored.then_some("--include-ignored"));
        command
            .env(notes::FILE, noted)
            .env(notes::IS_ALONE, is_alone.to_string());
        command
            .stdin(Stdio::null())
            .stdout(File::create(stdout)?)
            .stderr(File::create(stderr)?);
        if self.options.shows_output {
            command.stderr(Stdio::inherit());
        }
        let status = command.status()?;
        let read = |path| fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let (stdout, stderr, noted) = (read(stdout)?, read(stderr)?, read(noted)?);

        let mut printed = without_frame(&stdout, name);
        if self.options.shows_output {
            print!("{printed}");
            printed.clear();
        }
        let needs: BTreeSet<_> = noted
            .lines()
            .map(|note| note.trim_start_matches("needs ").to_owned())
            .collect();
        // The exit code is not enough: the code under test may end the process.
        let result = stdout
            .rsplit_once("test result: ")
            .map_or("", |(_, result)| result);
        let ends_with = |counts| status.success() && result.starts_with(counts);
        Ok(
            if status.success() && !is_alone && needs.contains(notes::WANTS_ALONE) {
                None
            } else if ends_with("ok. 1 passed;") && needs.is_empty() {
                Some(Outcome::Passed)
            } else if ends_with("ok. 1 passed;") {
                Some(Outcome::Lacks(needs))
            } else if ends_with("ok. 0 passed; 0 failed; 1 ignored;") {
                let words = stdout.lines().find_map(|line| line.split_once(" ... "));
                Some(Outcome::Ignored(
                    words.map_or("ignored", |(_, words)| words).to_owned(),
                ))
            } else {
                Some(Outcome::Failed(format!(
                    "{printed}{stderr}its process ended with {status}"
                )))
            },
        )
    }
}

impl Drop for Processes<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Returns the processor time of the children that have ended. Linux counts it in hundredths of a second.
fn children_millis() -> u64 {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
    let user_and_system = fields
        .skip(13)
        .take(2)
        .filter_map(|ticks| ticks.parse::<u64>().ok());
    user_and_system.sum::<u64>() * 10
}

/// Removes the lines that libtest prints around the test `name`.
fn without_frame(stdout: &str, name: &str) -> String {
    let starts = [
        "test result: ",
        &format!("test {name} "),
        &format!("---- {name} "),
    ];
    let is_frame = |line: &str| {
        ["", "running 1 test", "failures:", name].contains(&line.trim())
            || starts.iter().any(|start| line.starts_with(start))
    };
    stdout
        .split_inclusive('\n')
        .filter(|line| !is_frame(line))
        .collect()
}
