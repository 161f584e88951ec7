//! The variables, files, programs and network with which credentials are looked up.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fmt};

use bytes::Bytes;
use dfnode_base::redact;
use dfnode_base::{ambient, text_encoding};
use dfnode_http::{CONNECT_LIMIT, DialConfig, Dialer, HttpClient, Routes, TlsTrust};
use dfnode_source::{RingCrypto, one_line};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, Response};
use parking_lot::Mutex;
use reqsign_core::{CommandExecute, CommandOutput, Context, Env, Error, FileRead, HttpSend};
use tokio::process::Command;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout};

use crate::issuer_errors;

/// The limit on a file or a response with credentials.
const MAX_TEXT_BYTES: usize = 1024 * 1024;
/// How long a service that issues credentials may take. botocore waits as long.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);
/// The same for a service without TLS. It is on this host or its link, and often does not exist.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(20);
/// No further attempt begins after this time.
const RETRY_TIME: Duration = Duration::from_secs(20);
/// The limit on the attempts at a service that says that it is busy.
const MAX_ATTEMPTS: u32 = 6;
/// The limit on the attempts at one that cannot be reached.
const MAX_CONNECTIONS: u32 = 3;

/// Answers the requests of a test in place of the network.
#[cfg(test)]
pub(crate) type Services = Arc<dyn Fn(&Request<Bytes>) -> Response<Bytes> + Send + Sync>;

/// Where credentials are looked up. It prints no secret.
#[derive(Clone)]
pub struct LookupContext {
    variables: BTreeMap<String, String>,
    routes: Arc<Routes>,
    /// Further trust roots in PEM.
    cacert: Vec<Vec<u8>>,
    client: Arc<OnceCell<HttpClient>>,
    /// The last thing that went wrong. reqsign goes on to its next provider and reports nothing.
    trouble: Arc<Mutex<Option<String>>>,
    #[cfg(test)]
    pub(crate) services: Option<Services>,
}

/// Reads lines of `NAME=VALUE`.
pub(crate) fn read_variables(path: &Path) -> Result<Vec<(String, String)>, String> {
    let read = dfnode_base::trusted_path::open(path)
        .and_then(|file| text_encoding::read(file, MAX_TEXT_BYTES as u64));
    let text = read.map_err(|error| format!("cannot read {}: {error}", redact::file_name(path)))?;
    let mut variables = Vec::new();
    for (index, line) in text.lines().map(str::trim).enumerate() {
        if !line.is_empty() && !line.starts_with('#') {
            let wrong = || format!("{}, line {}: write NAME=VALUE", path.display(), index + 1);
            variables.push(assignment(line).ok_or_else(wrong)?);
        }
    }
    Ok(variables)
}

/// As in a shell, the value may be in quotes, and a comment may follow it. Nothing in it is expanded.
fn assignment(line: &str) -> Option<(String, String)> {
    let (name, written) = line.split_once('=')?;
    let (["export", name] | [name]) = name.split_whitespace().collect::<Vec<_>>()[..] else {
        return None;
    };
    let value = match written.trim().split_at_checked(1) {
        Some((quote @ ("\"" | "'"), quoted)) => {
            let (value, rest) = quoted.split_once(quote)?;
            let rest = rest.trim_start_matches([' ', '\t', ';']);
            (rest.is_empty() || rest.starts_with('#')).then_some(value)?
        }
        _ => written.split(" #").next()?.split("\t#").next()?.trim(),
    };
    Some((name.to_owned(), value.to_owned()))
}

impl LookupContext {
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
            #[cfg(test)]
            services: None,
        };
        // A service or a cron job may lack the variable, and the vendors' tools then ask the user database.
        let home = env::home_dir().map(|home| ("HOME".into(), home.into()));
        none.with_only(env::vars_os().chain(home).filter_map(text))
    }

    /// The same network, and only these variables.
    #[must_use]
    pub fn with_only(&self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        Self {
            variables: variables.into_iter().collect(),
            trouble: Arc::default(),
            ..self.clone()
        }
    }

    /// The same network, and only the variables in `path`, which has lines of the form `NAME=VALUE`.
    pub(crate) fn with_file(&self, path: &Path) -> Result<Self, String> {
        Ok(self.with_only(read_variables(path)?))
    }

    /// Returns a copy that also trusts `roots`, and records its last error separately from the original.
    pub(crate) fn for_login(mut self, roots: Option<&[u8]>) -> Self {
        if let Some(pem) = roots {
            self.cacert.push(pem.to_vec());
            self.client = Arc::default();
        }
        self.trouble = Arc::default();
        self
    }

    pub(crate) fn even_if_empty(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    pub(crate) fn has_variables_of(&self, other: &Self) -> bool {
        self.variables == other.variables
    }

    /// The value of the first of these variables that is set and not empty.
    pub fn get(&self, names: &[&str]) -> Option<String> {
        names
            .iter()
            .find_map(|name| self.variables.get(*name).filter(|it| !it.is_empty()))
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

    /// An error of reqsign, with the cause that it omits.
    pub(crate) fn explain(&self, error: &Error) -> String {
        let what = one_line(&error.to_string());
        match self.take_trouble().filter(|cause| !what.contains(cause)) {
            Some(cause) => format!("{what}: {cause}"),
            None => what,
        }
    }

    pub(crate) fn note_trouble(&self, what: String) -> Error {
        *self.trouble.lock() = Some(what.clone());
        Error::unexpected(what)
    }

    async fn send(
        &self,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, dfnode_http::BodyError> {
        #[cfg(test)]
        if let Some(services) = &self.services {
            return Ok(services(&request));
        }
        let client = self.client.get_or_try_init(async || {
            let dialer = Dialer::new(DialConfig {
                routes: Arc::clone(&self.routes),
                connect_limit: CONNECT_LIMIT,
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

impl fmt::Debug for LookupContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Environment(…)")
    }
}

impl Env for LookupContext {
    fn var(&self, name: &str) -> Option<String> {
        self.get(&[name])
    }

    fn vars(&self) -> HashMap<String, String> {
        let all = self.variables.clone().into_iter();
        all.filter(|(_, value)| !value.is_empty()).collect()
    }

    fn home_dir(&self) -> Option<PathBuf> {
        self.get(&["HOME"]).map(PathBuf::from)
    }
}

/// Reads a small text file, as any editor saves it.
pub(crate) fn read(path: impl AsRef<Path>) -> std::io::Result<String> {
    text_encoding::read(File::open(path)?, MAX_TEXT_BYTES as u64)
}

impl FileRead for LookupContext {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>, Error> {
        read(path).map(String::into_bytes).map_err(|error| {
            let what = format!(
                "cannot read {}: {error}",
                redact::file_name(Path::new(path))
            );
            if error.kind() == std::io::ErrorKind::NotFound {
                Error::unexpected(what).with_source(error)
            } else {
                self.note_trouble(what).with_source(error)
            }
        })
    }
}

impl HttpSend for LookupContext {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        let host = request.uri().host().unwrap_or_default();
        let (began, mut attempts) = (Instant::now(), 0);
        let is_local = request.uri().scheme_str() == Some("http");
        let limit = if is_local {
            LOCAL_TIMEOUT
        } else {
            REQUEST_TIMEOUT
        };
        let sent = loop {
            let sent = timeout(limit, Box::pin(self.send(request.clone()))).await;
            let sent = sent.map_err(|_| self.note_trouble(format!("{host} does not answer")))?;
            attempts += 1;
            let may_retry = match &sent {
                Ok(response) => attempts < MAX_ATTEMPTS && issuer_errors::is_passing(response),
                Err(_) => attempts < MAX_CONNECTIONS,
            };
            if !may_retry || began.elapsed() >= RETRY_TIME {
                break sent;
            }
            // Pods that start together must not ask again together.
            sleep(Duration::from_millis(
                (50 + ambient::seed() % 100) << attempts,
            ))
            .await;
        };
        let response = sent.map_err(|error| self.note_trouble(error.to_string()))?;
        if !response.status().is_success() {
            self.note_trouble(issuer_errors::describe(&request, &response));
        }
        Ok(response)
    }
}

impl CommandExecute for LookupContext {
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
