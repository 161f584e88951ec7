//! Finds a user's login for a registry where docker and podman keep it. This runs in the user's own process.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dfnode_base::text;
use serde::Deserialize;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::timeout;

use super::{DOCKER_HUB, RegistryLogin};

const MAX_FILE_BYTES: u64 = 1024 * 1024;
const HELPER_TIMEOUT: Duration = Duration::from_mins(1);
/// The name under which docker stores the login for its hub.
const HUB_SERVER: &str = "https://index.docker.io/v1/";
/// The user with which a helper marks an identity token.
const TOKEN_USER: &str = "<token>";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Logins {
    auths: BTreeMap<String, Stored>,
    cred_helpers: BTreeMap<String, String>,
    creds_store: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Stored {
    auth: String,
    #[serde(alias = "Username")]
    username: String,
    #[serde(alias = "Secret")]
    password: String,
    identitytoken: String,
}

/// The login for `registry`, from the first of the usual files that has one.
///
/// # Errors
/// With a message for the user, if a file is malformed or a helper fails.
pub async fn find(registry: &str) -> Result<RegistryLogin, String> {
    let path = |variable: &str, rest: &str| {
        let start = PathBuf::from(std::env::var_os(variable).filter(|value| !value.is_empty())?);
        Some(if rest.is_empty() {
            start
        } else {
            start.join(rest)
        })
    };
    let files = [
        path("REGISTRY_AUTH_FILE", ""),
        path("DOCKER_CONFIG", "config.json").or_else(|| path("HOME", ".docker/config.json")),
        path("XDG_RUNTIME_DIR", "containers/auth.json"),
        path("HOME", ".config/containers/auth.json"),
    ];
    for file in files.into_iter().flatten() {
        let text =
            match std::fs::File::open(&file).and_then(|file| text::read(file, MAX_FILE_BYTES)) {
                Ok(text) if !text.trim().is_empty() => text,
                Err(error)
                    if !matches!(
                        error.kind(),
                        ErrorKind::NotFound | ErrorKind::PermissionDenied
                    ) =>
                {
                    return Err(format!("cannot read {}: {error}", file.display()));
                }
                Ok(_) | Err(_) => continue,
            };
        // The parser's own message could quote a password.
        let malformed = |error: serde_json::Error| {
            format!(
                "{}, line {}: this is no file of docker's logins",
                file.display(),
                error.line()
            )
        };
        if let Some(login) = serde_json::from_str::<Logins>(&text)
            .map_err(malformed)?
            .find(registry)
            .await?
        {
            return Ok(login);
        }
    }
    Ok(RegistryLogin::Anonymous)
}

fn names(key: &str, registry: &str) -> bool {
    let key = key
        .split_once("://")
        .map_or(key, |(_, rest)| rest.split('/').next().unwrap_or(rest));
    key == registry || registry == DOCKER_HUB && key == "index.docker.io"
}

impl Logins {
    async fn find(mut self, registry: &str) -> Result<Option<RegistryLogin>, String> {
        self.auths.retain(|key, _| names(key, registry));
        self.cred_helpers.retain(|key, _| names(key, registry));
        let helper = self
            .cred_helpers
            .into_values()
            .next()
            .unwrap_or(self.creds_store);
        let server = if registry == DOCKER_HUB {
            HUB_SERVER
        } else {
            registry
        };
        let given = if helper.is_empty() {
            None
        } else {
            ask_helper(&helper, server).await?
        };
        Ok(given
            .into_iter()
            .chain(self.auths.into_values())
            .find_map(Stored::login))
    }
}

impl Stored {
    fn login(self) -> Option<RegistryLogin> {
        let both = STANDARD
            .decode(&self.auth)
            .ok()
            .and_then(|bytes| String::from_utf8(bytes).ok());
        let (user, password) = both
            .as_ref()
            .and_then(|both| both.split_once(':'))
            .unwrap_or((&self.username, &self.password));
        if !self.identitytoken.is_empty() {
            Some(RegistryLogin::IdentityToken(self.identitytoken))
        } else if user == TOKEN_USER {
            Some(RegistryLogin::IdentityToken(password.to_owned()))
        } else {
            (!password.is_empty())
                .then(|| RegistryLogin::Password(user.to_owned(), password.to_owned()))
        }
    }
}

async fn ask_helper(name: &str, server: &str) -> Result<Option<Stored>, String> {
    let program = format!("docker-credential-{name}");
    let asking = async {
        let mut command = Command::new(&program);
        command
            .arg("get")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut child = command.spawn()?;
        if let Some(mut input) = child.stdin.take() {
            // A helper need not read it.
            let _ = input.write_all(server.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let output = timeout(HELPER_TIMEOUT, asking)
        .await
        .unwrap_or_else(|late| Err(late.into()));
    let output = output.map_err(|error| {
        format!("cannot run {program}, which docker's configuration names: {error}")
    })?;
    if output.status.success() {
        return serde_json::from_slice(&output.stdout)
            .map(Some)
            .map_err(|_| format!("{program} gave no login in JSON"));
    }
    let is_unknown = String::from_utf8_lossy(&output.stdout).contains("credentials not found");
    if is_unknown {
        Ok(None)
    } else {
        Err(format!(
            "{program} has failed for {server}; run `docker login` again"
        ))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn each_registry_gets_only_its_own_login() {
        let file = json!({"auths": {
            HUB_SERVER: {"auth": STANDARD.encode("me:a:b")},
            "r.lan:5000": {"username": "you", "password": "c"},
            "azure.lan": {"auth": STANDARD.encode("0000:"), "identitytoken": "t"},
            "empty.lan": {},
        }});
        let password = |user: &str, password: &str| {
            Some(RegistryLogin::Password(
                user.to_owned(),
                password.to_owned(),
            ))
        };
        for (registry, expected) in [
            ("docker.io", password("me", "a:b")),
            ("r.lan:5000", password("you", "c")),
            (
                "azure.lan",
                Some(RegistryLogin::IdentityToken("t".to_owned())),
            ),
            ("r.lan", None),
            ("empty.lan", None),
        ] {
            let logins: Logins = serde_json::from_value(file.clone()).unwrap();
            assert_eq!(logins.find(registry).await, Ok(expected), "{registry}");
        }
    }
}
