//! `dfnode status --all`, `ls`, `why` and `top`: the view of the whole cluster, through this host's daemon.

mod download;
mod keyboard;
mod overview;
mod screen;
mod short_names;
mod top;

use std::fmt::Write as _;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_cluster::commands::view::{
    ExplainDownload, FindContent, FindDownloads, FindHosts, ShowCluster,
};
use dfnode_cluster::jobs::Has;
use dfnode_content::image::RegistryLogin;
use dfnode_view::content::MAX_ROWS;
use dfnode_view::hosts::Host;
use dfnode_view::problems::Severity;
use dfnode_view::replies::{Asked, ContentList};
use dfnode_view::{counted, size};
use indicatif::HumanDuration;
use serde_json::json;

pub(crate) use self::overview::{cache_text, state_text};
use crate::args::{LsArgs, SteerArgs, ViewCommand};
use crate::client::DaemonClient;
use crate::exit::{Exit, ExitError};
use crate::node_commands::table::table;
use crate::{client, get, print, problems};

/// How many hosts a row of `ls` names.
const NAMED_HOLDERS: usize = 3;

/// Runs one of the commands.
pub(crate) async fn command(command: ViewCommand) -> Result<Exit, ExitError> {
    match command {
        ViewCommand::Ls(args) => Box::pin(ls(args)).await,
        ViewCommand::Why {
            name,
            host,
            files,
            common,
        } => {
            let steer = DaemonClient::of(&common).await?;
            if files {
                return Box::pin(list_files(&steer, ExplainDownload { name, host })).await;
            }
            if host.is_none() {
                Box::pin(say_meaning(&steer, &name)).await;
            }
            steer
                .show(ExplainDownload { name, host }, download::explanation)
                .await
        }
        ViewCommand::Top(common) => Box::pin(top::run(&common)).await,
    }
}

/// `dfnode why --files`.
async fn list_files(steer: &DaemonClient, question: ExplainDownload) -> Result<Exit, ExitError> {
    let subject = steer.call(question).await?.download.subject;
    let within = if subject.has_files {
        Some(subject.id)
    } else {
        subject.within
    };
    let Some(within) = within else {
        return Err(ExitError::usage(format!(
            "{} was downloaded by itself, and has no files; leave out --files",
            subject.name
        )));
    };
    let question = FindDownloads {
        within: Some(within.to_string()),
        limit: Some(dfnode_view::downloads::MAX_ROWS),
        ..FindDownloads::default()
    };
    steer.show(question, download::files).await
}

/// Says what `name` means during an outage, if that is not its latest version.
async fn say_meaning(steer: &DaemonClient, name: &str) {
    let located = match name.parse() {
        Ok(url) => get::request::for_jobs::locate(&url).await,
        Err(_) => None,
    };
    let question = Has {
        name: located.map_or_else(|| name.to_owned(), String::from),
        login: RegistryLogin::default(),
        is_offline: true,
    };
    if let Ok(reply) = steer.call(question).await
        && let (Some(meaning), Some(_)) = (reply.meaning, reply.passed_over)
    {
        print::note(meaning);
    }
}

/// `dfnode status --all`.
pub(crate) async fn status(args: &SteerArgs, is_check: bool) -> Result<Exit, ExitError> {
    let steer = DaemonClient::of(args).await?;
    let limit = Some(if args.json {
        MAX_ROWS
    } else {
        overview::MAX_HOSTS
    });
    let (cluster, hosts) = tokio::try_join!(
        Box::pin(steer.call(ShowCluster::default())),
        Box::pin(steer.call(FindHosts {
            limit,
            ..FindHosts::default()
        }))
    )?;
    let printed = if args.json {
        let mut object = json!(cluster);
        object["members"] = json!(hosts.hosts);
        print::json(&object)
    } else {
        print::text(&format!(
            "{}\n{}",
            overview::summary(&cluster),
            overview::hosts(&hosts)
        ))
    };
    problems::exit(printed, is_check && cluster.health == Severity::Error)
}

/// All hosts. The list is empty if this host's node is too old or no daemon.
pub(crate) async fn all_hosts(steer: &DaemonClient) -> Vec<Host> {
    let (mut all, mut offset) = (Vec::new(), 0);
    let page = |offset| FindHosts {
        offset: Some(offset),
        limit: Some(MAX_ROWS),
        ..FindHosts::default()
    };
    while let Ok(list) = steer.call(page(offset)).await {
        all.extend(list.hosts);
        offset += MAX_ROWS;
        if offset >= list.total {
            break;
        }
    }
    all
}

async fn ls(args: LsArgs) -> Result<Exit, ExitError> {
    let steer = DaemonClient::of(&args.common).await?;
    let named = args.within.as_deref().or(args.search.as_deref());
    // Any other text may be a part of the name of any model.
    let named = named.filter(|it| it.contains("://") && !it.starts_with("hf://"));
    Box::pin(get::request::for_jobs::try_login(&steer, named)).await;
    let is_local = args.host.is_none() && !args.all;
    let host = match args.host {
        None if is_local => Some(
            client::node(&args.common.data_dir)
                .await?
                .1
                .status()
                .await?
                .peer,
        ),
        host => host,
    };
    let mut request = FindContent {
        search: args.search.unwrap_or_default(),
        within: args.within,
        limit: Some(MAX_ROWS),
        host,
        ..FindContent::default()
    };
    let mut all = steer.call(request.clone()).await?;
    // A cursor that does not advance would never end.
    while let Some(next) = all.next.take().filter(|next| **next > *request.after) {
        request.after = next.to_string();
        let page = steer.call(request.clone()).await?;
        all.content.extend(page.content);
        all.next = page.next;
        all.asked.missing = all.asked.missing.max(page.asked.missing);
    }
    if args.common.json {
        return print::json(&all);
    }
    let hint = is_local.then_some("only this host was asked; --all asks the cluster\n");
    print::text(&(content_text(&all) + hint.unwrap_or_default()))
}

fn content_text(list: &ContentList) -> String {
    let rows = list.content.iter().map(|item| {
        let mut holders = item.holders.list(NAMED_HOLDERS);
        for (label, hosts) in [
            ("partly", Some(&item.partial)),
            ("some or all", item.uncounted.as_ref()),
            ("unknown version", item.unknown_version.as_ref()),
        ] {
            if let Some(hosts) = hosts.filter(|it| it.count > 0) {
                let gap = if holders.is_empty() { "" } else { "; " };
                let _ = write!(holders, "{gap}{label}: {}", hosts.list(NAMED_HOLDERS));
            }
        }
        let kind = match item.kind.as_str() {
            "model" if item.name.contains("://datasets/") => "dataset",
            kind => kind,
        };
        [
            item.name.to_string(),
            kind.to_owned(),
            size(item.bytes),
            item.files.to_string(),
            ago(item.last_used_unix_ms),
            holders,
        ]
    });
    let mut text = match &rows.collect::<Vec<_>>()[..] {
        [] => "found nothing\n".to_owned(),
        rows => table(["NAME", "KIND", "SIZE", "FILES", "USED", "HELD BY"], rows),
    };
    if list.private.files > 0 {
        let (files, bytes) = (
            counted(list.private.files, "private file"),
            size(list.private.bytes),
        );
        let _ = writeln!(
            text,
            "not shown: {files} of {bytes}; with a viewer's --access-key, the list covers private files too"
        );
    }
    text + &missing_text(&list.asked)
}

/// A line about the hosts that a reply lacks, or nothing.
fn missing_text(asked: &Asked) -> String {
    match asked.missing {
        0 => String::new(),
        count => format!(
            "{} did not answer; `dfnode status --all` says why\n",
            counted(count, "host")
        ),
    }
}

fn since(unix_ms: u64) -> HumanDuration {
    HumanDuration(Duration::from_millis(unix_millis().saturating_sub(unix_ms)))
}

/// A file that lies outside the cache has no time of use.
fn ago(unix_ms: u64) -> String {
    if unix_ms == 0 {
        return "-".to_owned();
    }
    format!("{} ago", since(unix_ms))
}

fn rate(bytes: u64) -> String {
    format!("{}/s", size(bytes))
}

/// Writes a line of a page whose first column has the topics.
fn line(text: &mut String, topic: &str, value: impl std::fmt::Display) {
    let _ = writeln!(text, "{topic:<10} {value}");
}
