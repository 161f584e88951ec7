//! Reads an image as a container engine would through the proxy, so the tasks and notes are those of a later pull.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use dfnode_http::{Body, copy};
use dfnode_node::Handle;
use dfnode_node::get::{Fetch, GetError, SourcePolicy};
use dfnode_node::internal_api::JobNote;
use dfnode_node::outbound::Allowlist;
use dfnode_tracker::Digest;
use hyper::header::{ACCEPT, AUTHORIZATION, HeaderMap, HeaderValue, USER_AGENT};
use hyper::{Request, Response, StatusCode};
use ring::digest::{SHA256, digest};
use tokio::sync::Mutex;
use tokio::time::timeout;
use url::Url;

use super::login::{Authorization, RegistryLogin, failed, refusal};
use super::manifest::{ImagePart, by_platform, listed, listed_manifests, own_platform};
use super::name::ImageName;
use crate::catalogue::LookupOnly;
use crate::registry::anonymous::token_url;
use crate::registry::authorize::{self, AuthorizationResult};
use crate::registry::note_recording::{self, HasAnonymousToken};
use crate::registry::stale_if_error::StaleMarker;
use crate::registry::{
    BaseUrl, ContentPath, RegistrySession, content_probe, job_notes, manifest, tag_history,
};
use crate::upstream::credential::{CredentialFingerprint, for_source};
use crate::upstream::{Client, ClientConfig, redirect, url_of};

const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";
/// The limit on the manifests of one image, over all platforms.
const MAX_MANIFESTS: usize = 128;
/// How long a part waits for a token that the registry has not demanded yet.
const RENEWAL_TIMEOUT: Duration = Duration::from_mins(1);
const UNREADABLE: &str = "the manifest is too long, or broke off";

/// Reads one image on behalf of one user.
pub struct ImageReader {
    registries: Arc<RegistrySession>,
    name: ImageName,
    login: RegistryLogin,
    authorization: Mutex<Authorization>,
    is_lookup: bool,
    /// Set once the registry has named a token server whose tokens do not show that content is public.
    unknown_realm: OnceLock<()>,
    /// Set if the cluster has resolved the tag, because the registry is down.
    unconfirmed: OnceLock<StaleMarker>,
    /// What the named manifest lists [by platform](by_platform).
    platforms: OnceLock<Vec<String>>,
}

impl ImageReader {
    /// Creates a reader that reaches only what `allowlist` allows.
    ///
    /// # Errors
    /// If the certificates of `config` are unusable.
    pub fn new(
        config: ClientConfig,
        node: Handle,
        allowlist: Option<Arc<Allowlist>>,
        mut name: ImageName,
        login: RegistryLogin,
    ) -> Result<Self, GetError> {
        // An image at this node's own mirror is that of the registry behind it.
        let own = node.sources().own_listeners();
        if allowlist.is_none()
            && name.url().and_then(|url| own.find(&url)).is_some()
            && let Some(mirror) = BaseUrl::of_url(&config.mirror_upstream)
        {
            name.origin = mirror.origin;
            name.folder.insert_str(0, &mirror.prefix);
        }
        let client = Client::new(config, node, allowlist, Box::new(|_| {}));
        let client = client.map_err(|error| GetError::Internal {
            what: error.to_string(),
        })?;
        Ok(Self {
            registries: RegistrySession::new(Arc::new(client)),
            name,
            authorization: Mutex::new(Authorization::new(&login)),
            login,
            is_lookup: false,
            unknown_realm: OnceLock::new(),
            unconfirmed: OnceLock::new(),
            platforms: OnceLock::new(),
        })
    }

    /// Says whether the image is only asked about, so that it does not count as cached content.
    #[must_use]
    pub const fn with_lookup(mut self, is_lookup: bool) -> Self {
        self.is_lookup = is_lookup;
        self
    }

    /// Lists the image's parts for `platforms`, or for this host's if there are none. The named manifest is the first.
    ///
    /// # Errors
    /// If the registry fails or refuses, or the image is unusable.
    #[dfnode_base::compiled_once]
    pub async fn parts(&self, platforms: &[String]) -> Result<Vec<ImagePart>, GetError> {
        let own = [own_platform()];
        let platforms = if platforms.is_empty() {
            &own
        } else {
            platforms
        };
        let mut references = VecDeque::from([self.name.reference.clone()]);
        let mut parts = Vec::<ImagePart>::new();
        for _ in 0..MAX_MANIFESTS {
            let Some(reference) = references.pop_front() else {
                return Ok(parts);
            };
            let bytes = Box::pin(self.manifest(&reference)).await?;
            let sum = digest(&SHA256, &bytes)
                .as_ref()
                .try_into()
                .map_err(failed)?;
            let (digest, length) = (Digest::Sha256(sum), bytes.len() as u64);
            if reference.contains(':') && reference != digest.to_string() {
                let (expected, got) = (reference, digest.to_string());
                return Err(GetError::DigestMismatch { expected, got });
            }
            parts.push(ImagePart {
                digest,
                length,
                is_manifest: true,
            });
            self.platforms.get_or_init(|| by_platform(&bytes));
            let listed = listed(&bytes, platforms);
            for part in listed.map_err(|what| GetError::Usage { what })? {
                if part.is_manifest {
                    references.push_back(part.digest.to_string());
                } else if !parts.contains(&part) {
                    parts.push(part);
                }
            }
        }
        Err(failed(format!(
            "the image has over {MAX_MANIFESTS} manifests"
        )))
    }

    /// Asks the registry for the digests of the named manifest and of those that it lists. Nothing is cached.
    ///
    /// # Errors
    /// If the registry fails or refuses.
    #[dfnode_base::compiled_once]
    pub async fn digests(&self) -> Result<Vec<String>, GetError> {
        let target = format!("{}/manifests/{}", self.name.folder, self.name.reference);
        let mut has_logged_in = false;
        loop {
            let request = self.get(&target).await?;
            let answer = self.send(&request).await?;
            if answer.status() == StatusCode::OK {
                let read = content_probe::manifest_in(answer).await;
                let (content, bytes) = read.ok_or_else(|| failed(UNREADABLE))?;
                let mut all =
                    listed_manifests(&bytes).ok_or_else(|| failed("that is no manifest"))?;
                all.insert(0, content.digest);
                return Ok(all);
            }
            self.log_in(&request, answer, &mut has_logged_in).await?;
        }
    }

    /// The notes that a job carries for the image, after it has read these `parts`. The named manifest is the first.
    pub(crate) async fn notes(&self, parts: &[&ImagePart]) -> Vec<JobNote> {
        let named = format!("{}/manifests/{}", self.name.folder, self.name.reference);
        let parts: Vec<_> = parts.iter().map(|part| self.path(part)).collect();
        job_notes::notes(&self.registries, &self.name.origin, &named, &parts).await
    }

    /// The claims of a job that has just listed these `parts`.
    pub(crate) async fn claims(&self, parts: &[&ImagePart]) -> Vec<JobNote> {
        let node = &self.registries.client.node;
        let platforms = self.platforms.get_or_init(Vec::new);
        tag_history::for_job(node, &self.name, parts, platforms, self.is_unconfirmed()).await
    }

    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.unconfirmed.get().is_some()
    }

    /// Whether the image, whose manifest was read, will not be served during an outage.
    pub(crate) async fn is_private(&self) -> Option<bool> {
        if self.login == RegistryLogin::Anonymous {
            return Some(false);
        }
        let named = format!("{}/manifests/{}", self.name.folder, self.name.reference);
        job_notes::is_private(&self.registries, &self.name.origin, &named).await
    }

    /// The URL of a part.
    pub(crate) fn url(&self, part: &ImagePart) -> Result<Url, GetError> {
        let url = self.name.origin.url(&self.path(part));
        url.ok_or_else(|| failed("the path is invalid"))
    }

    fn path(&self, part: &ImagePart) -> String {
        let kind = if part.is_manifest {
            "manifests"
        } else {
            "blobs"
        };
        format!("{}/{kind}/{}", self.name.folder, part.digest)
    }

    /// Has the registry authorize this user for a part. Returns the request that downloads it, and the length that the
    /// registry has just granted, if any. Whoever is given the bytes needs such a grant, of the length that the node finds.
    ///
    /// # Errors
    /// If the registry fails or refuses.
    #[dfnode_base::compiled_once]
    pub async fn request(&self, part: &ImagePart) -> Result<(Fetch, Option<u64>), GetError> {
        let (registries, origin) = (&self.registries, &self.name.origin);
        let target = self.path(part);
        let path = ContentPath::of(&target).ok_or_else(|| failed("the digest is not sha256"))?;
        let mut has_logged_in = false;
        loop {
            let request = self.get(&target).await?;
            let credential =
                CredentialFingerprint::of(request.headers(), registries.authorizations.hash_key());
            // A remembered authorization would not show that the token has expired.
            let key = registries.authorizations.key(credential, origin, &target);
            registries.authorizations.remove(key);
            let verdict = authorize::check(registries, origin, &request, path, key, None);
            let (source, length) = match verdict.await {
                AuthorizationResult::Allowed { length } => (SourcePolicy::Auto, Some(length)),
                AuthorizationResult::Noted { .. } => (SourcePolicy::Never, None),
                AuthorizationResult::Denied(answer)
                    if answer.status() == StatusCode::UNAUTHORIZED =>
                {
                    self.log_in(&request, *answer, &mut has_logged_in).await?;
                    continue;
                }
                AuthorizationResult::Denied(_)
                | AuthorizationResult::Failed(_)
                | AuthorizationResult::Unclear => {
                    let answer = self.send(&content_probe::about(&request, path)).await?;
                    // An empty layer has no first byte.
                    let is_empty =
                        part.length == 0 && answer.status() == StatusCode::RANGE_NOT_SATISFIABLE;
                    if !answer.status().is_success() && !is_empty {
                        self.log_in(&request, answer, &mut has_logged_in).await?;
                        continue;
                    }
                    (SourcePolicy::Auto, None)
                }
            };
            // The check may have outlasted the token.
            let request = self.get(&target).await?;
            let url = url_of(origin, &request).ok_or_else(|| failed("the path is invalid"))?;
            let mut fetch = Fetch::new(url).with_allowlist(registries.client.allowlist.clone());
            (fetch.headers, fetch.source) = (for_source(request.headers()), source);
            fetch.content = Some(path.content(part.digest.clone(), &fetch.url, request.headers()));
            return Ok((fetch, length));
        }
    }

    async fn manifest(&self, reference: &str) -> Result<Bytes, GetError> {
        let target = format!("{}/manifests/{reference}", self.name.folder);
        let path = ContentPath::of(&target).ok_or_else(|| failed("the name is invalid"))?;
        let mut has_logged_in = false;
        loop {
            let request = self.get(&target).await?;
            let fetching = manifest::fetch(&self.registries, &self.name.origin, &request, path);
            let is_unnamed = match Box::pin(fetching).await {
                Ok(answer) => {
                    if path.is_tag() && answer.extensions().get::<StaleMarker>().is_some() {
                        let _ = self.unconfirmed.set(StaleMarker);
                    }
                    return Ok(answer.into_body());
                }
                Err(manifest::ManifestError::Unreachable(error)) => return Err(failed(error)),
                Err(error) => matches!(error, manifest::ManifestError::Unclear),
            };
            // The registry's own response tells the reason.
            let answer = self.send(&request).await?;
            if answer.status() != StatusCode::OK {
                self.log_in(&request, answer, &mut has_logged_in).await?;
                continue;
            }
            let read = content_probe::manifest_in(answer).await;
            let (content, bytes) = read.ok_or_else(|| failed(UNREADABLE))?;
            // A page for logins has status 200 too.
            let is_meant = path.is_tag() || content.digest == reference;
            if is_unnamed && is_meant && listed_manifests(&bytes).is_some() {
                let origin = &self.name.origin;
                Box::pin(manifest::remember(
                    &self.registries,
                    origin,
                    &request,
                    path,
                    content,
                    &bytes,
                    true,
                ))
                .await;
            }
            return Ok(bytes);
        }
    }

    async fn get(&self, target: &str) -> Result<Request<()>, GetError> {
        let mut request =
            Request::get(target).header(USER_AGENT, concat!("dfnode/", env!("CARGO_PKG_VERSION")));
        if target.contains("/manifests/") {
            request = request.header(ACCEPT, MANIFEST_TYPES);
        }
        if let Some(value) = self.authorization().await {
            request = request.header(AUTHORIZATION, value);
        }
        if self.login == RegistryLogin::Anonymous && self.unknown_realm.get().is_none() {
            request = request.extension(HasAnonymousToken);
        }
        if self.is_lookup {
            request = request.extension(LookupOnly);
        }
        request.body(()).map_err(failed)
    }

    /// The value for `Authorization`. If a token cannot be renewed, the registry decides about the old one.
    async fn authorization(&self) -> Option<HeaderValue> {
        let due = self.authorization.lock().await.take_due_challenge();
        // Other parts go on with the old token meanwhile.
        if let Some(challenge) = due
            && let Ok(Ok(renewed)) = timeout(RENEWAL_TIMEOUT, self.answer(challenge)).await
        {
            *self.authorization.lock().await = renewed;
        }
        self.authorization.lock().await.value.clone()
    }

    async fn answer(&self, challenge: HeaderMap) -> Result<Authorization, GetError> {
        let client = &self.registries.client;
        Box::pin(Authorization::obtain(
            &self.login,
            client,
            &self.name,
            challenge,
        ))
        .await
    }

    async fn send(&self, request: &Request<()>) -> Result<Response<Body>, GetError> {
        let sending = redirect::send(&self.registries.client, &self.name.origin, copy(request));
        Ok(sending.await.map_err(failed)?.answer)
    }

    /// Gets the authorization that `answer` asks for, once. Any other response is the error.
    async fn log_in(
        &self,
        request: &Request<()>,
        answer: Response<Body>,
        has_logged_in: &mut bool,
    ) -> Result<(), GetError> {
        let (head, _) = answer.into_parts();
        if head.status != StatusCode::UNAUTHORIZED || std::mem::replace(has_logged_in, true) {
            return Err(refusal(head.status));
        }
        if token_url(&self.registries.client, head.status, &head.headers).is_none() {
            let _ = self.unknown_realm.set(());
        }
        let mut current = self.authorization.lock().await;
        // Another part may have logged in meanwhile.
        if current.value.as_ref() == request.headers().get(AUTHORIZATION) {
            let answered = self.answer(head.headers).await;
            if matches!(answered, Err(GetError::SourceRefused { .. })) {
                note_recording::saw(&self.registries, &self.name.origin, request, None);
            }
            *current = answered?;
        }
        Ok(())
    }
}
