//! The commands that steer the cluster through this host's daemon.

mod access;
mod apply;
mod format;
mod has;
mod hash_progress;
mod jobs;
mod logins;
mod owner_key;
mod progress;
pub(crate) mod settings;
mod share;

use anyhow::anyhow;
use dfnode_cluster::commands::blocks::{AddBlock, BlockChange, ListBlocks, RemoveBlock};
use dfnode_cluster::commands::members_and_daemon::{ListHosts, ReadAudit};
use dfnode_cluster::jobs::CancelJob;
use dfnode_content::Target;
use dfnode_content::image::{LoginSearchResult, RegistryLogin};

use self::format::{table_or, time};
use crate::args::SteerCommand;
use crate::client::{DaemonClient, warn_of_old_hosts};
use crate::exit::{Exit, ExitError};
use crate::get::request::preparer::RequestPreparer;

/// Runs one of the commands.
pub(crate) async fn command(command: SteerCommand) -> Result<Exit, ExitError> {
    match command {
        SteerCommand::Share(args) => Box::pin(share::share(&args)).await,
        SteerCommand::Unshare {
            share,
            name,
            owner_key,
            common,
        } => share::end(share, name, owner_key.as_deref(), &common).await,
        SteerCommand::Shares { share, common } => share::list(share, &common).await,
        SteerCommand::Preheat(job) => Box::pin(jobs::start(&job, None)).await,
        SteerCommand::Pin { job, pin } => Box::pin(jobs::start(&job, Some(pin))).await,
        SteerCommand::Unpin { job, common } => {
            let (job, only_pins) = (Box::pin(located(job)).await, true);
            DaemonClient::of(&common)
                .await?
                .write(CancelJob { job, only_pins })
                .await
        }
        SteerCommand::Jobs(args) => jobs::command(args).await,
        SteerCommand::Has { name, wait, common } => {
            Box::pin(has::command(name, wait, &common)).await
        }
        SteerCommand::Block {
            rule: Some(rule),
            reason,
            common,
        } => {
            let (rule, reason) = (Box::pin(located(rule)).await, reason.unwrap_or_default());
            Box::pin(block(&DaemonClient::of(&common).await?, &rule, &reason)).await
        }
        SteerCommand::Block {
            rule: None, common, ..
        } => blocks(&DaemonClient::of(&common).await?).await,
        SteerCommand::Unblock { rule, common } => {
            DaemonClient::of(&common)
                .await?
                .show(RemoveBlock { rule }, unblock_text)
                .await
        }
        SteerCommand::Apply(args) => Box::pin(apply::command(&args)).await,
        SteerCommand::Hosts(common) => hosts(&DaemonClient::of(&common).await?).await,
        SteerCommand::Access(command) => access::command(command).await,
        SteerCommand::Audit(common) => audit(&DaemonClient::of(&common).await?).await,
    }
}

/// Adds the endpoint that this user's downloads would have to the name of a store or hub.
async fn located(rule: String) -> String {
    let Ok(url) = rule.parse() else { return rule };
    let located = RequestPreparer::default().locate(&url).await.ok();
    located.filter(|it| *it != url).map_or(rule, String::from)
}

/// This user's login for the registry, if the rule names an image's tag.
async fn login_for_tag(rule: &str) -> Option<RegistryLogin> {
    let Ok(Target::Image(image)) = rule.parse() else {
        return None;
    };
    if !rule.ends_with(&format!(":{}", image.reference())) {
        return None;
    }
    Some(LoginSearchResult::find(&image).await.login).filter(|it| *it != RegistryLogin::Anonymous)
}

/// Fails if a host refuses the block. A host that is down or silent obeys it when it is back.
async fn block(steer: &DaemonClient, rule: &str, reason: &str) -> Result<Exit, ExitError> {
    share::warn_of_namesakes(steer, &[rule]).await;
    let login = if steer.check_trust().is_ok() {
        login_for_tag(rule).await
    } else {
        None
    };
    let request = |login| AddBlock {
        rule: rule.to_owned(),
        reason: reason.to_owned(),
        login,
    };
    let change = match steer.call(request(login.clone())).await {
        // The daemon of an older release refuses a request with a login.
        Err(_) if login.is_some() => steer.call(request(None)).await?,
        done => done?,
    };
    let exit = steer.print(&change, block_text)?;
    match change.report.iter().filter(|it| it.has_refused()).count() {
        0 => Ok(exit),
        refusing => Err(anyhow!(
            "{refusing} of {} hosts refuse the block and go on serving the content; `dfnode audit` on such a host says why",
            change.report.iter().filter(|it| it.is_expected()).count()
        )
        .into()),
    }
}

fn block_text(change: &BlockChange) -> String {
    let mut text = change_text(change);
    if change.report.is_empty() {
        text.push_str("this host's node is too old to report, and blocks the name only exactly as you wrote it; a model or folder needs a final `/`\n");
    }
    text
}

fn change_text(change: &BlockChange) -> String {
    warn_of_old_hosts(&change.written.too_old);
    let lines = [&change.written.what].into_iter().chain(&change.notes);
    lines.flat_map(|line| [line, "\n"]).collect()
}

fn unblock_text(change: &BlockChange) -> String {
    change_text(change) + "if the block has ended a pin or removed its files, make that pin again\n"
}

async fn blocks(steer: &DaemonClient) -> Result<Exit, ExitError> {
    let shown = steer.show(ListBlocks {}, |blocks| {
        let rows = blocks.iter().map(|it| {
            [
                name_of_rule(&it.rule),
                time(it.unix_ms),
                it.by.clone(),
                it.reason.clone(),
            ]
        });
        table_or(
            "nothing is blocked",
            ["BLOCKED", "SINCE", "BY", "REASON"],
            rows,
        )
    });
    shown.await
}

/// The name that `ls` has for what a rule blocks. The rule for an image is the URL of its manifest.
fn name_of_rule(rule: &str) -> String {
    if rule.contains("://")
        && let Ok(Target::Image(image)) = rule.parse()
    {
        return image.to_string();
    }
    dfnode_source::shared_image_names::shown(rule)
}

async fn hosts(steer: &DaemonClient) -> Result<Exit, ExitError> {
    let shown = steer.show(ListHosts::default(), |hosts| {
        let rows = hosts.iter().map(|it| {
            let labels: Vec<_> = it
                .labels
                .iter()
                .map(|(key, value)| format!("{key}={value}"))
                .collect();
            [
                it.name.clone(),
                it.address.clone(),
                it.state.clone(),
                it.zone.clone(),
                labels.join(","),
            ]
        });
        table_or(
            "no hosts",
            ["HOST", "ADDRESS", "STATE", "ZONE", "LABELS"],
            rows,
        )
    });
    shown.await
}

async fn audit(steer: &DaemonClient) -> Result<Exit, ExitError> {
    let shown = steer.show(ReadAudit {}, |lines| {
        let rows = lines.iter().map(|it| {
            let what = it.refused.as_ref().map_or_else(
                || it.what.clone(),
                |why| format!("REFUSED {}: {why}", it.what),
            );
            [time(it.unix_ms), it.who.clone(), it.via.clone(), what]
        });
        table_or(
            "nothing has been changed or refused",
            ["TIME", "WHO", "FROM", "WHAT"],
            rows,
        )
    });
    shown.await
}
