//! Prepares a caller's request for its kind of source, before the request finds its task.
//!
//! Every request for a store, hub, file or helper passes here. That is what allows the later steps to trust the name of
//! its content, the version that it has seen, and its URL's one spelling.

mod anonymous_probe;
mod hub_choice;
mod pinned_hubs;
mod retries;
mod server_and_credential;
mod supplied_source;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

pub use dfnode_credentials::without_key_reason;
use dfnode_credentials::{LookupContext, NodeKey, NodeKeys, User};
use dfnode_source::caller_source::FILE_SCHEME;
use dfnode_source::hubs::{File, FileLookupOptions, Hub, HubPath};
use dfnode_source::share::{Target, is_share};
use dfnode_source::{Inspection, Page, Source};
use dfnode_tracker::{Extent, SourceFailure};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use url::Url;

pub use self::anonymous_probe::{WithheldFile, files_of};
pub use self::hub_choice::HubCandidates;
use self::hub_choice::{HubMemory, hidden_file};
pub use self::pinned_hubs::{PinnedHubs, RepositoryId};
pub use self::retries::{RETRY_PAUSES, with_retries};
use self::retries::{RetryWaitMode, ask_or_recall};
use self::server_and_credential::at_endpoint_of;
use self::supplied_source::{lacks_descriptor, supply};
use crate::cache_hit_allowlist::AllowlistedHubFiles;
use crate::get::{DownloadSender, Fetch, GetError, SourcePolicy};
use crate::own_listeners::OwnListeners;
use crate::stale_if_error::{DescribedBy, FileFilters, StaleIfError, StaleResolution};

/// The limit on listings that are being read. Each may hold a whole page.
const MAX_LISTINGS: usize = 8;

const ALONE: &str = "a share's name or folder needs a `dfnode get` of its own";

/// What the operator has set.
#[derive(Debug, Clone)]
pub struct SourceSettings {
    /// The node's own keys, by name.
    pub keys: BTreeMap<String, NodeKey>,
    /// The mounts that are the same on every host.
    pub shared_mounts: Vec<PathBuf>,
    /// The default of [`GetRequest::max_age`](crate::get::GetRequest::max_age).
    pub max_age: Duration,
    /// Whether the upstream for `hf://` is declared a mirror.
    pub hub_upstream_is_mirror: bool,
    /// Whether the upstream for `modelscope://` is declared a mirror.
    pub modelscope_upstream_is_mirror: bool,
}

impl SourceSettings {
    /// Whether every name at the upstream for `hub` means the vendor's model.
    pub const fn is_mirror(&self, hub: Hub) -> bool {
        match hub {
            Hub::HuggingFace => self.hub_upstream_is_mirror,
            Hub::ModelScope => self.modelscope_upstream_is_mirror,
        }
    }
}

/// A node's ways to its sources.
#[derive(Debug)]
pub struct Sources {
    source: Source,
    keys: NodeKeys,
    listings: Semaphore,
    confinement: AllowlistedHubFiles,
    own: OwnListeners,
    hubs: HubMemory,
    stale_if_error: OnceLock<Weak<dyn StaleIfError>>,
}

const fn usage(what: String) -> GetError {
    GetError::Usage { what }
}

impl Sources {
    /// `environment` is the node's own.
    pub fn new(source: Source, environment: LookupContext) -> Self {
        Self {
            keys: NodeKeys::new(environment, source.clone()),
            source,
            listings: Semaphore::new(MAX_LISTINGS),
            confinement: AllowlistedHubFiles::default(),
            own: OwnListeners::default(),
            hubs: HubMemory::new(),
            stale_if_error: OnceLock::new(),
        }
    }

    /// Sends the questions to hubs and folders through `stale_if_error`. Only the first call has an effect.
    pub fn set_stale_if_error(&self, stale_if_error: Weak<dyn StaleIfError>) {
        let _ = self.stale_if_error.set(stale_if_error);
    }

    fn stale_if_error(&self, request: &Fetch) -> Option<Arc<dyn StaleIfError>> {
        let stale_if_error = self.stale_if_error.get()?.upgrade();
        stale_if_error.filter(|_| request.source != SourcePolicy::Only)
    }

    /// The listeners of this node's proxy.
    pub const fn own_listeners(&self) -> &OwnListeners {
        &self.own
    }

    /// The reader of all sources.
    pub const fn source(&self) -> &Source {
        &self.source
    }

    /// Prepares the request of the local user `uid` for a URL that is not a web server's. `sender` is told
    /// when a busy hub makes it wait.
    ///
    /// # Errors
    /// If the request is malformed, or a hub fails or refuses it.
    #[dfnode_base::compiled_once]
    pub async fn prepare(
        &self,
        settings: SourceSettings,
        uid: u32,
        request: Fetch,
        sender: &DownloadSender,
    ) -> Result<Fetch, GetError> {
        if request.descriptor().is_some() {
            return supply(settings.shared_mounts, uid, request).await;
        }
        if request.url.scheme() == FILE_SCHEME {
            // The descriptor is the only proof of the caller's rights.
            return Err(lacks_descriptor());
        }
        if is_share(&request.url) {
            return share(request);
        }
        if request.content.is_some() || request.seen.is_some() || *request.location() != request.url
        {
            // The proxy has already had its client authorized. A request over the control socket can set none of these.
            return Ok(request);
        }
        let ask = |request| self.prepare_at_server(&settings, uid, request, sender);
        self.at_either_hub(&settings, request, ask, |_| Vec::new())
            .await
    }

    async fn prepare_at_server(
        &self,
        settings: &SourceSettings,
        uid: u32,
        mut request: Fetch,
        sender: &DownloadSender,
    ) -> Result<Fetch, GetError> {
        let waiter = RetryWaitMode::Download(sender.wait_reason(), request.url.clone());
        self.direct(settings, uid, &mut request, &waiter).await?;
        let Some(place) = HubPath::of(&request.url).transpose().map_err(usage)? else {
            return Ok(request);
        };
        if request.source == SourcePolicy::Never {
            let what =
                "dfnode must ask the hub for each file's digest, so --no-source cannot be used";
            return Err(usage(what.to_owned()));
        }
        let question = FileLookupOptions {
            max_age: request.max_age.unwrap_or(settings.max_age),
            wants_details: true,
        };
        let ask = |failures| {
            let (request, place) = (&request, &place);
            async move {
                let Some(stale_if_error) = self.stale_if_error(request) else {
                    return Ok((
                        (
                            self.describe(request, place, question).await?,
                            DescribedBy::Hub,
                        ),
                        None,
                    ));
                };
                ask_or_recall(request, failures, |it| {
                    Arc::clone(&stale_if_error).file(it, place, question)
                })
                .await
            }
        };
        let ((file, witness), pause) = waiter.retry(ask).await?;
        if witness == DescribedBy::Notes {
            request = request.unconfirmed();
            if let Some(pause) = pause {
                sender.set_pause(pause);
            }
        }
        request.pinned_to(&place, &file).map_err(usage)
    }

    /// Asks a hub once about the file at `place`, with only the credentials of `request`, whose URL names that place.
    ///
    /// # Errors
    /// If the hub fails, refuses the caller, or has no such file.
    #[dfnode_base::compiled_once]
    pub async fn describe(
        &self,
        request: &Fetch,
        place: &HubPath,
        question: FileLookupOptions,
    ) -> Result<File, SourceFailure> {
        let read = request.for_source(Extent::Probe, Vec::new());
        self.source.describe(&read, place, question).await
    }

    /// Checks that a prepared request reaches its content within its allowlist, even if that content is cached.
    ///
    /// # Errors
    /// If the allowlist forbids a hop, or the source fails or refuses.
    #[dfnode_base::compiled_once]
    pub async fn confine(&self, request: &mut Fetch) -> Result<(), GetError> {
        let limit = request.timeout.unwrap_or(Duration::MAX);
        let checked = timeout(limit, self.confinement.check(&self.source, request));
        checked.await.unwrap_or(Err(GetError::Timeout))
    }

    /// The request that reads `url` with the node's key, whatever users that names. `None` if no key covers the URL.
    ///
    /// # Errors
    /// With a message for the operator, if the URL is malformed or the credential cannot be had.
    #[dfnode_base::compiled_once]
    pub async fn with_own_key(
        &self,
        settings: SourceSettings,
        url: &Url,
    ) -> Result<Option<Fetch>, String> {
        let (url, auth) = self
            .keys
            .apply(&settings.keys, url, User::Authorized)
            .await?;
        Ok(auth.map(|auth| Fetch::new(url).with_node_key(auth)))
    }

    /// Lists a page of the folder at the request's URL, for the local user `uid`.
    ///
    /// # Errors
    /// If the request is malformed, or the source fails, refuses it, or asks for a pause beyond the request's timeout.
    #[dfnode_base::compiled_once]
    pub async fn list(
        &self,
        settings: SourceSettings,
        uid: u32,
        mut request: Fetch,
        cursor: Option<&str>,
    ) -> Result<Page, GetError> {
        if is_share(&request.url) {
            return Err(usage(ALONE.to_owned()));
        }
        if !request.url.path().ends_with('/') {
            let path = format!("{}/", request.url.path());
            request.url.set_path(&path);
        }
        let ask = |request| self.list_at_server(&settings, uid, request, cursor);
        self.at_either_hub(&settings, request, ask, hidden_file)
            .await
    }

    async fn list_at_server(
        &self,
        settings: &SourceSettings,
        uid: u32,
        mut request: Fetch,
        cursor: Option<&str>,
    ) -> Result<Page, GetError> {
        let waiter = RetryWaitMode::Within(request.timeout.unwrap_or(Duration::MAX));
        let named = self.direct(settings, uid, &mut request, &waiter).await?;
        let (request, cursor) = (&request, cursor.filter(|it| *it != Page::UNCONFIRMED));
        let page = waiter
            .retry(|failures| async move {
                let _turn = self.listings.acquire().await;
                if let Some(stale_if_error) =
                    self.stale_if_error(request).filter(|_| cursor.is_none())
                {
                    let ask = |it| Arc::clone(&stale_if_error).first_page(it);
                    return Ok(ask_or_recall(request, failures, ask).await?.0);
                }
                let read = request.for_source(Extent::Probe, Vec::new());
                self.source.list(&read, cursor).await
            })
            .await?;
        at_endpoint_of(named.as_ref(), page)
    }

    /// Asks once about the file at the request's URL, for the local user `uid`.
    ///
    /// # Errors
    /// If the request is malformed, or the source fails or refuses it.
    #[dfnode_base::compiled_once]
    pub async fn inspect(
        &self,
        settings: SourceSettings,
        uid: u32,
        request: Fetch,
    ) -> Result<Inspection, GetError> {
        let settings = &settings;
        let ask = |mut request: Fetch| async move {
            let waiter = RetryWaitMode::Within(Duration::ZERO);
            self.direct(settings, uid, &mut request, &waiter).await?;
            let read = request.for_source(Extent::Probe, Vec::new());
            Ok(self.source.inspect(&read).await?)
        };
        self.at_either_hub(settings, request, ask, |_| Vec::new())
            .await
    }

    /// See [`StaleIfError::renew_access`]. The request has been [directed](Self::directed).
    #[dfnode_base::compiled_once]
    pub async fn renew_access(&self, request: &Fetch) -> bool {
        let (Some(stale_if_error), Some(Ok(place))) =
            (self.stale_if_error(request), HubPath::of(&request.url))
        else {
            return false;
        };
        request.has_credentials() && stale_if_error.renew_access(request, &place).await == Ok(true)
    }

    /// See [`StaleIfError::recall`].
    #[dfnode_base::compiled_once]
    pub async fn recall(
        &self,
        settings: SourceSettings,
        uid: u32,
        mut request: Fetch,
        filters: &FileFilters,
    ) -> Option<(Page, StaleResolution)> {
        let waiter = RetryWaitMode::Within(Duration::ZERO);
        let named = self
            .direct(&settings, uid, &mut request, &waiter)
            .await
            .ok()?;
        let (page, meaning) = self
            .stale_if_error(&request)?
            .recall(&request, filters)
            .await
            .ok()?;
        Some((at_endpoint_of(named.as_ref(), page).ok()?, meaning))
    }

    /// The reason with which a store or hub has just answered this request of the local user `uid` with `status`.
    #[dfnode_base::compiled_once]
    pub async fn reason(
        &self,
        settings: SourceSettings,
        uid: u32,
        mut request: Fetch,
        status: u16,
    ) -> Option<String> {
        request.source = SourcePolicy::Never;
        // If this fails, the request has failed at the same step.
        let _ = self
            .direct(
                &settings,
                uid,
                &mut request,
                &RetryWaitMode::Within(Duration::ZERO),
            )
            .await;
        self.source
            .reason(&request.for_source(Extent::Probe, Vec::new()), status)
    }
}

/// Prepares the request for a shared file, or for the list of a shared folder.
fn share(mut request: Fetch) -> Result<Fetch, GetError> {
    let Target::Address(address) = request.url.as_str().parse().map_err(usage)? else {
        return Err(usage(ALONE.to_owned()));
    };
    if request.source == SourcePolicy::Only {
        let what = "a share has no source, so --source-only cannot be used";
        return Err(usage(what.to_owned()));
    }
    request.url = address.url();
    (request.content, request.source) = (Some(address.content()), SourcePolicy::Never);
    Ok(request)
}
