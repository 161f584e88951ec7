//! The commands that steer the cluster through this host's daemon.

mod access;
mod jobs;
mod progress;
pub(crate) mod settings;
mod share;

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::anyhow;
use dfnode_cluster::commands::blocks::{AddBlock, ListBlocks, RemoveBlock};
use dfnode_cluster::commands::host::{ListHosts, ReadAudit};
use dfnode_cluster::commands::{Command, WithKey, Written};
use dfnode_cluster::jobs::CancelJob;
use dfnode_cluster::shares::Unshare;
use dfnode_cluster::{Error, SecretKey};
use dfnode_node::control::Client;
use dfnode_node::ops::{OpError, OpErrorKind};
use dfnode_node::trusted_path;

use crate::args::{DataDirArgs, KeyArg, SteerArgs, SteerCommand};
use crate::data_dir::DataDir;
use crate::exit::{Exit, Failure};
use crate::list::table::table;
use crate::{list, print, text_file};

/// The limit on the hosts that a message names.
const MAX_NAMED: usize = 8;

/// The way to the daemon, with the user's key.
#[derive(Debug)]
pub(crate) struct Steer {
    data_dir: DataDir,
    key: Option<SecretKey>,
    is_json: bool,
}

impl Steer {
    pub(crate) async fn of(args: &SteerArgs) -> Result<Self, Failure> {
        Self::new(&args.data_dir, &args.key, args.json).await
    }

    pub(crate) async fn new(
        data_dir: &DataDirArgs,
        key: &KeyArg,
        is_json: bool,
    ) -> Result<Self, Failure> {
        let key = key.access_key.as_deref().map(read_key).transpose()?;
        let steer = Self {
            data_dir: list::node(data_dir).await?.0,
            key,
            is_json,
        };
        if steer.key.is_some() {
            steer.check_trust()?;
        }
        Ok(steer)
    }

    /// The way to the daemon without a key, which `config` may name.
    pub(crate) async fn of_anybody(
        data_dir: &DataDirArgs,
        config: Option<&Path>,
    ) -> Result<Self, Failure> {
        Ok(Self {
            data_dir: list::node_of(data_dir, config).await?.0,
            key: None,
            is_json: false,
        })
    }

    /// Refuses to give a secret to a node that another user may have planted.
    fn check_trust(&self) -> Result<(), Failure> {
        let socket = self.data_dir.socket();
        let refusal = |error| {
            anyhow!(
                "no key, login or file goes to {}: {error}",
                socket.display()
            )
            .into()
        };
        trusted_path::check(&socket).map_err(refusal)
    }

    pub(crate) async fn call<C: Command>(&self, command: C) -> Result<C::Reply, Failure> {
        let request = WithKey {
            key: self.key.clone(),
            command,
        };
        let mut client = Client::connect(&self.data_dir.socket()).await?;
        client
            .call(&request)
            .await?
            .map_err(refusal)?
            .map_err(failure)
    }

    /// Runs a command, and prints its reply as JSON or as `text` gives it.
    pub(crate) async fn show<C: Command>(
        &self,
        command: C,
        text: impl FnOnce(&C::Reply) -> String,
    ) -> Result<Exit, Failure> {
        let reply = self.call(command).await?;
        if self.is_json {
            print::json(&reply)
        } else {
            print::text(&text(&reply))
        }
    }

    async fn write(&self, command: impl Command<Reply = Written>) -> Result<Exit, Failure> {
        let text = |written: &Written| {
            warn_of_old_hosts(&written.too_old);
            format!("{}\n", written.what)
        };
        self.show(command, text).await
    }
}

fn refusal(error: OpError) -> Failure {
    if error.kind != OpErrorKind::TooOld {
        return error.into();
    }
    anyhow!("this host's node cannot do that: it is too old, or belongs to a download; start `dfnode run`").into()
}

fn failure(error: Error) -> Failure {
    let exit = match &error {
        Error::Invalid(_) => Exit::Usage,
        Error::Unauthenticated(_) | Error::Forbidden(_) => Exit::Cluster,
        Error::NotFound(_) => Exit::NotFound,
        Error::Source(_, error) => error.into(),
        Error::Failed(_) => Exit::Other,
    };
    Failure::new(exit, error)
}

/// Reads a secret from a file. A variable may hold the secret instead of the file's name.
fn read_key(path: &Path) -> Result<SecretKey, Failure> {
    let named = path.to_string_lossy();
    if named.contains("dfnode_secret") {
        return named
            .parse()
            .map_err(|error| Failure::new(Exit::Usage, error));
    }
    let text = text_file::read(path).map_err(|error| Failure::new(Exit::Usage, error))?;
    text.parse()
        .map_err(|error| Failure::usage(format!("{named}: {error}")))
}

fn warn_of_old_hosts(hosts: &[String]) {
    if !hosts.is_empty() {
        let (named, more) = hosts.split_at(hosts.len().min(MAX_NAMED));
        let more = if more.is_empty() {
            String::new()
        } else {
            format!(" and {} more", more.len())
        };
        let named = named.join(", ");
        print::warnings([format!(
            "too old to obey, or without a daemon: {named}{more}"
        )]);
    }
}

/// A time in UTC, to the second.
fn time(unix_ms: u64) -> String {
    // The formatter takes no later time.
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(1 << 47));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// Runs one of the commands.
pub(crate) async fn command(command: SteerCommand) -> Result<Exit, Failure> {
    match command {
        SteerCommand::Share(args) => Box::pin(share::share(&args)).await,
        SteerCommand::Unshare {
            share,
            name,
            common,
        } => {
            Steer::of(&common)
                .await?
                .write(Unshare { share, name })
                .await
        }
        SteerCommand::Shares { share, common } => share::list(share, &common).await,
        SteerCommand::Preheat(job) => Box::pin(jobs::start(&job, None)).await,
        SteerCommand::Pin { job, export } => Box::pin(jobs::start(&job, Some(export))).await,
        SteerCommand::Unpin { job, common } => {
            let only_pins = true;
            Steer::of(&common)
                .await?
                .write(CancelJob { job, only_pins })
                .await
        }
        SteerCommand::Jobs(args) => jobs::command(args).await,
        SteerCommand::Has { name, common } => jobs::has(name, &common).await,
        SteerCommand::Block {
            rule: Some(rule),
            reason,
            common,
        } => {
            let reason = reason.unwrap_or_default();
            Steer::of(&common)
                .await?
                .write(AddBlock { rule, reason })
                .await
        }
        SteerCommand::Block {
            rule: None, common, ..
        } => blocks(&Steer::of(&common).await?).await,
        SteerCommand::Unblock { rule, common } => {
            Steer::of(&common).await?.write(RemoveBlock { rule }).await
        }
        SteerCommand::Hosts(common) => hosts(&Steer::of(&common).await?).await,
        SteerCommand::Access(command) => access::command(command).await,
        SteerCommand::Audit(common) => audit(&Steer::of(&common).await?).await,
    }
}

/// A table, or a sentence if it has no rows.
fn table_or<const N: usize>(
    none: &str,
    heading: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() {
        format!("{none}\n")
    } else {
        table(heading, &rows)
    }
}

async fn blocks(steer: &Steer) -> Result<Exit, Failure> {
    let shown = steer.show(ListBlocks {}, |blocks| {
        let rows = blocks.iter().map(|it| {
            [
                it.rule.clone(),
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

async fn hosts(steer: &Steer) -> Result<Exit, Failure> {
    let shown = steer.show(ListHosts {}, |hosts| {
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

async fn audit(steer: &Steer) -> Result<Exit, Failure> {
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
