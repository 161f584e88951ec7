//! Azure Blob Storage. The URL's bucket is a container, and its endpoint names the account.

use dfnode_tracker::SourceFailure;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use url::Url;

use super::object_url::Object;
use crate::backend::Backend;
use crate::backends::url_parts::with_query;
use crate::backends::xml::{self, Fields};
use crate::listing::{Page, bounded};
use crate::request::auth::Auth;
use crate::request::metadata_requests::Requester;
use crate::response::failure::{SourceFuture, final_};
use crate::sign::{self, HttpDialect, Signer};

/// The version of the API. Without one, entity tags lack their quotes. Later ones encode some listed names.
const API_VERSION: &str = "2020-10-02";

pub(super) struct Azure;

/// An account without real folders has empty blobs in their place, which blobfuse and Hadoop mark.
fn is_folder(blob: &Fields) -> bool {
    let mark = blob
        .get("hdi_isfolder")
        .or_else(|| blob.get("Hdi_isfolder"));
    let is_marked = mark.is_some_and(|it| it.eq_ignore_ascii_case("true"));
    (is_marked || blob.get("ResourceType") == Some("directory"))
        && matches!(blob.get("Content-Length"), None | Some("0"))
}

impl HttpDialect for Azure {
    fn sign<'a>(&'a self, signer: Signer<'a>, request: &'a mut Parts) -> SourceFuture<'a, ()> {
        Box::pin(async move {
            let version = HeaderValue::from_static(API_VERSION);
            request.headers.insert("x-ms-version", version);
            match signer.auth {
                Some(Auth::Key { id, secret, .. }) => sign::azure(id, secret, request).await,
                other => sign::plainly(other, request),
            }
        })
    }
}

impl Backend for Azure {
    fn scheme(&self) -> &'static str {
        "abs"
    }

    fn normalize(&self, url: &Url) -> Result<Url, String> {
        Object::parse(url, |_| None)?.url()
    }

    fn resolve(&self, url: &Url) -> Result<Url, SourceFailure> {
        let object = Object::of(url)?;
        object.served(&object.in_path(), "versionid")
    }

    fn list<'a>(
        &'a self,
        requester: &'a Requester<'a>,
        cursor: Option<&'a str>,
    ) -> SourceFuture<'a, Page> {
        Box::pin(async move {
            let folder = Object::of(requester.url())?;
            let query = [
                ("restype", Some("container")),
                ("comp", Some("list")),
                ("include", Some("metadata")),
                ("prefix", Some(&*folder.key).filter(|key| !key.is_empty())),
                ("marker", cursor),
            ];
            let url = with_query(&folder.in_path(), &query).map_err(final_)?;
            let listing = xml::parse(&requester.get(url).await?.text, &["Blob"]);
            let listing = listing.filter(|listing| listing.rest.has("EnumerationResults"));
            let listing = listing.ok_or_else(|| requester.malformed())?;
            let blobs = listing.records.iter();
            let files = blobs.filter(|it| !is_folder(it));
            let entry = |it: &Fields| {
                folder.entry(it.get("Name")?, it.get("Content-Length"), it.get("Etag"))
            };
            let next = listing.rest.get("NextMarker").map(str::to_owned);
            Ok(Page::new(bounded(files.filter_map(entry))?, next))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_may_begin_with_a_dollar() {
        let url: Url = "abs://$web/a?endpoint=http://h".parse().unwrap();
        let served = Azure.resolve(&Azure.normalize(&url).unwrap()).unwrap();
        assert_eq!(served.as_str(), "http://h/$web/a");
    }
}
