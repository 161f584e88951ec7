//! `dfnode access`.

use std::path::Path;

use anyhow::Context as _;
use dfnode_base::{ambient, private_file};
use dfnode_cluster::commands::roles::{Adopt, GrantRole, ListRoles, Resigned, RevokeRole};
use dfnode_cluster::{Role, SecretKey, Signer as _};

use super::format::{table_or, time};
use crate::args::{AccessCommand, GrantedRole};
use crate::client::{DaemonClient, read_key};
use crate::config::absolute;
use crate::exit::{Exit, ExitError};
use crate::print;

const KEPT: &str = "kept in your name";
const STAYS_ADMIN: &str =
    "but the key keeps all rights until you remove it from `admin-key` on every host";

pub(super) async fn command(command: AccessCommand) -> Result<Exit, ExitError> {
    match command {
        AccessCommand::NewKey { file } => new_key(&file),
        AccessCommand::ShowKey { file } => print::line(read_key(&file)?.public()),
        AccessCommand::Grant {
            name,
            role,
            public_key,
            expires,
            common,
        } => {
            // clap would repeat a secret that was given by mistake.
            let public_key = public_key.map(|text| text.parse()).transpose();
            let public_key = public_key.map_err(|error| ExitError::new(Exit::Usage, error))?;
            let role = match role {
                GrantedRole::Preheater => Role::Preheater,
                GrantedRole::Viewer => Role::Viewer,
                GrantedRole::Operator => Role::Operator,
            };
            let done = format!("gave {name} the role {role}");
            let request = GrantRole {
                name,
                role,
                public_key,
                seconds: expires.map(|span| span.0.as_secs()),
            };
            let steer = DaemonClient::of(&common).await?;
            let shown = steer.show(request, |granted| match &granted.token {
                Some(token) => {
                    print::note(format!("{done}; no node keeps this token, so store it now"));
                    format!("{}\n", token.reveal())
                }
                None if granted.stays_admin => {
                    format!("{done}, {STAYS_ADMIN}\n{}", lines(KEPT, &granted.kept))
                }
                None => format!("{done}\n{}", lines(KEPT, &granted.kept)),
            });
            shown.await
        }
        AccessCommand::Revoke {
            name,
            discard,
            common,
        } => {
            let done = format!("revoked the key of {name}\n");
            let text = |it: &Resigned| {
                done + &lines(KEPT, &it.entries) + &lines("discarded", &it.discarded)
            };
            DaemonClient::of(&common)
                .await?
                .show(RevokeRole { name, discard }, text)
                .await
        }
        AccessCommand::Adopt(common) => {
            let text = |it: &Resigned| {
                if it.entries.is_empty() {
                    "nothing on this host needs to be signed again\n".to_owned()
                } else {
                    lines("signed again", &it.entries)
                }
            };
            DaemonClient::of(&common).await?.show(Adopt {}, text).await
        }
        AccessCommand::List(common) => list(&DaemonClient::of(&common).await?).await,
    }
}

fn lines(what: &str, entries: &[String]) -> String {
    entries
        .iter()
        .flat_map(|entry| [what, ": ", entry, "\n"])
        .collect()
}

fn new_key(file: &Path) -> Result<Exit, ExitError> {
    let key = SecretKey::from_bytes(ambient::random_bytes());
    let created = private_file::create(&absolute(file), format!("{}\n", key.reveal()).as_bytes());
    if !created.with_context(|| format!("cannot write {}", file.display()))? {
        return Err(ExitError::usage(format!(
            "{} exists, and stays as it is; name another file",
            file.display()
        )));
    }
    print::line(key.public())
}

async fn list(steer: &DaemonClient) -> Result<Exit, ExitError> {
    let shown = steer.show(ListRoles {}, |keys| {
        if keys.iter().all(|key| key.role != Role::Admin.to_string()) {
            print::note("this host has no admin-key, so root on any member may do everything");
        }
        let rows = keys.iter().map(|it| {
            let expires = it.expires_unix_ms.map_or_else(|| "never".to_owned(), time);
            [
                it.name.clone(),
                it.role.clone(),
                it.state.clone(),
                expires,
                it.public_key.clone(),
            ]
        });
        table_or(
            "no key has a role",
            ["NAME", "ROLE", "STATE", "EXPIRES", "PUBLIC KEY"],
            rows,
        )
    });
    shown.await
}
