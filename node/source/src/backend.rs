//! What a kind of source must provide. `backends` lists the kinds.

use dfnode_tracker::SourceFailure;
use url::Url;

use super::listing::Page;
use super::sign::HttpDialect;
use super::unconditional_ranges::RangeReadable;
use crate::request::metadata_requests::Requester;
use crate::response::failure::SourceFuture;

/// One kind of source.
pub(crate) trait Backend: HttpDialect {
    /// The URL scheme that selects this backend.
    fn scheme(&self) -> &'static str;

    /// Returns the one spelling of `url` that names its task, or says what is wrong with it. The other methods get
    /// that spelling.
    fn normalize(&self, url: &Url) -> Result<Url, String>;

    /// The HTTP(S) URL at which `url` is served.
    ///
    /// The credential has no say in this. Otherwise a caller could plant a server's bytes under another's URL.
    fn resolve(&self, url: &Url) -> Result<Url, SourceFailure>;

    /// The reader for a source that has no conditional ranges. By default the HTTP reader reads the resolved URL.
    fn ranged<'a>(&self, _asker: Requester<'a>) -> Option<Box<dyn RangeReadable + 'a>> {
        None
    }

    /// Lists a page of the requester's folder. A caller may forge `cursor`, so it must not lead out of the folder.
    fn list<'a>(
        &'a self,
        requester: &'a Requester<'a>,
        cursor: Option<&'a str>,
    ) -> SourceFuture<'a, Page>;
}
