//! Reads for a child what a listed source gives to anybody.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_content::image::{ImageName, ImagePart, ImageReader, RegistryLogin};
use dfnode_http::origin::Origin;
use dfnode_node::get::{ByteStream, Caller, ContentName, Fetch, GetError, StreamError};
use dfnode_node::outbound::Allowlist;
use dfnode_source::Redacted;
use dfnode_source::parent::protocol::FallbackReason;
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use tracing::info;
use url::Url;

use super::{RequestedRange, ServedRange};
use crate::context::Context;

/// The number of repositories whose connections and anonymous tokens are kept.
const MAX_READERS: usize = 64;
/// How long a response waits for its next byte. A child asks again much sooner.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// The connections and tokens that requests share.
#[derive(Default)]
pub(super) struct SourceClientCache(Mutex<Option<AnonymousSourceClient>>);

/// What holds for one value of `--api-upstream`.
struct AnonymousSourceClient {
    allowlist: Arc<Allowlist>,
    /// By the URL of their repository.
    readers: BTreeMap<String, Arc<ImageReader>>,
}

impl SourceClientCache {
    pub(super) async fn open(
        &self,
        cx: &Context,
        caller: Caller,
        wanted: &RequestedRange,
    ) -> Result<ServedRange, FallbackReason> {
        let allowlist = self.confined(cx, |it| Arc::clone(&it.allowlist));
        // The allowlist also applies to each connection, but cached content needs no connection.
        let origin = Origin::of_url(&wanted.url);
        if origin.is_none_or(|origin| allowlist.check(&origin.authority, []).is_err()) {
            return Err(FallbackReason::Unlisted);
        }
        let failed = |error| reason_of(&wanted.url, &error);
        let (mut fetch, granted_length) = if let Some(content) = &wanted.content {
            let authorized = Box::pin(self.authorize(cx, &wanted.url, content)).await;
            let (fetch, length) = authorized.map_err(|error| failed(error.into()))?;
            (fetch, Some(length.ok_or(FallbackReason::Unavailable)?))
        } else {
            (wanted.fetch().with_allowlist(Some(allowlist)), None)
        };
        let range = Some((wanted.range.start, Some(wanted.range.end - 1)));
        (fetch.range, fetch.max_age) = (range, wanted.wants_newest.then_some(Duration::ZERO));
        let download = cx.node.fetch(caller, fetch).await;
        let download = download.map_err(|error| failed(error.into()))?;
        let mut bytes = ByteStream::new(download, range, STALL_TIMEOUT);
        let length = bytes.started().await.map_err(failed)?;
        // A login page has status 200 too, but another length.
        if granted_length.is_some() && granted_length != length {
            return Err(FallbackReason::Login);
        }
        // The content of a host-local URL has a task of its own.
        let version = bytes.version();
        let version = version.filter(|_| bytes.task().is_some_and(|task| wanted.is_in(task)));
        let (version, length) = version.zip(length).ok_or(FallbackReason::Unavailable)?;
        let chunks = stream::try_unfold(bytes, |mut bytes| async move {
            let next = bytes
                .next()
                .await
                .map_err(|_| FallbackReason::Unavailable)?;
            Ok(next.map(|next| (next, bytes)))
        });
        Ok(ServedRange {
            version: wanted.version_of(version),
            length,
            chunks: chunks.boxed(),
        })
    }

    /// Asks the registry for a blob without a login. Returns the request for it, and the length that the registry gave.
    async fn authorize(
        &self,
        cx: &Context,
        url: &Url,
        content: &ContentName,
    ) -> Result<(Fetch, Option<u64>), GetError> {
        let invalid = || GetError::Usage {
            what: "the URL is not that of a blob".to_owned(),
        };
        let (repository, _) = url.as_str().rsplit_once("/blobs/").ok_or_else(invalid)?;
        let image = format!("{repository}/manifests/latest").parse::<ImageName>();
        let image = image.map_err(|_| invalid())?;
        let reader = self.confined(cx, |confined| {
            if let Some(reader) = confined.readers.get(repository) {
                return Ok(Arc::clone(reader));
            }
            let reader = Arc::new(ImageReader::new(
                cx.config.borrow().registries.clone(),
                cx.node.clone(),
                Some(Arc::clone(&confined.allowlist)),
                image,
                RegistryLogin::Anonymous,
            )?);
            if confined.readers.len() >= MAX_READERS {
                confined.readers.pop_first();
            }
            let readers = &mut confined.readers;
            readers.insert(repository.to_owned(), Arc::clone(&reader));
            Ok::<_, GetError>(reader)
        })?;
        let blob = ImagePart {
            digest: content.digest.clone(),
            length: 0,
            is_manifest: false,
        };
        let (fetch, length) = reader.request(&blob).await?;
        // A prefix before `/v2/` makes another authority than the one that the child names.
        if fetch.content.as_ref() != Some(content) {
            return Err(invalid());
        }
        Ok((fetch, length))
    }

    fn confined<T>(&self, cx: &Context, work: impl FnOnce(&mut AnonymousSourceClient) -> T) -> T {
        let allowlist = Allowlist::for_api(cx.config.borrow().upstreams.clone());
        let mut confined = self.0.lock();
        confined.take_if(|it| *it.allowlist != allowlist);
        work(confined.get_or_insert_with(|| AnonymousSourceClient {
            allowlist: Arc::new(allowlist),
            readers: BTreeMap::new(),
        }))
    }
}

fn reason_of(url: &Url, error: &StreamError) -> FallbackReason {
    info!(url = %Redacted(url), %error, "cannot read a file for a child");
    if matches!(
        error,
        StreamError::Get(GetError::SourceRefused { .. } | GetError::NotFound)
    ) {
        FallbackReason::Login
    } else {
        FallbackReason::Unavailable
    }
}
