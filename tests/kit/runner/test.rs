//! Names a test, and lists those of a suite.

use std::process::{Command, Stdio};
use std::{env, io};

/// The tests that start first, in this order, so that a run does not end by waiting for one of them.
const LONGEST: &str = include_str!("longest.txt");

pub(crate) struct Test {
    /// The folder of its package, in which it runs.
    pub(crate) folder: String,
    pub(crate) program: String,
    pub(crate) name: String,
}

impl Test {
    /// Asks the libtest `program` for the tests that `selection` matches.
    pub(crate) fn list(program: &str, selection: &[String]) -> io::Result<Vec<Self>> {
        let folder = env::current_dir()?;
        let mut command = Command::new(program);
        command.args(["--list", "--format=terse"]).args(selection);
        let listed = command.stderr(Stdio::inherit()).output()?;
        let text = String::from_utf8_lossy(&listed.stdout);
        let tests = text.lines().map(|line| {
            Some(Self {
                folder: folder.to_str()?.to_owned(),
                program: program.to_owned(),
                name: line.strip_suffix(": test")?.to_owned(),
            })
        });
        let tests = tests
            .collect::<Option<_>>()
            .filter(|_| listed.status.success());
        tests.ok_or_else(|| io::Error::other(format!("{program} does not list its tests")))
    }

    pub(crate) fn to_line(&self) -> String {
        format!("{}\t{}\t{}\n", self.folder, self.program, self.name)
    }

    pub(crate) fn from_line(line: &str) -> io::Result<Self> {
        let parts: Vec<_> = line.split('\t').map(str::to_owned).collect();
        let [folder, program, name] = parts
            .try_into()
            .map_err(|_| io::Error::other(format!("{line:?} names no test")))?;
        Ok(Self {
            folder,
            program,
            name,
        })
    }

    /// Tests of a lower rank start earlier.
    pub(crate) fn rank(&self) -> usize {
        LONGEST
            .lines()
            .take_while(|name| *name != self.name)
            .count()
    }
}
