//! Prints results in libtest's form, with durations and with what each ignored test needs.

use std::os::unix::process::parent_id;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use std::{env, fs};

use crate::options::Options;
use crate::process::{Cost, Outcome};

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
    lacks_something: bool,
}

impl<'a> Report<'a> {
    pub(crate) fn begin(options: &'a Options, filtered_out: usize) -> Self {
        Self {
            options,
            began: Instant::now(),
            passed: 0,
            ignored: 0,
            filtered_out,
            failures: Vec::new(),
            lacks_something: false,
        }
    }

    pub(crate) fn add(&mut self, name: String, outcome: Outcome, cost: &Cost) {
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
                self.lacks_something = true;
                let needs: Vec<_> = needs.into_iter().collect();
                format!("ignored, needs {}", needs.join(", "))
            }
        };
        if !self.options.is_quiet {
            println!("{line} {words}");
            // A line of its own leaves libtest's line as other programs expect it.
            if cost.wall >= NOTABLE {
                println!(
                    "     took {:.1} s, and {:.1} s of processor time",
                    cost.wall.as_secs_f64(),
                    cost.processor.as_secs_f64()
                );
            }
        }
    }

    pub(crate) fn end(self) -> ExitCode {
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
        if self.lacks_something && take_first_turn().unwrap_or(true) {
            println!("Tests that lack root or a program are ignored; see tests/README.md.\n");
        }
        ExitCode::from(code)
    }
}

/// Returns whether no earlier suite of this run of cargo has called it. A file names the last run that has.
fn take_first_turn() -> Option<bool> {
    // Process ids repeat, but not with the same time of start.
    let stat = fs::read_to_string(format!("/proc/{}/stat", parent_id())).ok()?;
    let started = stat.rsplit_once(") ")?.1.split(' ').nth(19)?;
    let run = format!("{} {started}\n", parent_id());
    let path = env::current_exe().ok()?.with_added_extension("told");
    let is_first = fs::read_to_string(&path).unwrap_or_default() != run;
    // It may belong to root.
    let _ = fs::remove_file(&path);
    fs::write(path, run).ok()?;
    Some(is_first)
}
