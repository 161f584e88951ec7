//! Translates a `dfget` command line into the arguments of `dfnode get`.

use std::ffi::OsString;
use std::num::NonZeroU8;

use clap::{CommandFactory as _, FromArgMatches as _};
use dfnode_content::Selection;
use dfnode_daemon::settings::{DurationValue, bits_warning};
use dfnode_node::limits::ByteSize;

use super::command_line::{CommandLine, assignment};
use super::stores;
use crate::args::{Cli, GetArgs, LogArgs, ignore_empty_variables, leaf};
use crate::exit::ExitError;
use crate::get::folder::parallel_downloads::{DfgetOptions, is_batch};
use crate::value_parsers::source_url;

/// The flags that select a folder's files.
const FOLDER_FLAGS: [&str; 6] = [
    "--max-files",
    "--list",
    "--level",
    "--accept-regex",
    "--reject-regex",
    "--include-files",
];

/// Builds the arguments with the parser of `dfnode get`, so that its checks and variables apply.
pub(super) fn arguments(line: &CommandLine) -> Result<(GetArgs, LogArgs), ExitError> {
    let mut words = vec!["dfnode".into(), "get".into(), url(line)?.into()];
    words.extend(unchanged(line));
    words.extend(content(line));
    words.extend(transfer(line)?);
    words.extend(
        line.last("--digest")
            .map(|digest| assignment("--digest", digest)),
    );
    let matches = ignore_empty_variables(Cli::command()).try_get_matches_from(words);
    let matches = matches.map_err(|error| {
        let text = error.to_string();
        let first = text.split("\n\n").next().unwrap_or_default();
        ExitError::usage(first.trim_start_matches("error: "))
    })?;
    let mut args = GetArgs::from_arg_matches(leaf(&matches))?;
    args.store = stores::arguments(line, &args.urls[0])?;
    args.folder.recursive = line.is_on("--recursive");
    args.folder.dry_run = line.is_on("--list") && is_batch(&args);
    let at_once: Option<usize> = line.parsed("--max-concurrent-requests")?.pop();
    args.folder.parallel =
        at_once.and_then(|count| NonZeroU8::new(count.try_into().unwrap_or(u8::MAX)));
    Ok((args, LogArgs::from_arg_matches(&matches)?))
}

/// The flags that concern a folder's files.
pub(super) fn dfget(line: &CommandLine) -> Result<DfgetOptions, ExitError> {
    Ok(DfgetOptions {
        selection: Selection {
            levels: line.parsed("--level")?.pop().filter(|levels| *levels > 0),
            accept: line.parsed("--accept-regex")?.pop(),
            reject: line.parsed("--reject-regex")?.pop(),
            include: line.parsed("--include-files")?,
            ..Selection::default()
        },
        max_files: line.parsed("--max-files")?.pop(),
        keeps_files: line.last("--overwrite") == Some("false"),
        lists_relative: true,
    })
}

/// The lines for stderr about flags that have no effect, or only part of their effect in Dragonfly.
pub(super) fn notes(line: &CommandLine, args: &GetArgs) -> Vec<String> {
    let mut notes = line.ignored();
    notes.extend(stores::notes(line, &args.urls[0]));
    let has = |flag: &&'static str| line.last(flag).is_some();
    let partial = [
        (
            "--totallimit",
            "limits only this download; `dfnode run --total-limit` limits the host",
        ),
        (
            "--content-for-calculating-task-id",
            "keeps downloads apart, but different URLs are not shared as one file",
        ),
    ];
    let partial = partial.into_iter().filter(|(flag, _)| has(flag));
    notes.extend(partial.map(|(flag, effect)| format!("{flag} {effect}")));
    if let Some(pattern @ ("cdn" | "seed-peer")) = line.last("--pattern") {
        notes.push(format!("ignoring --pattern {pattern}: all hosts are peers"));
    }
    for flag in ["--locallimit", "--totallimit"] {
        let typed = line.last(flag).zip(rate(line, flag).ok());
        let warning = typed.and_then(|(text, bytes)| bits_warning(text, bytes));
        notes.extend(warning.map(|warning| format!("warning: {warning}")));
    }
    if !is_batch(args) {
        let unused = FOLDER_FLAGS.into_iter().filter(has);
        notes.extend(unused.map(|flag| format!("ignoring {flag}: it needs -r")));
    }
    notes
}

fn url(line: &CommandLine) -> Result<&str, ExitError> {
    let text = match (line.last("--url"), &line.operands[..]) {
        (Some(url), []) => Some(url),
        (None, [url]) => url.to_str(),
        _ => None,
    };
    let text = text.ok_or_else(|| ExitError::usage("give one URL, as in `dfget URL -O FILE`"))?;
    source_url(text).map_err(|error| ExitError::usage(error.to_string()))?;
    Ok(text)
}

/// The flags that `get` has under the same name.
fn unchanged(line: &CommandLine) -> impl Iterator<Item = OsString> {
    let once = [
        "--output",
        "--md5",
        "--data",
        "--cluster-key",
        "--json",
        "--quiet",
    ];
    once.into_iter()
        .filter_map(|flag| Some(assignment(flag, line.values(flag).next_back()?)))
        .chain(line.all("--join").map(|host| assignment("--join", host)))
        .chain(line.is_on("--no-source").then(|| "--no-source".into()))
}

/// The flags that select the content.
fn content(line: &CommandLine) -> Vec<OsString> {
    let mut words = Vec::new();
    let mut range = line.last("--range");
    for header in line.all("--header") {
        match header.split_once(':') {
            Some((name, value)) if name.eq_ignore_ascii_case("range") => range = Some(value),
            _ => words.push(assignment("--header", header)),
        }
    }
    let range = range.map(|range| range.trim().trim_start_matches("bytes="));
    words.extend(range.map(|range| assignment("--range", range)));
    let filter = line.all("--filter").collect::<Vec<_>>().join("&");
    let tag = [
        "--tag",
        "--application",
        "--content-for-calculating-task-id",
    ];
    let tag = tag
        .map(|flag| line.last(flag).unwrap_or_default())
        .join("\t");
    for (flag, value) in [
        ("--filter", &*filter),
        ("--tag", tag.trim_end_matches('\t')),
    ] {
        words.extend((!value.is_empty()).then(|| assignment(flag, value)));
    }
    words
}

/// The flags that say how the content is transferred.
fn transfer(line: &CommandLine) -> Result<Vec<OsString>, ExitError> {
    let mut words = Vec::new();
    let rates = [rate(line, "--locallimit")?, rate(line, "--totallimit")?];
    let lowest = rates.into_iter().filter(|rate| *rate > 0).min();
    words.extend(lowest.map(|rate| assignment("--local-limit", rate.to_string())));
    let is_zero = |text: &str| {
        text.parse()
            .is_ok_and(|span: DurationValue| span.0.is_zero())
    };
    let timeout = line.last("--timeout").filter(|text| !is_zero(text));
    words.extend(timeout.map(|time| assignment("--timeout", time)));
    match line.last("--pattern") {
        None | Some("p2p" | "cdn" | "seed-peer") => {}
        Some("source") => words.push("--source-only".into()),
        Some(_) => return Err(ExitError::usage("--pattern is p2p, cdn or source")),
    }
    Ok(words)
}

/// Reads a rate in bytes per second, where 0 is no limit. Dragonfly's units are powers of 1024.
fn rate(line: &CommandLine, flag: &'static str) -> Result<u64, ExitError> {
    let text = line.last(flag).unwrap_or("0");
    let mut binary = text
        .to_uppercase()
        .trim_end_matches("/S")
        .trim_end_matches(['I', 'B'])
        .to_owned();
    if binary.ends_with(char::is_alphabetic) {
        binary.push_str("iB");
    }
    let wrong = |_| {
        ExitError::usage(format!(
            "`{text}` is not a rate; write for example 20M or 512K"
        ))
    };
    binary.parse().map(|ByteSize(bytes)| bytes).map_err(wrong)
}
