//! What a kind of source must provide. `backends` lists the kinds.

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
}
