//! Chooses the hub for a name that has no endpoint, on a node whose upstream hub is not the vendor's.
//!
//! The name means the upstream's model, and the request goes there without the caller's credentials. At the vendor the
//! same name may be a stranger's, and the token may be the company's. So a caller with a credential goes to the vendor
//! only for a model that the upstream refuses or lacks, and only in these cases:
//!
//! - The token has the vendor's form, both hubs show the same commit to anybody, and the vendor wants a login too.
//! - The operator has declared the upstream a mirror. A refusal counts only if the vendor wants a login too.
//!
//! A pin remembers that it has gone to the vendor, and such callers follow it even while either hub is down.

use std::sync::Arc;

use dfnode_credentials::User;
use dfnode_http::{AUTHORIZATION_TTL, ExpiringMap, FallbackTimeout};
use dfnode_source::hubs::{Hub, HubPath};
use dfnode_source::{Entry, Page, normalize, secrets};
use dfnode_tracker::SourceFailure;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use url::Url;

use super::anonymous_probe::{
    HubDown, HubProber, ListingOutcome, WithheldFile, files_of, is_same_commit,
};
use super::pinned_hubs::{PinnedHubs, RepositoryId};
use super::{SourceSettings, Sources};
use crate::get::{Fetch, GetError, SourcePolicy};

/// The limit on the files that the vendor is asked for, to see whether it wants a login.
const MAX_VENDOR_QUESTIONS: usize = 64;

/// Whether a revision comes from the vendor. One caller finds that out while the others wait.
type Verdict = Arc<OnceCell<bool>>;

/// What a node remembers about the hubs of names.
#[derive(Debug)]
pub(super) struct HubMemory {
    verdicts: Mutex<ExpiringMap<[u8; 32], Verdict>>,
    pins: Mutex<PinnedHubs>,
}

impl HubMemory {
    pub(super) fn new() -> Self {
        Self {
            verdicts: Mutex::new(ExpiringMap::new(AUTHORIZATION_TTL)),
            pins: Mutex::default(),
        }
    }
}

impl Sources {
    /// Replaces what the node knows about the hubs of pins.
    pub fn set_pinned_hubs(&self, pins: PinnedHubs) {
        *self.hubs.pins.lock() = pins;
    }

    /// `url` at this node's upstream hub, unless it names a server or one of the node's keys does.
    pub(super) fn upstream(&self, settings: &SourceSettings, url: &Url) -> Option<Url> {
        let upstream = self.own.upstream(url)?;
        let normal = normalize(&upstream).ok()?;
        (!settings.keys.values().any(|key| key.covers(&normal))).then_some(upstream)
    }

    /// `url` at the hub that takes the vendor's place: the upstream, or else that of the node's key for the name.
    async fn instead_of_vendor(&self, settings: &SourceSettings, url: &Url) -> Option<Url> {
        self.own.upstream(url)?;
        let (upstream, vendor) = (self.upstream(settings, url), HubPath::of(url)?.ok()?);
        if upstream.is_some() || settings.is_mirror(vendor.hub) {
            return upstream;
        }
        let Ok((of_key, _)) = Box::pin(self.keys.apply(&settings.keys, url, User::Nobody)).await
        else {
            return self.own.upstream(url);
        };
        (HubPath::of(&of_key)?.ok()?.endpoint != vendor.endpoint).then_some(of_key)
    }

    /// The hub that a request for `url` reaches without its credentials, if that is not the vendor's.
    #[dfnode_base::compiled_once]
    pub async fn upstream_hub(&self, settings: &SourceSettings, url: &Url) -> Option<String> {
        let url = self.instead_of_vendor(settings, url).await?;
        Some(HubPath::of(&url)?.ok()?.endpoint)
    }

    /// The choice that `request` has, if it brings credentials and names no hub.
    pub fn hub_choice(
        &self,
        settings: &SourceSettings,
        request: &Fetch,
    ) -> Option<Box<HubCandidates<'_>>> {
        let upstream = HubPath::of(&self.upstream(settings, &request.url)?)?.ok()?;
        let vendor = HubPath::of(&request.url)?.ok()?;
        if !request.has_credentials() || request.allowlist().is_some() {
            return None;
        }
        let (is_mirror, pins) = (settings.is_mirror(vendor.hub), self.hubs.pins.lock());
        Some(Box::new(HubCandidates {
            sources: self,
            request: request.clone(),
            is_mirror,
            is_pinned: pins.bypassed.contains(&RepositoryId::of(&upstream))
                || is_mirror && pins.commits.contains_key(&RepositoryId::of(&vendor)),
            upstream,
            vendor,
        }))
    }

    /// Gives a request that names no hub the one to ask first. If that is not the vendor's, the request loses its
    /// credentials, and the URL that it had is returned.
    #[dfnode_base::compiled_once]
    pub async fn choose_hub(&self, settings: &SourceSettings, request: &mut Fetch) -> Option<Url> {
        // An allowlist was checked against the URL as the caller wrote it.
        if request.allowlist().is_some() {
            return None;
        }
        if let Some(choice) = self.hub_choice(settings, request)
            && choice.begins_at_vendor().await
        {
            *request = choice.at_vendor();
            return None;
        }
        // A caller without a credential gets the hub of a key together with that key.
        let moved = match request.auth() {
            Some(_) => self.instead_of_vendor(settings, &request.url).await?,
            None => self.upstream(settings, &request.url)?,
        };
        request.drop_credentials();
        Some(std::mem::replace(&mut request.url, moved))
    }

    /// Whether the credentials of `request` may go to the server that its URL means on a node without an upstream.
    #[dfnode_base::compiled_once]
    pub async fn may_bypass_upstream(&self, settings: &SourceSettings, request: &Fetch) -> bool {
        match self.hub_choice(settings, request) {
            Some(choice) => choice.is_mirror || choice.leads_to_vendor(None).await,
            None => self.upstream_hub(settings, &request.url).await.is_none(),
        }
    }

    /// Calls `ask`, and calls it again with the vendor's hub if the upstream withholds the model and the rule allows that.
    /// `doubted` names the files in an answer that the upstream may withhold nevertheless.
    pub(super) async fn at_either_hub<T, F>(
        &self,
        settings: &SourceSettings,
        request: Fetch,
        ask: impl Fn(Fetch) -> F,
        doubted: fn(&T) -> Vec<HubPath>,
    ) -> Result<T, GetError>
    where
        F: Future<Output = Result<T, GetError>>,
    {
        let choice = self.hub_choice(settings, &request);
        let Some(choice) = choice.filter(|it| it.suits_vendor()) else {
            return ask(request).await;
        };
        if !choice.begins_at_vendor().await {
            let outcome = ask(request).await;
            let withheld = match outcome.as_ref().map(doubted).map_err(Clone::clone) {
                Ok(files) => choice.find_withheld(files).await,
                Err(error) => choice.withheld_by(&error),
            };
            if withheld.is_none() || !choice.leads_to_vendor(withheld.as_ref()).await {
                return outcome;
            }
        }
        ask(choice.at_vendor()).await
    }
}

/// A file whose digest `page` hides. The caller needs the digests, and the vendor shows them to its token.
pub(super) fn hidden_file(page: &Page) -> Vec<HubPath> {
    let is_hidden = |it: &&Entry| it.tag.is_none() && !it.path.ends_with('/');
    files_of(
        page.entries
            .iter()
            .find(is_hidden)
            .filter(|_| !page.is_unconfirmed()),
    )
}

/// The two hubs that a request with credentials may mean.
#[derive(Debug)]
pub struct HubCandidates<'a> {
    sources: &'a Sources,
    request: Fetch,
    upstream: HubPath,
    vendor: HubPath,
    is_mirror: bool,
    /// Whether a pin has this name from the vendor.
    is_pinned: bool,
}

impl HubCandidates<'_> {
    /// What the request names at the upstream.
    pub const fn upstream(&self) -> &HubPath {
        &self.upstream
    }

    /// The request with its credentials, for the vendor's hub.
    pub fn at_vendor(&self) -> Fetch {
        let mut request = self.request.clone();
        HubPath::name_endpoint(&mut request.url);
        request
    }

    /// What the upstream withholds, if it has answered the request with `error`.
    pub fn withheld_by(&self, error: &GetError) -> Option<WithheldFile> {
        let failure = if let GetError::SourceRefused { status } = *error {
            SourceFailure::Refused { status }
        } else {
            (*error == GetError::NotFound).then_some(SourceFailure::NotFound)?
        };
        let place = self.upstream.clone();
        Some(WithheldFile { place, failure })
    }

    /// Asks the upstream for `files` until it withholds one.
    #[dfnode_base::compiled_once]
    pub async fn find_withheld(&self, mut files: Vec<HubPath>) -> Option<WithheldFile> {
        for file in &mut files {
            file.endpoint.clone_from(&self.upstream.endpoint);
        }
        // A mirror may fetch a whole file before it answers.
        self.probe(FallbackTimeout::BRIEF)
            .find_withheld(&files)
            .await
            .ok()?
    }

    /// Whether the model comes from the vendor. Unless something is known to be `withheld`, the upstream is asked.
    #[dfnode_base::compiled_once]
    pub async fn leads_to_vendor(&self, withheld: Option<&WithheldFile>) -> bool {
        if !self.suits_vendor() {
            return false;
        }
        let verdict = self.verdict(&self.upstream.revision);
        if self.request.source == SourcePolicy::Never {
            return verdict.get().copied().unwrap_or(self.is_pinned);
        }
        let deciding = Box::pin(async {
            if self.is_pinned {
                return Ok(!self.upstream_gives_all().await);
            }
            self.compare_hubs(withheld).await.ok_or(())
        });
        verdict.get_or_try_init(|| deciding).await == Ok(&true)
    }

    /// Whether a pin or a recent refusal leads to the vendor.
    async fn begins_at_vendor(&self) -> bool {
        (self.is_pinned || self.verdict(&self.upstream.revision).initialized())
            && self.leads_to_vendor(None).await
    }

    /// Whether the credentials may be meant for the vendor.
    fn suits_vendor(&self) -> bool {
        let prefix = match self.vendor.hub {
            Hub::HuggingFace => "hf_",
            Hub::ModelScope => "ms-",
        };
        let all = secrets(
            &self.request.url,
            &self.request.headers,
            self.request.auth(),
        );
        self.is_mirror
            || all.iter().all(|(name, value)| {
                let (scheme, token) = value.trim().split_once(' ').unwrap_or_default();
                name == "authorization"
                    && scheme.eq_ignore_ascii_case("bearer")
                    && token.starts_with(prefix)
            })
    }

    async fn upstream_gives_all(&self) -> bool {
        let probe = self.probe(FallbackTimeout::BRIEF);
        let Ok(ListingOutcome::Shown(page)) = probe.list(&top_of(&self.upstream)).await else {
            return false;
        };
        let files = files_of(&page.entries);
        page.next.is_none() && matches!(probe.find_withheld(&files).await, Ok(None))
    }

    /// Applies the rule to a name without a pin. Returns `None` if a hub is down, or the upstream withholds nothing.
    async fn compare_hubs(&self, withheld: Option<&WithheldFile>) -> Option<bool> {
        let probe = self.probe(FallbackTimeout::PATIENT);
        let page = match probe.list(&top_of(&self.upstream)).await.ok()? {
            ListingOutcome::Shown(page) => page,
            ListingOutcome::Refused if self.is_mirror => {
                return self.vendor_agrees(None, "").await.ok();
            }
            ListingOutcome::Refused | ListingOutcome::Missing => return Some(self.is_mirror),
        };
        let path = match withheld {
            Some(WithheldFile { place, failure }) => {
                let is_listed = page.entries.iter().any(|it| it.path == place.path);
                (is_listed || *failure != SourceFailure::NotFound).then(|| place.path.clone())?
            }
            None => {
                self.find_withheld(files_of(&page.entries))
                    .await?
                    .place
                    .path
            }
        };
        let is_vendors =
            self.has_pinned_commit(&page) || self.vendor_agrees(Some(&page), &path).await.ok()?;
        if let Some(commit) = &page.commit {
            // The requests for the listed files name the commit.
            let _ = self.verdict(commit).set(is_vendors);
        }
        Some(is_vendors)
    }

    /// Whether a pin has read the commit of the upstream's `page` from the vendor.
    fn has_pinned_commit(&self, page: &Page) -> bool {
        let pins = self.sources.hubs.pins.lock();
        let pinned = pins.commits.get(&RepositoryId::of(&self.vendor));
        pinned
            .zip(page.commit.as_ref())
            .is_some_and(|(all, commit)| all.contains(commit))
    }

    /// Whether the vendor has what the upstream has `shown`, and wants a login too. It is first asked for `path`.
    async fn vendor_agrees(&self, shown: Option<&Page>, path: &str) -> Result<bool, HubDown> {
        let probe = self.probe(FallbackTimeout::PATIENT);
        let page = match probe.list(&top_of(&self.vendor)).await? {
            ListingOutcome::Shown(page) => page,
            ListingOutcome::Refused => return Ok(self.is_mirror),
            ListingOutcome::Missing => return Ok(false),
        };
        if !self.is_mirror && !shown.is_some_and(|it| is_same_commit(it, &page)) {
            return Ok(false);
        }
        let mut files = files_of(&page.entries);
        files.sort_by_key(|it| it.path != path);
        files.truncate(MAX_VENDOR_QUESTIONS);
        Ok(probe.find_withheld(&files).await?.is_some())
    }

    fn verdict(&self, revision: &str) -> Verdict {
        // A caller's own roots may vouch for other servers.
        let top = self.upstream.at(revision, "");
        let mut hasher = blake3::Hasher::new();
        hasher.update(format!("{:?}", (top, self.is_mirror, self.is_pinned)).as_bytes());
        hasher.update(self.request.cacert.as_deref().unwrap_or_default());
        let key = hasher.finalize().into();
        let verdicts = self.sources.hubs.verdicts.lock();
        verdicts.get(&key).unwrap_or_else(|| {
            let verdict = Verdict::default();
            verdicts.insert(key, Arc::clone(&verdict));
            verdict
        })
    }

    const fn probe(&self, wait: FallbackTimeout) -> HubProber<'_> {
        HubProber {
            source: &self.sources.source,
            caller: &self.request,
            wait,
        }
    }
}

fn top_of(place: &HubPath) -> HubPath {
    place.at(&place.revision, "")
}
