//! Gives a request its server, its credential, and the full name of its model.

use std::time::Duration;

use dfnode_credentials::User;
use dfnode_source::hubs::HubPath;
use dfnode_source::{Page, check_scheme, is_web, normalize};
use dfnode_tracker::{Extent, SourceFailure};
use tokio::time::timeout;
use url::Url;

use super::retries::RetryWaitMode;
use super::{SourceSettings, Sources, usage};
use crate::get::{Caller, Fetch, GetError, SourcePolicy};

/// How long a command that downloads nothing waits for the owner of a model.
const OWNER_TIMEOUT: Duration = Duration::from_secs(5);

impl Sources {
    /// A request of the local user `uid` with the server and the credential that the node gives it.
    #[dfnode_base::compiled_once]
    pub async fn directed(
        &self,
        settings: SourceSettings,
        uid: u32,
        mut request: Fetch,
    ) -> Option<Fetch> {
        self.direct(&settings, uid, &mut request, &RetryWaitMode::PATIENT)
            .await
            .ok()?;
        Some(request)
    }

    /// The URL that names the task of `url`, or `url` itself if that is malformed.
    #[dfnode_base::compiled_once]
    pub async fn name(&self, settings: SourceSettings, url: &Url) -> Url {
        let upstream = self.upstream(&settings, url);
        let url = upstream.as_ref().unwrap_or(url);
        let applied = self.keys.apply(&settings.keys, url, User::Nobody).await;
        let url = applied.map_or_else(|_| url.clone(), |(url, _)| url);
        self.own.behind(&url).await.unwrap_or(url)
    }

    /// `url` with the full name of its model, if it lacks an owner and the notes or the hub know one. The hub is that of
    /// the URL, or else the proxy's. With a final slash the name may be an owner's, so no hub is asked.
    #[dfnode_base::compiled_once]
    pub async fn with_owner(&self, settings: SourceSettings, url: &Url) -> Option<Url> {
        HubPath::of(url)?.ok().filter(|place| !place.has_owner())?;
        let mut place = HubPath::of(&self.name(settings, url).await)?.ok()?;
        if !url.query_pairs().any(|(name, _)| name == "endpoint") {
            place.endpoint = self.own.hugging_face().unwrap_or(place.endpoint);
        }
        let mut request = Fetch::new(place.url().ok()?);
        request.source = SourcePolicy::Never;
        let mut full = self.find_owner(&request, &place).await.ok().flatten();
        if full.is_none() && !url.path().ends_with('/') {
            request.source = SourcePolicy::Auto;
            let asking = timeout(OWNER_TIMEOUT, self.find_owner(&request, &place));
            full = asking.await.ok()?.ok()?;
        }
        let mut full = full?.url().ok()?;
        full.set_query(url.query());
        if HubPath::of(&full)?.ok()?.revision != place.revision {
            full.query_pairs_mut()
                .append_pair("revision", &place.revision);
        }
        Some(full)
    }

    async fn find_owner(
        &self,
        request: &Fetch,
        place: &HubPath,
    ) -> Result<Option<HubPath>, SourceFailure> {
        match self.stale_if_error(request) {
            Some(stale_if_error) => stale_if_error.with_owner(request, place).await,
            None if request.source == SourcePolicy::Never => Ok(None),
            None => {
                let read = request.for_source(Extent::Probe, Vec::new());
                self.source.with_owner(&read, place).await
            }
        }
    }

    /// Gives a request its server, its credential, and the full name of its model. If it names this node's own endpoint
    /// or none, it goes to the hub behind that, and the URL that it had is returned.
    #[dfnode_base::compiled_once]
    pub(super) async fn direct(
        &self,
        settings: &SourceSettings,
        uid: u32,
        request: &mut Fetch,
        waiter: &RetryWaitMode,
    ) -> Result<Option<Url>, GetError> {
        let bare = self.choose_hub(settings, request).await;
        self.log_in(settings, uid, request).await?;
        let behind = self.own.behind(&request.url).await;
        // An allowlist was checked against the URL as the caller wrote it.
        let behind = behind.filter(|_| request.allowlist().is_none());
        let named = behind.map(|behind| std::mem::replace(&mut request.url, behind));
        if named.is_some() {
            self.log_in(settings, uid, request).await?;
        }
        if let Some(Ok(place)) = HubPath::of(&request.url)
            && !place.has_owner()
            && let Some(full) = waiter.retry(|_| self.find_owner(request, &place)).await?
        {
            request.url = full.url().map_err(usage)?;
            self.log_in(settings, uid, request).await?;
        }
        Ok(bare.or(named))
    }

    /// Normalizes the URL, and gives a caller without a credential that of the node, if it may use one.
    async fn log_in(
        &self,
        settings: &SourceSettings,
        uid: u32,
        request: &mut Fetch,
    ) -> Result<(), GetError> {
        check_scheme(&request.url).map_err(|unknown| usage(unknown.to_string()))?;
        if request.auth().is_some() || is_web(&request.url) || uid == Caller::POD.uid {
            request.url = normalize(&request.url).map_err(usage)?;
            return Ok(());
        }
        let applied = self
            .keys
            .apply(&settings.keys, &request.url, User::Local(uid));
        let (url, auth) = applied.await.map_err(usage)?;
        request.url = url;
        if let Some(auth) = auth {
            // A header could turn the request into another, and the caller's roots could vouch for another server.
            request.headers.clear();
            request.cacert = None;
            *request = request.clone().with_node_key(auth);
        }
        Ok(())
    }
}

/// Moves a hub's page to the endpoint that the caller has `named`, because the caller gives its token only to that.
pub(super) fn at_endpoint_of(named: Option<&Url>, mut page: Page) -> Result<Page, GetError> {
    if let Some(url) = named
        && let Some(Ok(named)) = HubPath::of(url)
    {
        for entry in &mut page.entries {
            if let Some(Ok(place)) = HubPath::of(&entry.url) {
                let endpoint = named.endpoint.clone();
                entry.url = HubPath { endpoint, ..place }.url_like(url).map_err(usage)?;
            }
        }
    }
    Ok(page)
}
