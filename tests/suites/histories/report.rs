//! Counts the events and verdicts of a run, and describes its violations.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use crate::history::{Absence, History, Outcome, Says, Way};
use crate::judge::{calm_time, delays, judge};
use crate::story::Setting;

/// How long before a file's first event an absence can still affect it.
const AFTERMATH: Duration = Duration::from_secs(20);
/// The number of histories that are kept for each kind of violation.
const MAX_EXAMPLES: usize = 20;

/// A file whose story has ended.
pub(crate) struct Played {
    /// The number of its story.
    pub(crate) file: u64,
    /// The URL that its callers asked for.
    pub(crate) url: String,
    pub(crate) setting: Setting,
    pub(crate) history: History,
}

#[derive(Default)]
pub(crate) struct Report {
    counts: BTreeMap<String, usize>,
    /// Descriptions of the first violations, by kind.
    pub(crate) violations: BTreeMap<String, Vec<String>>,
    calm_percent: u128,
}

impl Report {
    /// Judges a run that took `time`.
    pub(crate) fn new(
        seed: u64,
        files: Vec<Played>,
        absences: Vec<Absence>,
        time: Duration,
    ) -> Self {
        let mut report = Self::default();
        for absence in &absences {
            report.add(format!("node: {:?}", absence.cause));
        }
        for mut played in files {
            let downloads = &played.history.downloads;
            let first = downloads.iter().map(|one| one.came).min().unwrap();
            let last = downloads.iter().map(|one| one.ended).max().unwrap();
            let near = absences.iter().filter(|absence| {
                absence.during.start <= last && first <= absence.during.end + AFTERMATH
            });
            played.history.absences = near.cloned().collect();
            report.count_events(&played);
            report.judge(seed, &played);
        }
        let run = History {
            absences,
            ..History::default()
        };
        let calm = calm_time(&delays(&run), Duration::ZERO..time);
        report.calm_percent = 100 * calm.as_millis() / time.as_millis();
        report
    }

    pub(crate) fn count(&self, what: &str) -> usize {
        self.counts.get(what).copied().unwrap_or_default()
    }

    pub(crate) fn to_text(&self) -> String {
        let mut text = format!("{:7} % of the time was calm\n", self.calm_percent);
        for (what, count) in &self.counts {
            writeln!(text, "{count:7} {what}").unwrap();
        }
        text
    }

    fn add(&mut self, what: impl Into<String>) {
        *self.counts.entry(what.into()).or_default() += 1;
    }

    fn count_events(&mut self, played: &Played) {
        let history = &played.history;
        self.add(format!("file: {:?}", played.setting.validator));
        for change in &history.changes {
            self.add(format!("source: {}", change.kind));
        }
        for _ in &history.outages {
            self.add("source: outage");
        }
        for reply in &history.replies {
            self.add(match reply.says {
                Says::Version { .. } => "reply: version",
                Says::Redirect(_) => "reply: redirect",
                Says::Nothing => "reply: error",
            });
        }
        for download in &history.downloads {
            self.add(match download.way {
                Way::File => "way: file over the socket",
                Way::Stream => "way: stream over the socket",
                Way::GetFile => "way: dfnode get -o FILE",
                Way::GetStream => "way: dfnode get -o -",
                Way::Proxy => "way: proxy",
                Way::Resume => "way: proxy, resumed",
                Way::ResumeIfRange(_) => "way: proxy, resumed with If-Range",
            });
            self.add(match download.outcome {
                Outcome::Done => "outcome: done",
                Outcome::Cancelled => "outcome: cancelled",
                Outcome::Failed(_) | Outcome::Hung => "outcome: failed",
            });
        }
    }

    fn judge(&mut self, seed: u64, played: &Played) {
        let history = &played.history;
        for (download, verdict) in history.downloads.iter().zip(judge(history)) {
            let kind = match verdict {
                Err(violation) => format!("{violation:?}"),
                Ok(allowed) => {
                    self.add(format!("allowed: {allowed:?}"));
                    continue;
                }
            };
            self.add(format!("VIOLATION: {kind}"));
            let examples = self.violations.entry(kind.clone()).or_default();
            if examples.len() < MAX_EXAMPLES {
                examples.push(format!(
                    "{kind} at {:.3}: {}\n{} {:?}\nreplay: DFNODE_HISTORIES_SEED={seed} DFNODE_HISTORIES_FILE={}\n{}",
                    download.came.as_secs_f64(),
                    download.to_text(),
                    played.url,
                    played.setting,
                    played.file,
                    history.to_text(download.ended),
                ));
            }
        }
    }
}
