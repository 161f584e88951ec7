//! The variables, files, programs and network with which credentials are looked up.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fmt};

use bytes::Bytes;
use dfnode_base::text;
use dfnode_http::{DialConfig, Dialer, HttpClient, Routes, TlsTrust};
use dfnode_source::RingCrypto;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, Response};
use parking_lot::Mutex;
use reqsign_core::{CommandExecute, CommandOutput, Context, Env, Error, FileRead, HttpSend};
use tokio::process::Command;
use tokio::sync::OnceCell;
use tokio::time::timeout;

/// The limit on a file or a response with credentials.
const MAX_TEXT_BYTES: usize = 1024 * 1024;
/// How long a service that issues credentials may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Where credentials are looked up. It prints no secret.
#[derive(Clone)]
pub struct Environment {
    /// None is empty.
    variables: BTreeMap<String, String>,
    routes: Arc<Routes>,
    /// Further trust roots in PEM.
    cacert: Vec<Vec<u8>>,
    client: Arc<OnceCell<HttpClient>>,
    /// The last thing that went wrong. reqsign goes on to its next provider and reports nothing.
    trouble: Arc<Mutex<Option<String>>>,
}

/// Reads lines of `NAME=VALUE`.
pub(crate) fn read_variables(path: &Path) -> Result<Vec<(String, String)>, String> {
    let read = dfnode_base::trusted_path::open(path)
        .and_then(|file| text::read(file, MAX_TEXT_BYTES as u64));
    let text = read.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let mut variables = Vec::new();
    for (index, line) in text.lines().map(str::trim).enumerate() {
        match line.trim_start_matches("export ").split_once('=') {
            _ if line.is_empty() || line.starts_with('#') => {}
            Some((name, value)) => {
                let value = value.trim().trim_matches(['"', '\'']);
                variables.push((name.trim().to_owned(), value.to_owned()));
            }
            None => {
                return Err(format!(
                    "{}, line {}: write NAME=VALUE",
                    path.display(),
                    index + 1
                ));
            }
        }
    }
    Ok(variables)
}

impl Environment {
    /// The variables of this process. Services that issue credentials are reached by `routes`.
    pub fn of_process(routes: Arc<Routes>, cacert: Vec<Vec<u8>>) -> Self {
        let text = |(name, value): (_, std::ffi::OsString)| {
            Some((
                std::ffi::OsString::into_string(name).ok()?,
                value.into_string().ok()?,
            ))
        };
        let none = Self {
            variables: BTreeMap::new(),
            routes,
            cacert,
            client: Arc::default(),
            trouble: Arc::default(),
        };
        none.with_only(env::vars_os().filter_map(text))
    }

    /// The same network, and only these variables.
    #[must_use]
    pub fn with_only(&self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let set = variables.into_iter().filter(|(_, value)| !value.is_empty());
        Self {
            variables: set.collect(),
            trouble: Arc::default(),
            ..self.clone()
        }
    }

    /// The same network, and only the variables in `path`, which has lines of the form `NAME=VALUE`.
    pub(crate) fn with_file(&self, path: &Path) -> Result<Self, String> {
        Ok(self.with_only(read_variables(path)?))
    }

    pub(crate) fn has_variables_of(&self, other: &Self) -> bool {
        self.variables == other.variables
    }

    /// The value of the first of these variables that is set.
    pub fn get(&self, names: &[&str]) -> Option<String> {
        names
            .iter()
            .find_map(|name| self.variables.get(*name))
            .cloned()
    }

    pub(crate) fn context(&self) -> Context {
        let context = Context::new()
            .with_crypto(RingCrypto)
            .with_env(self.clone());
        let context = context
            .with_file_read(self.clone())
            .with_http_send(self.clone());
        context.with_command_execute(self.clone())
    }

    pub(crate) fn take_trouble(&self) -> Option<String> {
        self.trouble.lock().take()
    }

    fn note_trouble(&self, what: String) -> Error {
        *self.trouble.lock() = Some(what.clone());
        Error::unexpected(what)
    }

    async fn send(
        &self,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, dfnode_http::BodyError> {
        let client = self.client.get_or_try_init(async || {
            let dialer = Dialer::new(DialConfig {
                routes: Arc::clone(&self.routes),
                ..DialConfig::default()
            });
            let trust = TlsTrust::new(self.cacert.iter().map(Vec::as_slice));
            trust.map(|trust| HttpClient::new(Arc::new(dialer), trust))
        });
        let request = request.map(|body| Full::new(body).map_err(Into::into).boxed_unsync());
        let (head, body) = client.await?.send(request).await?.into_parts();
        let body = Limited::new(body, MAX_TEXT_BYTES).collect().await?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }
}

impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Environment(…)")
    }
}

impl Env for Environment {
    fn var(&self, name: &str) -> Option<String> {
        self.get(&[name])
    }

    fn vars(&self) -> HashMap<String, String> {
        self.variables.clone().into_iter().collect()
    }

    fn home_dir(&self) -> Option<PathBuf> {
        self.get(&["HOME"]).map(PathBuf::from)
    }
}

/// Reads a small text file, as any editor saves it.
pub(crate) fn read(path: impl AsRef<Path>) -> std::io::Result<String> {
    text::read(File::open(path)?, MAX_TEXT_BYTES as u64)
}

impl FileRead for Environment {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>, Error> {
        read(path).map(String::into_bytes).map_err(|error| {
            let what = format!("cannot read {path}: {error}");
            if error.kind() == std::io::ErrorKind::NotFound {
                Error::unexpected(what).with_source(error)
            } else {
                self.note_trouble(what).with_source(error)
            }
        })
    }
}

impl HttpSend for Environment {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let sent = timeout(REQUEST_TIMEOUT, Box::pin(self.send(request))).await;
        let sent = sent.map_err(|_| self.note_trouble(format!("{host} does not answer")))?;
        let response = sent.map_err(|error| self.note_trouble(error.to_string()))?;
        if !response.status().is_success() {
            self.note_trouble(format!(
                "{host} answered with status {}",
                response.status().as_u16()
            ));
        }
        Ok(response)
    }
}

impl CommandExecute for Environment {
    async fn command_execute<'a>(
        &'a self,
        program: &'a str,
        args: &'a [&'a str],
    ) -> Result<CommandOutput, Error> {
        let mut command = Command::new(program);
        command.args(args).env_clear().envs(&self.variables);
        let output = command
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output()
            .await;
        let output = output.map_err(|error| {
            Error::command_unavailable(format!("cannot run {program}: {error}"))
        })?;
        if !output.status.success() {
            self.note_trouble(format!("{program} failed ({})", output.status));
        }
        Ok(CommandOutput {
            status: output.status.code().unwrap_or(-1),
            stdout: output.stdout,
            stderr: output.stderr,
        })
    }
}
