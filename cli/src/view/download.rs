//! Downloads as text: the list of `top`, and the page of `why`.

use std::fmt::Write as _;
use std::time::Duration;

use dfnode_view::downloads::{Download, Progress, Run, State, Wait};
use dfnode_view::replies::{DownloadList, Explained};
use dfnode_view::{counted, size};
use indicatif::HumanDuration;

use super::{ago, line, missing_text, rate, since};
use crate::node_commands::table::table;
use crate::print::parent_text;

/// The digits of an id that are shown.
const SHORT_ID: usize = 10;
/// How many slices of a map one character stands for.
const SLICES: usize = 4;
/// The limits on the hosts, the errors and the other downloads of a page.
const MAX_HOSTS: usize = 16;
const MAX_LISTED: usize = 5;

pub(super) fn list(downloads: &[Download]) -> String {
    let rows = downloads.iter().map(|it| {
        [
            format!("{:.SHORT_ID$}", it.subject.id),
            it.state.as_str().to_owned(),
            percent(&it.progress),
            rate(it.progress.rates.total()),
            (it.hosts
                .running
                .saturating_add(it.hosts.done)
                .saturating_add(it.hosts.failed))
            .to_string(),
            it.limit.map_or("-", Wait::words).to_owned(),
            match it.subject.files {
                0 => it.subject.title(),
                _ => format!("{} ({})", it.subject.title(), files_of(it)),
            },
        ]
    });
    table(
        ["ID", "STATE", "DONE", "RATE", "HOSTS", "LIMIT", "NAME"],
        &rows.collect::<Vec<_>>(),
    )
}

/// The page of `why --files`.
pub(super) fn files(found: &DownloadList) -> String {
    let text = match &found.downloads[..] {
        [] => "no host remembers a file of it\n".to_owned(),
        files => list(files),
    };
    let more = found
        .more
        .then_some("and more; `dfnode why FILE` explains any of them\n");
    text + more.unwrap_or_default() + &missing_text(&found.asked)
}

/// The mark of a total that may yet grow.
const fn plus(progress: &Progress) -> &'static str {
    if progress.is_growing { "+" } else { "" }
}

/// Such as "3601 files" or "952+ files".
fn files_of(download: &Download) -> String {
    match download.subject.files {
        1 if !download.progress.is_growing => "1 file".to_owned(),
        files => format!("{files}{} files", plus(&download.progress)),
    }
}

pub(super) fn explanation(explained: &Explained) -> String {
    let (mut text, download) = (String::new(), &explained.download);
    let (progress, hosts) = (&download.progress, download.hosts);
    let length = download
        .subject
        .length
        .map(|length| format!(", {}", size(length)));
    let files = (download.subject.files > 0).then(|| format!(", {}", files_of(download)));
    line(
        &mut text,
        "download",
        download.subject.title() + &files.unwrap_or_default() + &length.unwrap_or_default(),
    );
    let counts = [
        (hosts.running, "running"),
        (hosts.failed, "failed"),
        (hosts.done, "done"),
    ];
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    let mut states: Vec<_> = counts
        .map(|(count, state)| format!("{state} on {}", counted(*count, "host")))
        .collect();
    states.extend(
        states
            .is_empty()
            .then(|| download.state.as_str().to_owned()),
    );
    states.extend(other_holders(explained));
    line(
        &mut text,
        "state",
        format!("{}; {}", states.join(", "), times(progress)),
    );
    line(&mut text, "why", &download.explanation);
    let bytes = progress.bytes;
    let [peers, source, cache] =
        [bytes.from_peers, bytes.source_alone(), bytes.from_cache].map(size);
    let parent = parent_text(bytes.from_parent, size);
    line(
        &mut text,
        "bytes",
        format!("{peers} from peers, {parent}{source} from the source, {cache} from caches"),
    );
    let [peers, source] = [progress.rates.from_peers, progress.rates.source_alone()].map(rate);
    let parent = parent_text(progress.rates.from_parent, rate);
    line(
        &mut text,
        "rates",
        format!("{peers} from peers, {parent}{source} from the source"),
    );
    if let Some(first) = explained.hosts.first() {
        let waits = first.progress.waited_seconds.iter();
        let waits: Vec<_> = waits
            .map(|(wait, seconds)| format!("{seconds} s for {}", wait.words()))
            .collect();
        if !waits.is_empty() {
            line(
                &mut text,
                "waited",
                format!("on {}: {}", first.name, waits.join(", ")),
            );
        }
        if let Some(limit) = first.rate_limit {
            line(
                &mut text,
                "limit",
                format!("on {}: {}", first.name, rate(limit)),
            );
        }
    }
    let errors = explained
        .hosts
        .iter()
        .flat_map(|run| run.errors.iter().rev().map(move |error| (run, error)));
    for (run, error) in errors.take(MAX_LISTED) {
        line(
            &mut text,
            "error",
            format!("on {}, {}: {}", run.name, ago(error.unix_ms), error.text),
        );
    }
    let _ = write!(text, "\n{}", map(explained));
    if download.subject.has_files {
        let id = &download.subject.id;
        line(
            &mut text,
            "files",
            format!("`dfnode why --files {id:.SHORT_ID$}` lists them"),
        );
    }
    for other in explained.others.iter().take(MAX_LISTED) {
        let (id, part) = (&other.id, other.part.as_deref().unwrap_or_default());
        let what = format!(
            "{id:.SHORT_ID$} {} {} {part}",
            other.state.as_str(),
            other.name
        );
        line(&mut text, "also", what.trim_end());
    }
    text + &missing_text(&explained.asked)
}

/// Counts the hosts that have the file and no part in this download.
fn other_holders(explained: &Explained) -> Option<String> {
    let runs = &explained.hosts;
    let count = runs.iter().filter(|it| it.state == State::Holds).count();
    let is_cut = explained.host_count > runs.len() as u64;
    let bound = if is_cut { "at least " } else { "" };
    let hosts = counted(count as u64, "other host");
    (count > 0 && count < runs.len()).then(|| format!("cached on {bound}{hosts}"))
}

/// A row for each host, with its blocks.
pub(super) fn map(explained: &Explained) -> String {
    let rows = explained.hosts.iter().take(MAX_HOSTS).map(|run| {
        [
            run.name.to_string(),
            state(run),
            match &run.progress {
                Progress {
                    wanted_files: 0, ..
                } => percent(&run.progress),
                it => format!(
                    "{} ({} of {}{})",
                    percent(it),
                    it.done_files,
                    it.wanted_files,
                    plus(it)
                ),
            },
            rate(run.progress.rates.total()),
            size(run.progress.bytes.source_alone()),
            blocks(&run.map),
        ]
    });
    let rows: Vec<_> = rows.collect();
    let has_files = explained.download.subject.has_files;
    let last = if has_files { "PROGRESS" } else { "BLOCKS" };
    let mut text = table(
        ["HOST", "STATE", "DONE", "RATE", "FROM SOURCE", last],
        &rows,
    );
    if let Some(more @ 1..) = explained.host_count.checked_sub(rows.len() as u64) {
        let _ = writeln!(text, "and {more} more");
    }
    text
}

fn state(run: &Run) -> String {
    match run.waiting_for {
        Some(wait) if run.state == State::Running => format!("waits for {}", wait.words()),
        Some(_) | None => run.state.as_str().to_owned(),
    }
}

fn blocks(map: &str) -> String {
    let shade = |digits: &[u8]| {
        if digits.iter().all(|digit| *digit == b'9') {
            '█'
        } else if digits.iter().all(|digit| *digit == b'0') {
            '·'
        } else {
            '▒'
        }
    };
    map.as_bytes().chunks(SLICES).map(shade).collect()
}

/// A share of a total that still grows would look too large, so that gives the bytes.
fn percent(progress: &Progress) -> String {
    if progress.is_growing {
        return size(progress.done_bytes);
    }
    let hundredths =
        (u128::from(progress.done_bytes) * 100).checked_div(progress.wanted_bytes.into());
    hundredths.map_or_else(|| "-".to_owned(), |it| format!("{} %", it.min(100)))
}

fn times(progress: &Progress) -> String {
    let began = progress.began_unix_ms.unwrap_or(0);
    let Some(ended) = progress.ended_unix_ms else {
        return format!("for {}", since(began));
    };
    let took = HumanDuration(Duration::from_millis(ended.saturating_sub(began)));
    format!("took {took}, ended {}", ago(ended))
}
