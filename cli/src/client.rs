//! How a command reaches this host's running node, and gives it the user's key.

use std::path::Path;

use anyhow::anyhow;
use dfnode_cluster::commands::{WithKey, Written};
use dfnode_cluster::{Error, SecretKey};
use dfnode_node::control::{Client, ClientError};
use dfnode_node::ops::{OpError, OpErrorKind, Operation};
use dfnode_node::trusted_path;

use crate::args::{AccessKeyArg, DataDirArgs, SteerArgs};
use crate::exit::{Exit, ExitError};
use crate::find_node::{DataDir, SearchScope};
use crate::{print, text_file};

/// The limit on the hosts that a message names.
const MAX_NAMED: usize = 8;

/// Sends commands to the daemon, with the user's key.
#[derive(Debug)]
pub(crate) struct DaemonClient {
    pub(crate) data_dir: DataDir,
    pub(crate) key: Option<SecretKey>,
    pub(crate) is_json: bool,
}

impl DaemonClient {
    pub(crate) async fn of(args: &SteerArgs) -> Result<Self, ExitError> {
        Self::new(&args.data_dir, &args.key, args.json).await
    }

    pub(crate) async fn new(
        data_dir: &DataDirArgs,
        key: &AccessKeyArg,
        is_json: bool,
    ) -> Result<Self, ExitError> {
        let key = key.access_key.as_deref().map(read_key).transpose()?;
        let steer = Self {
            data_dir: node(data_dir).await?.0,
            key,
            is_json,
        };
        if steer.key.is_some() {
            steer.check_trust()?;
        }
        Ok(steer)
    }

    /// Finds the daemon for commands that need no key. The file `config` may name the daemon's data folder.
    pub(crate) async fn of_anybody(
        data_dir: &DataDirArgs,
        config: Option<&Path>,
    ) -> Result<Self, ExitError> {
        Ok(Self {
            data_dir: node_of(data_dir, config).await?.0,
            key: None,
            is_json: false,
        })
    }

    /// Refuses to give a secret to a node that another user may have planted.
    pub(crate) fn check_trust(&self) -> Result<(), ExitError> {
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

    pub(crate) async fn call<C, R>(&self, command: C) -> Result<R, ExitError>
    where
        WithKey<C>: Operation<Reply = Result<R, Error>>,
    {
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

    /// Asks for a detail of a failure, such as the source's reason. An older node has none.
    pub(crate) async fn detail<Q: Operation<Reply = Option<String>>>(
        &self,
        question: &Q,
    ) -> Option<Q::Reply> {
        let mut client = Client::connect(&self.data_dir.socket()).await.ok()?;
        client.call(question).await.ok()?.ok()
    }

    /// Runs a command, and prints its reply as JSON or as `text` gives it.
    pub(crate) async fn show<C, R: serde::Serialize>(
        &self,
        command: C,
        text: impl FnOnce(&R) -> String,
    ) -> Result<Exit, ExitError>
    where
        WithKey<C>: Operation<Reply = Result<R, Error>>,
    {
        self.print(&self.call(command).await?, text)
    }

    /// Prints a reply, as JSON or as its `text`.
    pub(crate) fn print<R: serde::Serialize>(
        &self,
        reply: &R,
        text: impl FnOnce(&R) -> String,
    ) -> Result<Exit, ExitError> {
        if self.is_json {
            print::json(reply)
        } else {
            print::text(&text(reply))
        }
    }

    pub(crate) async fn write<C>(&self, command: C) -> Result<Exit, ExitError>
    where
        WithKey<C>: Operation<Reply = Result<Written, Error>>,
    {
        let text = |written: &Written| {
            warn_of_old_hosts(&written.too_old);
            format!("{}\n", written.what)
        };
        self.show(command, text).await
    }
}

pub(crate) fn refusal(error: OpError) -> ExitError {
    // An older node knows the operation, but not all that a request may contain by now.
    let signs = ["malformed: unknown variant", "malformed: unknown field"];
    if signs.iter().any(|it| error.message.contains(it)) {
        return anyhow!("this host's node runs another version of dfnode than this command, and one is too old for the request; upgrade dfnode and restart the node").into();
    }
    if error.kind != OpErrorKind::TooOld {
        return error.into();
    }
    anyhow!("this host's node cannot do that: it is too old, or is the temporary node of a `dfnode get` or `dfnode exec`, which ends with its command; first start a current one with `dfnode run &`, and leave it running").into()
}

fn failure(error: Error) -> ExitError {
    let exit = match &error {
        Error::Invalid(_) => Exit::Usage,
        Error::Unauthenticated(_) | Error::Forbidden(_) => Exit::Cluster,
        Error::NotFound(_) => Exit::NotFound,
        Error::Source(_, error) => error.into(),
        Error::Failed(_) => Exit::Other,
    };
    ExitError::new(exit, error)
}

/// Reads a secret from a file. A variable may hold the secret instead of the file's name.
pub(crate) fn read_key(path: &Path) -> Result<SecretKey, ExitError> {
    let named = path.to_string_lossy();
    if named.contains("dfnode_secret") {
        return named
            .parse()
            .map_err(|error| ExitError::new(Exit::Usage, error));
    }
    let text = text_file::read(path).map_err(|error| ExitError::new(Exit::Usage, error))?;
    text.parse()
        .map_err(|error| ExitError::usage(format!("{named}: {error}")))
}

pub(crate) fn warn_of_old_hosts(hosts: &[String]) {
    if !hosts.is_empty() {
        let (named, more) = hosts.split_at(hosts.len().min(MAX_NAMED));
        let more = if more.is_empty() {
            String::new()
        } else {
            format!(" and {} more", more.len())
        };
        let named = named.join(", ");
        print::warnings([format!(
            "these hosts may not apply this, because they have only just joined, run an older dfnode, or run no daemon: {named}{more}"
        )]);
    }
}

/// Connects to the running node.
pub(crate) async fn node(args: &DataDirArgs) -> Result<(DataDir, Client), ExitError> {
    node_of(args, None).await
}

/// Like [`node`], with this configuration file instead of the default one.
pub(crate) async fn node_of(
    args: &DataDirArgs,
    config: Option<&Path>,
) -> Result<(DataDir, Client), ExitError> {
    let missed = match SearchScope::of(args.data.as_deref(), config)?.find().await {
        Ok(found) => return Ok(found),
        Err(missed) => missed,
    };
    let looked: Vec<_> = missed
        .into_iter()
        .map(|(data_dir, error)| {
            let folder = data_dir.folder().display();
            if matches!(error, ClientError::Absent) {
                folder.to_string()
            } else {
                format!("{folder} ({:#})", anyhow!(error))
            }
        })
        .collect();
    let what = format!(
        "no node runs here (looked in {}); start one with `systemctl start dfnode`, or `dfnode run`",
        looked.join(", ")
    );
    Err(ExitError::new(Exit::Other, anyhow!(what)))
}
