//! Prints results in libtest's form, with durations and a closing line that names what the ignored tests need.

use std::collections::BTreeSet;
use std::os::unix::process::parent_id;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use std::{env, fs};

use crate::options::Options;
use crate::suite::Outcome;

/// Shorter durations are not printed.
const NOTABLE: Duration = Duration::from_secs(1);

pub(crate) struct Report<'a> {
    options: &'a Options,
    began: Instant,
    passed: usize,
    ignored: usize,
    filtered_out: usize,
    /// Names and outputs.
    failures: Vec<(String, String)>,
    needs: BTreeSet<String>,
}

impl<'a> Report<'a> {
    pub(crate) fn begin(options: &'a Options, selected: usize, all: usize) -> Self {
        println!(
            "\nrunning {selected} test{}",
            if selected == 1 { "" } else { "s" }
        );
        Self {
            options,
            began: Instant::now(),
            passed: 0,
            ignored: 0,
            filtered_out: all - selected,
            failures: Vec::new(),
            needs: BTreeSet::new(),
        }
    }

    pub(crate) fn add(&mut self, name: String, outcome: Outcome, took: Duration) {
        let line = format!("test {name} ...");
        let words = match outcome {
            Outcome::Passed => {
                self.passed += 1;
                "ok".to_owned()
            }
            Outcome::Failed(output) => {
                self.failures.push((name, output));
                "FAILED".to_owned()
            }
            Outcome::Ignored(words) => {
                self.ignored += 1;
                words
            }
            Outcome::Lacks(needs) => {
                self.ignored += 1;
                let words = format!("ignored, needs {}", join(&needs, ", "));
                self.needs.extend(needs);
                words
            }
        };
        if !self.options.is_quiet {
            println!("{line} {words}");
            // A line of its own leaves libtest's line as other programs expect it.
            if took >= NOTABLE {
                println!("     took {:.1} s", took.as_secs_f64());
            }
        }
    }

    pub(crate) fn end(mut self) -> ExitCode {
        let (verdict, code) = if self.failures.is_empty() {
            ("ok", 0)
        } else {
            println!("\nfailures:");
            for (name, output) in &self.failures {
                println!("\n---- {name} stdout ----\n{output}");
            }
            println!("\nfailures:");
            for (name, _) in &self.failures {
                println!("    {name}");
            }
            ("FAILED", 101)
        };
        println!(
            "\ntest result: {verdict}. {} passed; {} failed; {} ignored; 0 measured; {} filtered out; finished in {:.2}s\n",
            self.passed,
            self.failures.len(),
            self.ignored,
            self.filtered_out,
            self.began.elapsed().as_secs_f64()
        );
        merge_with_earlier_suites(&mut self.needs);
        if !self.needs.is_empty() {
            println!(
                "Tests of this run were ignored for lack of: {}. `.ci/run` installs every program; see tests/README.md.\n",
                join(&self.needs, ", ")
            );
        }
        ExitCode::from(code)
    }
}

/// No suite knows whether it is cargo's last, so each one closes with the needs of all so far. A file keeps those.
fn merge_with_earlier_suites(needs: &mut BTreeSet<String>) -> Option<()> {
    // Process ids repeat, but not with the same time of start.
    let stat = fs::read_to_string(format!("/proc/{}/stat", parent_id())).ok()?;
    let started = stat.rsplit_once(") ")?.1.split(' ').nth(19)?;
    let run = format!("{} {started}\n", parent_id());
    let path = env::current_exe().ok()?.with_extension("needs");
    let earlier = fs::read_to_string(&path).unwrap_or_default();
    needs.extend(
        earlier
            .strip_prefix(&run)
            .unwrap_or_default()
            .lines()
            .map(str::to_owned),
    );
    // It may belong to root.
    let _ = fs::remove_file(&path);
    fs::write(path, run + &join(needs, "\n")).ok()
}

fn join(needs: &BTreeSet<String>, separator: &str) -> String {
    needs
        .iter()
        .map(String::as_str)
        .collect::<Vec<_>>()
        .join(separator)
}
