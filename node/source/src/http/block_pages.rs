//! Recognizes a response that is not the file although its status says so, such as the page of a company's filter.

use dfnode_tracker::SourceFailure;
use hyper::StatusCode;
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, ETAG, LAST_MODIFIED};

use super::{ParsedResponse, RequestContext};
use crate::hubs::HubPath;
use crate::is_web;
use crate::response::failure::final_;
use crate::response::head::text;

impl RequestContext<'_> {
    /// Fails if the head of a response shows that it is not the file.
    pub(super) fn check_head(&self, answer: &ParsedResponse) -> Result<(), SourceFailure> {
        let (url, host) = (&self.request.url, &answer.host);
        let (status, headers) = (answer.response.status(), answer.response.headers());
        // A store sends a validator with every object.
        let is_page = status == StatusCode::OK
            && text(headers, CONTENT_TYPE).is_some_and(|kind| kind.starts_with("text/html"))
            && !headers.contains_key(ETAG)
            && !headers.contains_key(LAST_MODIFIED);
        if is_page && !is_web(url) && HubPath::of(url).is_none() {
            return Err(final_(format!(
                "{host} sends a web page instead of the object; check the endpoint, and any filter on the way"
            )));
        }
        let checked = answer
            .held
            .total()
            .map_or(Ok(()), |length| self.check_length(length));
        let is_encoded = text(headers, CONTENT_ENCODING).is_some_and(|it| it != "identity");
        if checked.is_err() && is_encoded {
            return Err(final_(format!(
                "{host} compresses its response, although it was asked not to"
            )));
        }
        checked
    }

    /// Fails if a hub has named another length for the file.
    pub(super) fn check_length(&self, length: u64) -> Result<(), SourceFailure> {
        Ok(self.expected.map_or(Ok(()), |it| it.check_length(length))?)
    }
}
