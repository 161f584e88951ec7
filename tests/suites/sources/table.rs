//! Runs the rows concurrently and reports their results.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::row::{Row, Trial};
use crate::ways::{Seen, WAYS, Way, go};

/// Downloads that run at once. They mostly wait.
const AT_ONCE: usize = 8;
/// Rows with such a time limit run after the others, because their large files would use up each other's time.
const SHORT_LIMIT: Duration = Duration::from_secs(30);
const SHORT_AT_ONCE: usize = 3;

/// The observations of all rows.
pub(crate) struct Table {
    lines: Vec<Line>,
    took: Duration,
}

struct Line {
    row: &'static Row,
    seen: Ways,
}

/// The observations of one row.
type Ways = Vec<(Option<Way>, Seen)>;

/// One row in one way; `None` for a row with custom steps.
type Job = (&'static Row, Option<Way>);

impl Table {
    /// Tries all rows.
    pub(crate) fn fill(cluster: &Cluster, rows: &[&'static Row]) -> Self {
        let began = Instant::now();
        let mut jobs: Vec<Job> = rows.iter().flat_map(|row| jobs_of(row)).collect();
        // Start the slowest rows first.
        jobs.sort_by_key(|(row, _)| std::cmp::Reverse(limit_of(row)));
        let (short, others) = jobs
            .into_iter()
            .partition(|(row, way)| way.is_some() && limit_of(row) <= SHORT_LIMIT);
        let seen = Mutex::default();
        try_all(cluster, others, AT_ONCE, &seen);
        try_all(cluster, short, SHORT_AT_ONCE, &seen);
        let mut seen = seen.into_inner().unwrap();
        let lines = rows.iter().map(|row| {
            let mut seen = seen.remove(row.name).unwrap_or_default();
            seen.sort_by_key(|(way, _)| WAYS.iter().position(|one| Some(*one) == *way));
            Line { row, seen }
        });
        Self {
            lines: lines.collect(),
            took: began.elapsed(),
        }
    }

    /// Describes the rows that failed.
    pub(crate) fn faults(&self) -> Vec<String> {
        let faults = self.lines.iter().filter_map(|line| {
            let wrong = line.wrong();
            (!wrong.is_empty()).then(|| format!("{} is wrong: {}", line.row.name, wrong.join("; ")))
        });
        faults.collect()
    }

    /// In Markdown: copies, requests and seconds of each way.
    pub(crate) fn to_text(&self) -> String {
        let mut text = String::from(
            "\n| server | get | three hosts | proxy | curl | |\n|---|---|---|---|---|---|\n",
        );
        for line in &self.lines {
            write!(text, "| `{}` ", line.row.name).unwrap();
            for way in WAYS {
                let seen = line.seen.iter().find(|(one, _)| *one == Some(way));
                let cell = seen.map_or_else(String::new, |(_, seen)| seen.to_text());
                write!(text, "| {cell} ").unwrap();
            }
            let wrong = line.wrong();
            let verdict = if wrong.is_empty() {
                "holds".to_owned()
            } else {
                format!("WRONG: {}", wrong.join("; "))
            };
            writeln!(text, "| {verdict} |").unwrap();
        }
        let seconds = self.took.as_secs_f64();
        writeln!(text, "\n{} servers in {seconds:.0} s", self.lines.len()).unwrap();
        text
    }
}

impl Line {
    fn wrong(&self) -> Vec<String> {
        let all = self.seen.iter().flat_map(|(way, seen)| {
            let way = way.map_or("", Way::name);
            seen.wrong.iter().map(move |wrong| format!("{way}{wrong}"))
        });
        all.collect()
    }
}

impl Seen {
    fn to_text(&self) -> String {
        format!(
            "{:.1} copies, {} asked, {:.1} s",
            self.copies,
            self.requests,
            self.took.as_secs_f64()
        )
    }
}

fn jobs_of(row: &'static Row) -> Vec<Job> {
    match row.trial {
        Trial::Downloads(_) => WAYS.iter().map(|way| (row, Some(*way))).collect(),
        Trial::Special(_) => vec![(row, None)],
    }
}

fn limit_of(row: &Row) -> Duration {
    match &row.trial {
        Trial::Downloads(downloads) => downloads.limit,
        Trial::Special(_) => Duration::ZERO,
    }
}

fn try_all(
    cluster: &Cluster,
    jobs: VecDeque<Job>,
    at_once: usize,
    seen: &Mutex<BTreeMap<&'static str, Ways>>,
) {
    let jobs = Mutex::new(jobs);
    thread::scope(|scope| {
        for _ in 0..at_once {
            scope.spawn(|| {
                loop {
                    let next = jobs.lock().unwrap().pop_front();
                    let Some((row, way)) = next else { return };
                    let one = try_one(cluster, row, way);
                    let mut seen = seen.lock().unwrap();
                    seen.entry(row.name).or_default().push((way, one));
                }
            });
        }
    });
}

fn try_one(cluster: &Cluster, row: &Row, way: Option<Way>) -> Seen {
    match (&row.trial, way) {
        (Trial::Downloads(downloads), Some(way)) => go(cluster, row.name, downloads, way),
        (Trial::Special(special), _) => {
            let wrong = special(cluster).err().into_iter().collect();
            Seen {
                wrong,
                ..Seen::default()
            }
        }
        (Trial::Downloads(_), None) => Seen::default(),
    }
}
