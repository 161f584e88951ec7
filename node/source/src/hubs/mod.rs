//! Model hubs: git repositories whose files are named by their digests.
//!
//! Before a file is read, [`Source::authorize`] has the hub name its digest and authorize the caller. `grants` says when
//! the answer for another file spares that request. Bytes that came from another repository need a content proof.

mod content_check;
mod file;
mod grants;
mod hub;
mod hugging_face;
mod listing_cache;
mod listing_lookup;
mod modelscope;
mod path;
mod repository_matching;

use std::time::Duration;

use dfnode_tracker::{Digest, SourceFailure, VersionId};
use hyper::Method;
use hyper::header::HeaderMap;
use hyper::http::request::Parts;
use tokio::time::Instant;
use url::Url;

pub use self::content_check::{
    DigestKind, Expected, FileHasher, MAX_GIT_BYTES, Mismatch, id_of_pointer,
};
pub use self::file::{File, is_hash};
pub(crate) use self::grants::Grants;
pub use self::grants::{Grant, GrantScope};
pub use self::hub::Hub;
pub use self::hugging_face::is_plain_404;
pub(crate) use self::listing_cache::ListingCache;
pub(crate) use self::listing_lookup::RecentFolders;
pub use self::path::{HubPath, path_with_escaped_revision};
pub use self::repository_matching::{ending_in_file, names_of_server, server_of, usual_host};
use crate::backend::Backend;
use crate::listing::{Page, version_of_tag};
use crate::request::auth::Auth;
use crate::request::metadata_requests::Requester;
use crate::response::failure::{SourceFuture, final_};
use crate::sign::{self, HttpDialect, Signer};
use crate::{ContentName, ReadRequest, Source};

/// What a caller needs to know of a file.
#[derive(Debug, Clone, Copy)]
pub struct FileLookupOptions {
    /// How old the listing of a branch may be, if it is to name the digest.
    pub max_age: Duration,
    /// Whether the length and the kind of digest are worth further requests.
    pub wants_details: bool,
}

impl FileLookupOptions {
    /// A caller that takes nothing old is authorized for each file.
    pub const fn extension(self) -> GrantScope<'static> {
        if self.max_age.is_zero() {
            GrantScope::Never
        } else {
            GrantScope::IfUngated
        }
    }
}

/// How to read a file that the hub has just authorized.
#[derive(Debug, Clone)]
pub struct AuthorizedRead {
    /// The URL to read.
    pub url: Url,
    /// The content, if the hub names its SHA-256.
    pub content: Option<ContentName>,
    /// Otherwise the version, if the hub names any digest.
    pub version: Option<VersionId>,
    /// The SHA-256, if it does not name the task.
    pub digest: Option<Digest>,
    /// What else the content is compared with.
    pub expected: Option<Expected>,
}

impl HttpDialect for Hub {
    fn sign<'a>(&'a self, signer: Signer<'a>, request: &'a mut Parts) -> SourceFuture<'a, ()> {
        Box::pin(async move {
            if let (Self::ModelScope, Some(Auth::Bearer { token })) = (self, signer.auth) {
                sign::set(request, "cookie", &format!("m_session_id={token}"))?;
            }
            sign::plainly(signer.auth, request)
        })
    }

    fn is_answer(&self, method: &Method, headers: &HeaderMap) -> bool {
        method == Method::HEAD && headers.contains_key(hugging_face::COMMIT)
    }
}

impl Backend for Hub {
    fn scheme(&self) -> &'static str {
        self.name()
    }

    fn normalize(&self, url: &Url) -> Result<Url, String> {
        HubPath::parse(*self, url)?.url()
    }

    fn resolve(&self, url: &Url) -> Result<Url, SourceFailure> {
        HubPath::of_request(*self, url)?.served_at()
    }

    fn list<'a>(
        &'a self,
        requester: &'a Requester<'a>,
        cursor: Option<&'a str>,
    ) -> SourceFuture<'a, Page> {
        Box::pin(async move {
            let folder = HubPath::of_request(*self, requester.url())?;
            match self {
                Self::HuggingFace => hugging_face::list(requester, &folder, cursor).await,
                Self::ModelScope => modelscope::list(requester, &folder, cursor).await,
            }
        })
    }
}

impl Source {
    /// Has the hub authorize the caller for the file at `place`, and name its digest. `request` is for that place.
    ///
    /// # Errors
    /// If the hub fails, refuses the caller, or has no such file.
    #[doc(hidden)]
    #[dfnode_base::compiled_once]
    pub async fn authorize(
        &self,
        request: &ReadRequest,
        place: &HubPath,
        question: FileLookupOptions,
        extension: GrantScope<'_>,
    ) -> Result<Grant, SourceFailure> {
        let requester = &self.requester(request)?;
        if place.path.is_empty() || place.path.ends_with('/') {
            return Err(final_("the URL names a folder; download it with -r"));
        }
        let listed = self.listings.file(request, place, question.max_age);
        let asking = Box::pin(async {
            let listed = listed.clone();
            match place.hub {
                Hub::HuggingFace => {
                    hugging_face::describe(requester, place, listed, question.wants_details).await
                }
                Hub::ModelScope => modelscope::describe(requester, place, listed).await,
            }
        });
        let answers = self.grants.of(request, place);
        answers
            .authorize(requester, place, listed.clone(), extension, asking)
            .await
    }

    /// Like [`Self::authorize`], for a caller that needs only the file.
    ///
    /// # Errors
    /// As that function.
    #[doc(hidden)]
    #[dfnode_base::compiled_once]
    pub async fn describe(
        &self,
        request: &ReadRequest,
        place: &HubPath,
        question: FileLookupOptions,
    ) -> Result<File, SourceFailure> {
        let authorizing = self.authorize(request, place, question, question.extension());
        Ok(authorizing.await?.file)
    }

    /// Whether the hub tells the caller now that the repository of `place` has no gate.
    #[doc(hidden)]
    #[dfnode_base::compiled_once]
    pub async fn is_ungated(&self, request: &ReadRequest, place: &HubPath) -> bool {
        let Ok(requester) = self.requester(request) else {
            return false;
        };
        let answers = self.grants.of(request, place);
        answers.ask_gate(&requester, place).await.is_some()
    }

    /// Whether the hub's latest answer to the caller is a denial, for any file in the repository of `place`.
    #[doc(hidden)]
    pub fn has_refused_files(&self, request: &ReadRequest, place: &HubPath) -> bool {
        self.grants.of(request, place).has_refused_files()
    }

    /// Whether the hub has denied the caller anything in the repository of `place` since that `time`.
    #[doc(hidden)]
    pub fn has_denied_since(&self, request: &ReadRequest, place: &HubPath, time: Instant) -> bool {
        self.grants.of(request, place).has_refusal_since(time)
    }

    /// Returns the headers with which the hub answers a HEAD of the file at `place`.
    ///
    /// # Errors
    /// If the hub fails, refuses the caller, or has no such file.
    #[doc(hidden)]
    #[dfnode_base::compiled_once]
    pub async fn head_at_hub(
        &self,
        request: &ReadRequest,
        place: &HubPath,
    ) -> Result<HeaderMap, SourceFailure> {
        let (requester, none) = (self.requester(request)?, HeaderMap::new());
        let answer = requester
            .send(Method::HEAD, place.served_at()?, &none)
            .await?;
        Ok(answer.response.headers().clone())
    }

    /// Asks the hub for the owner that `place` lacks. Returns `None` if it names none.
    ///
    /// # Errors
    /// If the hub fails, refuses the caller, or has no such repository.
    #[doc(hidden)]
    #[dfnode_base::compiled_once]
    pub async fn with_owner(
        &self,
        request: &ReadRequest,
        place: &HubPath,
    ) -> Result<Option<HubPath>, SourceFailure> {
        let name = hugging_face::full_name(&self.requester(request)?, place).await?;
        Ok(place.in_repository(&name))
    }

    /// Whether something else than the hub answers at its address, so that a 404 says nothing about `place`.
    #[doc(hidden)]
    #[dfnode_base::compiled_once]
    pub async fn is_hub_replaced(&self, request: &ReadRequest, place: &HubPath) -> bool {
        let (Hub::HuggingFace, Ok(requester)) = (place.hub, self.requester(request)) else {
            return false;
        };
        hugging_face::is_replaced(&requester, place).await == Ok(true)
    }

    /// Compares the whole content of a hub's file with what `request` expects.
    ///
    /// Content that differs from an entity tag is wrong only if it differs from the listing too. That costs a request,
    /// which is made only if the caller `may_ask` the hub.
    ///
    /// # Errors
    /// If the content is wrong.
    #[doc(hidden)]
    #[dfnode_base::compiled_once]
    pub async fn verify(
        &self,
        request: &ReadRequest,
        hasher: &FileHasher,
        may_ask: bool,
    ) -> Result<(), Mismatch> {
        let Some(expected) = &request.expected else {
            return Ok(());
        };
        expected.check_length(hasher.length())?;
        let Some((kind, digest)) = &expected.digest else {
            return Ok(());
        };
        let outcome = hasher.check(digest);
        if outcome.is_ok() || *kind != DigestKind::Tag {
            return outcome;
        }
        let listed = async {
            let url = &request.what.url;
            let hub = Hub::of(url).filter(|hub| may_ask && *hub == Hub::HuggingFace)?;
            let (requester, place) = (
                self.requester(request).ok()?,
                HubPath::of_request(hub, url).ok()?,
            );
            self.lookups.find(&requester, &place).await?.digest
        };
        let listed = listed.await.filter(|listed| listed.len() == digest.len());
        listed.map_or(Ok(()), |listed| hasher.check(&listed))
    }
}

impl HubPath {
    /// The web URL of the file.
    ///
    /// # Errors
    /// Only if a field was set to something that no URL has.
    pub fn served_at(&self) -> Result<Url, SourceFailure> {
        match self.hub {
            Hub::HuggingFace => hugging_face::file_url(self),
            Hub::ModelScope => modelscope::file_url(self),
        }
    }

    /// How to read `file`, which the hub has just described, with the caller's own roots in `cacert`.
    ///
    /// # Errors
    /// As [`Self::url`].
    pub fn pin(&self, file: &File, cacert: Option<&[u8]>) -> Result<AuthorizedRead, String> {
        let place = self.at(&file.revision, &self.path);
        let Some(digest) = &file.digest else {
            return Ok(AuthorizedRead {
                url: place.url()?,
                content: None,
                version: None,
                digest: None,
                expected: file.expected(),
            });
        };
        let sha256 = format!("sha256:{digest}").parse::<Digest>().ok();
        let sha256 = sha256.filter(|_| file.kind() == DigestKind::Sha256);
        // If the hub is another node, the digest must not name the task. That node serves the same task, and would wait
        // for this node to read it.
        let content = sha256.clone().filter(|_| !file.is_from_node).map(|digest| {
            let roots = cacert.map(blake3::hash);
            let roots = roots.map_or_else(String::new, |hash| format!("?{hash}"));
            let authority = format!("{}/{}{roots}", place.endpoint, place.name());
            ContentName { digest, authority }
        });
        Ok(AuthorizedRead {
            url: place.pinned(digest)?,
            version: content.is_none().then(|| version_of_tag(digest)),
            digest: sha256.filter(|_| content.is_none()),
            expected: file.expected(),
            content,
        })
    }
}
