//! Shows how far a job is, once or until it ends.

use std::io::IsTerminal as _;
use std::time::Duration;

use anyhow::anyhow;
use dfnode_cluster::jobs::{HostProgress, JobState, JobView, ShowJob};
use dfnode_view::counted;
use tokio::time::{Instant, sleep};

use super::format::{table_or, time};
use crate::client::DaemonClient;
use crate::exit::{Exit, ExitError};
use crate::node_commands::view::size;
use crate::{print, signals};

/// How often the job is asked for.
const POLL_PERIOD: Duration = Duration::from_millis(250);
/// How often a line is printed: on a terminal, where it replaces the last, and elsewhere.
const REDRAW_PERIOD: Duration = Duration::from_millis(500);
const LINE_PERIOD: Duration = Duration::from_secs(2);

pub(super) const fn kind(job: &JobView) -> &'static str {
    if job.pin { "pin" } else { "preheat" }
}

pub(super) fn name(job: &JobView) -> String {
    let names = match &job.names[..] {
        [first, _, ..] => format!("{first} and {} more", job.names.len() - 1),
        names => names.concat(),
    };
    if job.filters.is_empty() {
        return names;
    }
    format!("{names} {}", job.filters)
}

pub(super) fn heading(job: &JobView) -> String {
    let export = if job.export { ", exported" } else { "" };
    let time = job.keep_access_seconds.map(Duration::from_secs);
    let access = time.map(|it| format!(", keeping access for {}", humantime::format_duration(it)));
    let access = access.unwrap_or_default();
    format!(
        "{} {}: {} on {}{export}{access}",
        kind(job),
        job.id,
        name(job),
        job.place
    )
}

/// The warning for a job that has taken a version without its source.
pub(super) fn unconfirmed(job: &JobView) -> Option<String> {
    let why = "its source was down, so it took the version that the cluster had; start it again when the source is back";
    job.unconfirmed
        .then(|| format!("{} {} is unconfirmed: {why}", kind(job), job.id))
}

/// The size of a job that has just begun. A source may name a length only once the file is read.
pub(super) fn extent(job: &JobView) -> String {
    let files = counted(job.files as u64, "file");
    match job.bytes {
        0 => format!("it has {files}"),
        bytes => format!("it has {files} and at least {}", size(bytes)),
    }
}

/// Says in one line how many hosts are ready, when all will be, and which lags.
pub(super) fn summary(job: &JobView) -> String {
    let (ready, wanted) = (job.ready, job.wanted);
    match (job.state, &job.error) {
        (JobState::Ready, _) => {
            let past = job.ended_unix_ms.map(time).map_or_else(String::new, |end| {
                format!(" when it ended at {end}; `dfnode ls --all` shows who still has it")
            });
            return format!(
                "{ready} of {wanted} hosts ready, with {} each ({} on {}){past}",
                size(job.bytes),
                counted(job.files as u64, "file"),
                job.ready_hosts()
            );
        }
        (JobState::Running, _) => {}
        (state, Some(error)) => return format!("{state}: {error}"),
        (state, None) => return state.to_string(),
    }
    let all = u128::from(job.bytes) * wanted as u128;
    let percent = (u128::from(job.done_bytes) * 100).checked_div(all);
    let done = percent.map_or_default(|percent| format!(", {} %", percent.min(100)));
    let mut parts = vec![format!("{ready} of {wanted} hosts ready{done}")];
    parts.extend(job.forecast.iter().map(|it| {
        // A rate limit of the node may be what slows that transfer.
        let limit = match it.limit.as_str() {
            "the source" => "the transfer from the source",
            other => other,
        };
        if it.seconds <= 0.0 {
            return format!("the limit is {limit}");
        }
        format!(
            "all {wanted} ready in about {}; the limit is {limit}",
            span(it.seconds)
        )
    }));
    parts.extend(job.hosts.first().and_then(|host| match &host.problem {
        Some(problem) => Some(format!("{} {problem}", host.name)),
        None => {
            (!host.ready && ready > 0).then(|| format!("{} has {}", host.name, size(host.bytes)))
        }
    }));
    parts.extend(job.error.clone());
    parts.join("; ")
}

fn span(seconds: f64) -> String {
    if seconds < 120.0 {
        format!("{:.0} s", seconds.max(1.0))
    } else if seconds < 7200.0 {
        format!("{:.0} min", seconds / 60.0)
    } else {
        format!("{:.0} h", seconds / 3600.0)
    }
}

pub(super) fn details(job: &JobView) -> String {
    let row = |host: &HostProgress| {
        let state =
            host.problem
                .as_deref()
                .unwrap_or(if host.ready { "ready" } else { "fetching" });
        [
            host.name.clone(),
            host.address.clone(),
            size(host.bytes),
            state.to_owned(),
        ]
    };
    let hosts = table_or(
        "",
        ["HOST", "ADDRESS", "HAS", "STATE"],
        job.hosts.iter().map(row),
    );
    let mut lines = vec![format!("{}, by {}", heading(job), job.by), summary(job)];
    for (name, version) in &job.versions {
        lines.push(format!("{name} is at {version}"));
    }
    lines.extend(unconfirmed(job));
    lines.push(hosts);
    let text = lines.join("\n");
    format!("{}\n", text.trim_end())
}

/// How progress is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProgressStyle {
    /// Each replaces the last.
    Terminal,
    Plain,
    Json,
}

impl ProgressStyle {
    pub(super) fn of_people() -> Self {
        if std::io::stderr().is_terminal() {
            Self::Terminal
        } else {
            Self::Plain
        }
    }
}

/// Shows the progress until the job has come to rest. With `--json` that is one object on each line.
pub(super) async fn wait(steer: &DaemonClient, job: JobView) -> Result<Exit, ExitError> {
    let (id, ended_unix_ms) = (job.id, job.ended_unix_ms);
    let was_unconfirmed = job.unconfirmed;
    let lines = if steer.is_json {
        ProgressStyle::Json
    } else {
        ProgressStyle::of_people()
    };
    let show = async || {
        let job = id.to_string();
        steer.call(ShowJob { job }).await.map_err(|it| {
            if it.exit == Exit::NotFound {
                return it;
            }
            let advice = format!("`dfnode jobs {id}` shows its state on any host whose node runs");
            let error = anyhow!(
                "cannot ask this host's node about job {id} any more: {:#}; {advice}",
                it.error
            );
            ExitError::new(it.exit, error)
        })
    };
    let job = tokio::select! {
        outcome = follow(job, show, lines) => outcome?,
        () = signals::shutdown_requested() => {
            clear(lines);
            return Err(ExitError::new(Exit::Interrupted, anyhow!("the job goes on; `dfnode jobs {id} --cancel` ends it")));
        }
    };
    if !was_unconfirmed {
        print::warnings(unconfirmed(&job));
    }
    if steer.is_json {
        print::line(serde_json::to_string(&job)?)?;
    } else if job.state == JobState::Ready {
        // If this command has waited for the job, the job has only just ended.
        print::line(summary(&JobView {
            ended_unix_ms,
            ..job.clone()
        }))?;
    }
    if job.state == JobState::Ready {
        Ok(Exit::Ok)
    } else {
        Err(anyhow!("{} {id} {}", kind(&job), summary(&job)).into())
    }
}

/// Shows what `ask` returns, until the job no longer runs.
pub(super) async fn follow(
    mut job: JobView,
    ask: impl AsyncFn() -> Result<JobView, ExitError>,
    lines: ProgressStyle,
) -> Result<JobView, ExitError> {
    let mut due = Instant::now();
    while job.state == JobState::Running {
        if due <= Instant::now() {
            let period = if lines == ProgressStyle::Plain {
                LINE_PERIOD
            } else {
                REDRAW_PERIOD
            };
            due = Instant::now() + period;
            match lines {
                ProgressStyle::Json => _ = print::line(serde_json::to_string(&job)?)?,
                ProgressStyle::Terminal => redraw(&summary(&job)),
                ProgressStyle::Plain => print::note(summary(&job)),
            }
        }
        sleep(POLL_PERIOD).await;
        job = ask().await.inspect_err(|_| clear(lines))?;
    }
    clear(lines);
    Ok(job)
}

/// Replaces the terminal's last line. Without wrapping, the next line replaces all of this one.
pub(super) fn redraw(line: &str) {
    print::to_stderr(&format!("\r\x1b[?7l{line}\x1b[K\x1b[?7h"));
}

pub(super) fn clear(lines: ProgressStyle) {
    if lines == ProgressStyle::Terminal {
        print::to_stderr("\r\x1b[K");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_line_has_count_forecast_and_laggard() {
        let mut job = json!({
            "id": 7, "pin": false, "export": false, "names": ["a"], "place": "", "by": "", "created_unix_ms": 0,
            "state": "running", "files": 1, "bytes": 100, "done_bytes": 10_000, "wanted": 400, "ready": 2, "too_old": [],
            "hosts": [{"name": "h7", "problem": "does not answer"}],
            "forecast": {"seconds": 90.2, "limit": "the source"},
        });
        assert_eq!(
            summary(&serde_json::from_value(job.clone()).unwrap()),
            "2 of 400 hosts ready, 25 %; all 400 ready in about 90 s; the limit is the transfer from the source; h7 does not answer"
        );
        job["forecast"] = json!({"seconds": 0.0, "limit": "the disk of h3"});
        let line = summary(&serde_json::from_value(job).unwrap());
        assert!(line.contains("%; the limit is the disk of h3;"), "{line}");
    }
}
