//! What a kind of source must provide. `backends` lists the kinds.

use std::error::Error;

use dfnode_tracker::SourceFailure;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use url::Url;

use super::body::{ReadError, Sink};
use super::http::{Endpoint, HttpReader};
use super::request::ReadRequest;

/// One kind of source.
pub(crate) trait Backend: Sync {
    /// The URL schemes that select this backend.
    fn schemes(&self) -> &'static [&'static str];

    /// Says where `url` is served, and how requests with a credential are signed there.
    ///
    /// The credential has no say in this. Otherwise a caller could plant a server's bytes under another's URL.
    fn resolve(&self, url: &Url) -> Result<Endpoint, SourceFailure>;

    /// Sends the head and then the requested bytes to `sink`. Returns the number of bytes.
    ///
    /// By default the HTTP reader reads the endpoint, with all its rules for ranges, versions and redirects.
    fn read<'a>(
        &'a self,
        http: &'a HttpReader,
        request: &'a ReadRequest,
        sink: &'a Sink,
    ) -> BoxFuture<'a, Result<u64, ReadError>> {
        async move {
            http.read(self.resolve(&request.what.url)?, request, sink)
                .await
        }
        .boxed()
    }

    /// Lists the files and folders in `folder`, whose path ends in `/`. Reads what it needs for that through `pages`.
    fn list<'a>(
        &'a self,
        folder: &'a Url,
        pages: &'a dyn Pages,
    ) -> BoxFuture<'a, Result<Vec<FolderEntry>, ListError>>;
}

/// A file or folder in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FolderEntry {
    /// Its name within the folder. That of a folder ends in `/`.
    pub name: String,
    /// Its URL.
    pub url: Url,
}

/// Why a folder cannot be listed. An error of [`Pages`] is passed on unchanged.
pub type ListError = Box<dyn Error + Send + Sync>;

/// Reads the documents that list a folder, on behalf of the caller who wants the listing.
pub trait Pages: Sync {
    /// Reads the text at `url` from its source, up to a bounded size.
    fn read<'a>(&'a self, url: &'a Url) -> BoxFuture<'a, Result<String, ListError>>;
}
