//! Lists the tests of one libtest program, and runs one of them.

use std::collections::{BTreeSet, VecDeque};
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{env, io};

use crate::notes;
use crate::options::Options;

pub(crate) enum Outcome {
    Passed,
    /// With what it printed.
    Failed(String),
    /// libtest has left it out because of its attribute, and says so in these words.
    Ignored(String),
    /// It has left out all or a part of its work, for lack of these.
    Lacks(BTreeSet<String>),
}

pub(crate) struct Suite<'a> {
    program: &'a str,
    options: &'a Options,
    /// Holds the tests' outputs and notes. A pipe would wait for every process that a test has left behind.
    folder: PathBuf,
    runs: AtomicUsize,
}

impl<'a> Suite<'a> {
    pub(crate) fn new(program: &'a str, options: &'a Options) -> io::Result<Self> {
        let random = RandomState::new().hash_one(program);
        let folder = env::temp_dir().join(format!("dfnode-tests-{random:x}"));
        fs::create_dir(&folder)?;
        Ok(Self {
            program,
            options,
            folder,
            runs: AtomicUsize::new(0),
        })
    }

    pub(crate) fn list(&self, selection: &[String]) -> io::Result<VecDeque<String>> {
        let mut command = Command::new(self.program);
        command.args(["--list", "--format=terse"]).args(selection);
        let listed = command.stderr(Stdio::inherit()).output()?;
        let text = String::from_utf8_lossy(&listed.stdout);
        let names = text
            .lines()
            .map(|line| line.strip_suffix(": test").map(str::to_owned));
        let names = names
            .collect::<Option<_>>()
            .filter(|_| listed.status.success());
        names.ok_or_else(|| io::Error::other(format!("{} does not list its tests", self.program)))
    }

    /// Returns `None` if the test wants to run alone and is not.
    pub(crate) fn run(&self, name: &str, is_alone: bool) -> Option<Outcome> {
        self.try_run(name, is_alone)
            .unwrap_or_else(|error| Some(Outcome::Failed(format!("cannot run it: {error}"))))
    }

    fn try_run(&self, name: &str, is_alone: bool) -> io::Result<Option<Outcome>> {
        let number = self.runs.fetch_add(1, Ordering::Relaxed);
        let paths =
            ["out", "err", "notes"].map(|kind| self.folder.join(format!("{number}.{kind}")));
        let [stdout, stderr, noted] = &paths;
        File::create(noted)?;
        let mut command = Command::new(self.program);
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

impl Drop for Suite<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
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
