//! Adds to a request what only its caller can get: a credential, an open file, or a running helper.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use dfnode_base::blocking::spawn_blocking;
use dfnode_content::file_scheme;
use dfnode_credentials::{Login, LookupContext, Options};
use dfnode_node::get::{Auth, Fetch, GetError, Role, SourcePolicy};
use dfnode_node::ops::{ShowReason, ShowUpstreamHub};
use dfnode_source::caller_source::FILE_SCHEME;
use dfnode_source::hubs::{HubPath, is_hash};
use dfnode_source::share::is_share;
use dfnode_source::{check_scheme, is_web, named_region, normalize};
use tokio::sync::{Mutex, OnceCell};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use url::Url;

use crate::config::{Settings, routes};
use crate::exit::{Exit, ExitError};
use crate::value_parsers::helper_of;

/// The status with which the node says that the caller's file has changed.
const GONE: u16 = 410;

/// Serves all downloads of one command.
#[derive(Debug, Default)]
pub(crate) struct RequestPreparer {
    options: Options,
    config: Option<PathBuf>,
    /// Further roots for the services that issue credentials.
    cacert: Option<Vec<u8>>,
    environment: OnceCell<LookupContext>,
    logins: Mutex<BTreeMap<String, Option<Arc<Login>>>>,
}

/// A request that is ready for a node.
#[derive(Debug)]
pub(crate) struct ReadyRequest {
    pub(crate) request: Fetch,
    login: Option<Arc<Login>>,
    /// The credential from `login`.
    auth: Option<Auth>,
    /// The URL before `login` has located it.
    named: Url,
    /// Whether the request has the roots from `login`.
    has_roots: bool,
    at: Instant,
    _helper: Option<AbortOnDropHandle<()>>,
}

impl RequestPreparer {
    pub(crate) fn new(options: Options, config: Option<PathBuf>, cacert: Option<Vec<u8>>) -> Self {
        Self {
            options,
            config,
            cacert,
            ..Self::default()
        }
    }

    /// This process's variables, with the routes that an embedded node would have.
    pub(in crate::get) async fn environment(&self) -> Result<&LookupContext, ExitError> {
        let make = async || {
            let config = self
                .config
                .iter()
                .flat_map(|file| ["--config".into(), file.into()]);
            let settings = Settings::of_run(config.chain(["--data=/".into()]).collect())?;
            let roots = self.cacert.iter().cloned().collect();
            Ok(LookupContext::of_process(
                routes(&settings, Role::Embedded)?,
                roots,
            ))
        };
        self.environment.get_or_try_init(make).await
    }

    async fn login(&self, url: &Url) -> Result<Option<Arc<Login>>, ExitError> {
        let is_own = url.scheme() == FILE_SCHEME || is_share(url);
        if is_web(url) || is_own || check_scheme(url).is_err() {
            return Ok(None);
        }
        let mut logins = self.logins.lock().await;
        if let Some(login) = logins.get(url.scheme()) {
            return Ok(login.clone());
        }
        let environment = self.environment().await?.clone();
        let login = Login::new(url.scheme(), self.options.clone(), environment);
        let login = login.map_err(ExitError::usage)?.map(Arc::new);
        logins.insert(url.scheme().to_owned(), login.clone());
        Ok(login)
    }

    /// Adds the endpoint and the revision to `url`.
    pub(crate) async fn locate(&self, url: &Url) -> Result<Url, ExitError> {
        let login = self.login(url).await?;
        Ok(login.map_or_else(|| url.clone(), |login| login.locate(url)))
    }

    /// Prepares one attempt at `request`.
    pub(in crate::get) async fn open(&self, request: Fetch) -> Result<ReadyRequest, ExitError> {
        let mut opened = ReadyRequest {
            login: Box::pin(self.login(&request.url)).await?,
            named: request.url.clone(),
            has_roots: false,
            request,
            auth: None,
            at: Instant::now(),
            _helper: None,
        };
        let url = opened.request.url.clone();
        opened.direct();
        if let Some(login) = &opened.login {
            if login.is_for(&url) {
                opened.auth = login
                    .auth(&url, Duration::MAX)
                    .await
                    .map_err(no_credential)?;
            }
            let auth = match (opened.request.auth().cloned(), opened.auth.clone()) {
                (Some(Auth::Certificate { pem, .. }), with) => Some(Auth::Certificate {
                    pem,
                    with: with.map(Box::new),
                }),
                (_, auth) => auth,
            };
            if let Some(auth) = auth {
                opened.request = opened.request.with_auth(auth);
            }
        } else if url.scheme() == FILE_SCHEME {
            let (file, real) =
                spawn_blocking(move || file_scheme::open(&url).map_err(|it| unreadable(it, &url)))
                    .await??;
            opened.request.url = real;
            opened.request = opened
                .request
                .with_descriptor(OwnedFd::from(file).into(), None);
        } else if let Some(helper) = helper_of(&url) {
            let program = helper.path().to_owned();
            let (socket, work) = helper.serve(url)?;
            return Ok(ReadyRequest {
                request: opened.request.with_descriptor(socket.into(), Some(program)),
                _helper: Some(AbortOnDropHandle::new(tokio::spawn(work))),
                ..opened
            });
        }
        Ok(opened)
    }
}

impl ReadyRequest {
    /// Gives the request the server and the roots of its login.
    pub(crate) fn direct(&mut self) {
        let Some(login) = &self.login else { return };
        self.request.url = login.locate(&self.named);
        if let Some(roots) = login.needed_roots().filter(|_| !self.has_roots) {
            let own = self.request.cacert.take();
            self.request.cacert =
                Some(own.map_or_else(|| roots.to_vec(), |own| [&own[..], &roots[..]].join(&b'\n')));
            self.has_roots = true;
        }
    }

    /// Lets the login learn from a failure. Returns whether it would [direct](Self::direct) the request differently.
    pub(crate) fn adapt_to(&self, failure: &ExitError) -> Result<bool, ExitError> {
        let Some(login) = &self.login else {
            return Ok(false);
        };
        login
            .adapt_to(&format!("{:#}", failure.error))
            .map_err(ExitError::usage)?;
        Ok(login.locate(&self.named) != self.request.url
            || login.needed_roots().is_some() != self.has_roots)
    }

    /// The question for the reason of a store or hub, if the message of a failure names its status.
    pub(crate) fn question(&self, failure: &str) -> Option<ShowReason> {
        let (_, rest) = failure
            .rsplit_once("status ")
            .filter(|_| self.login.is_some())?;
        Some(ShowReason {
            status: rest.get(..3)?.parse().ok()?,
            request: self.request.clone(),
        })
    }

    /// The question for the node's upstream hub, if the request is for a hub and names none.
    pub(crate) fn hub_question(&self) -> Option<ShowUpstreamHub> {
        let url = &self.request.url;
        (HubPath::of(url).is_some() && HubPath::lacks_endpoint(url)).then(|| ShowUpstreamHub {
            request: Fetch::new(url.clone()),
        })
    }

    /// Whether a hub's branch may have moved after the hub named the file's digest.
    pub(in crate::get) fn has_moved(&self, failure: &ExitError) -> bool {
        let is_mismatch = matches!(
            failure.error.downcast_ref(),
            Some(GetError::DigestMismatch { .. } | GetError::Changed)
        );
        is_mismatch && self.request.digest.is_none() && is_hub_branch(&self.request.url)
    }

    /// Whether another attempt may fare better: the file has changed, the credential has been renewed, or the login has
    /// been corrected. If the attempt `has_progressed`, the node's own credential may have expired.
    pub(in crate::get) async fn may_retry(
        &self,
        failure: &ExitError,
        has_progressed: bool,
    ) -> Result<bool, ExitError> {
        let (error, refused) = (failure.error.downcast_ref(), Instant::now());
        Ok(match (error, &self.login) {
            (Some(GetError::SourceRefused { status: GONE }), None) => {
                self.request.url.scheme() == FILE_SCHEME
            }
            (Some(GetError::SourceRefused { .. }), Some(login)) if self.auth.is_some() => {
                // One lookup of the credential serves all downloads that began before it. A download that has made
                // progress needs a lookup made after the refusal, because the credential may have expired meanwhile.
                let since = if has_progressed { refused } else { self.at };
                login
                    .renew(&self.named, since)
                    .await
                    .map_err(no_credential)?
                    != self.auth
            }
            (Some(GetError::SourceRefused { .. }), Some(_)) => has_progressed,
            (Some(GetError::SourceFailed { what } | GetError::Usage { what }), Some(login)) => {
                let region = named_region(what).inspect(|it| login.set_region(&self.named, it));
                region.is_some() || self.adapt_to(failure)?
            }
            _ => false,
        })
    }

    /// Adds to a failure the source's `reason`, and what the user can do about it. `hub` answers [`Self::hub_question`].
    pub(crate) async fn explain(
        &self,
        failure: ExitError,
        reason: Option<String>,
        hub: Option<HubReply>,
    ) -> ExitError {
        let said = reason.as_deref().map_or_default(quoted);
        let (url, error) = (&self.request.url, &failure.error);
        let upstream = hub_advice(url, self.auth.is_some(), hub);
        let explained = match (error.downcast_ref(), &self.login) {
            (Some(GetError::SourceRefused { status }), Some(login)) => {
                // A 401 is about the credential, whatever its reason.
                let has_reason = reason.is_some() && *status != 401;
                let advice = login.advice(url, self.auth.as_ref(), has_reason).await;
                let gap = if advice.is_empty() { "" } else { "; " };
                // The hub does not tell a missing repository from a private one.
                let name = if url.scheme() == "hf" && *status == 401 && !said.contains("Gated") {
                    "; or check the name, which for a data set begins with hf://datasets/"
                } else {
                    ""
                };
                anyhow!("{error:#}{said}{gap}{advice}{upstream}{name}")
            }
            (Some(GetError::SourceFailed { what }), _)
                if self.auth.is_some() && HubPath::of(url).is_some() =>
            {
                let what = format!(
                    "{what}{said}; if the model is gated or private, only a pin with --keep-access serves it during an outage, to tokens that the hub has lately accepted{upstream}"
                );
                GetError::SourceFailed { what }.into()
            }
            (Some(GetError::SourceFailed { what }), _) if reason.is_some() => {
                let what = format!("{what}{said}");
                GetError::SourceFailed { what }.into()
            }
            (Some(GetError::SourceRefused { .. }), None) if url.scheme() == FILE_SCHEME => {
                return ExitError::from(GetError::Changed);
            }
            (Some(GetError::NoSource), _) if is_share(url) => anyhow!(
                "no host gives all of this share: it has ended or was blocked, its hosts are down or cannot send it, or its file was changed; see `dfnode jobs`"
            ),
            (Some(GetError::NoSource), _)
                if self.request.source != SourcePolicy::Never && HubPath::of(url).is_some() =>
            {
                anyhow!("no peer has it, and the hub is down or busy")
            }
            (Some(GetError::NoSource), _) if self.request.version().is_some() => {
                anyhow!("no peer has the listed version, and the source is down or busy")
            }
            (Some(GetError::NotFound), _) if !is_web(url) && url.scheme() != FILE_SCHEME => {
                anyhow!("{error:#}{said}; {}{upstream}", not_found_advice(url))
            }
            _ => return failure,
        };
        ExitError::new(failure.exit, explained)
    }
}

/// Whether the content of a hub's `url` may change while it is read. Hugging Face names the commit of a branch.
pub(in crate::get) fn is_hub_branch(url: &Url) -> bool {
    let is_branch = matches!(HubPath::of(url), Some(Ok(place)) if !is_hash(&place.revision));
    is_branch && url.scheme() != "hf"
}

/// A source's reason, as it follows the message of a failure.
pub(crate) fn quoted(reason: &str) -> String {
    format!("; it says \"{reason}\"")
}

/// The node's upstream hub, if it has one.
type HubReply = Option<String>;

/// Says how a token gets to the node's upstream `hub`, or past it. Only the user knows for which hub a token is.
fn hub_advice(url: &Url, has_token: bool, hub: Option<HubReply>) -> String {
    let is_hf = url.scheme() == "hf";
    let (variable, setting) = if is_hf {
        ("HF_ENDPOINT", "hub-upstream-is-mirror")
    } else {
        ("MODELSCOPE_ENDPOINT", "modelscope-upstream-is-mirror")
    };
    match hub {
        Some(Some(hub)) => {
            let vendor = HubPath::of(url).and_then(Result::ok);
            let vendor = vendor.map_or_default(|it| it.endpoint);
            format!(
                "; a token for this node's upstream hub also needs {variable}={hub}; \
                 if that hub is a mirror, use {variable}={vendor}, or the node's setting {setting}"
            )
        }
        // Daemons up to 0.4.0 do not answer the question.
        None if has_token && is_hf && HubPath::lacks_endpoint(url) => {
            "; if your token is for the node's hub-upstream, set HF_ENDPOINT to that hub".to_owned()
        }
        Some(None) | None => String::new(),
    }
}

fn not_found_advice(url: &Url) -> String {
    let normal = normalize(url).unwrap_or_else(|_| url.clone());
    let endpoint = normal.query_pairs().find(|(name, _)| name == "endpoint");
    let endpoint = endpoint.filter(|_| !HubPath::lacks_endpoint(url));
    let asked = endpoint.map_or_else(String::new, |(_, it)| {
        format!(" and that {it} is its server")
    });
    let what = match url.scheme() {
        "hf" | "modelscope" if asked.is_empty() => "the repository, revision and path",
        "hf" | "modelscope" => "the repository, revision and path,",
        _ if asked.is_empty() => "the path",
        _ => "the bucket and key,",
    };
    let hint = match url.path() {
        path if path.contains('*') => "; for a pattern, use -r and --include",
        path if path.ends_with('/') => "",
        _ => "; a folder needs -r",
    };
    format!("check {what}{asked}{hint}")
}

fn no_credential(what: String) -> ExitError {
    ExitError::new(Exit::SourceRefused, anyhow!(what))
}

/// The failure for a `file://` URL that cannot be read.
pub(in crate::get) fn unreadable(error: io::Error, url: &Url) -> ExitError {
    let exits = [
        (io::ErrorKind::NotFound, Exit::NotFound),
        (io::ErrorKind::PermissionDenied, Exit::SourceRefused),
        (io::ErrorKind::InvalidInput, Exit::Usage),
    ];
    let exit = exits.into_iter().find(|(kind, _)| *kind == error.kind());
    let exit = exit.map_or(Exit::SourceFailed, |(_, exit)| exit);
    ExitError::new(exit, anyhow!(error).context(format!("cannot read {url}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_daemon_may_have_an_upstream_hub() {
        let url = Url::parse("hf://team/model/a").unwrap();
        assert!(hub_advice(&url, true, None).contains("HF_ENDPOINT"));
        assert_eq!(hub_advice(&url, true, Some(None)), "");
    }
}
