//! Google Cloud Storage. Objects are read by its XML API, which has ranges and entity tags, and listed by its JSON API.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dfnode_tracker::SourceFailure;
use serde::Deserialize;
use url::Url;

use super::object_url::Object;
use crate::backend::Backend;
use crate::backends::url_parts::with_query;
use crate::listing::{Page, bounded};
use crate::request::metadata_requests::Requester;
use crate::response::failure::{SourceFuture, final_};
use crate::sign::HttpDialect;

pub(super) struct Gcs;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Listing {
    #[serde(default)]
    items: Vec<Item>,
    next_page_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Item {
    name: String,
    size: Option<String>,
    /// In base64. The XML API's entity tag has it in hexadecimal.
    md5_hash: Option<String>,
}

impl HttpDialect for Gcs {}

impl Backend for Gcs {
    fn scheme(&self) -> &'static str {
        "gs"
    }

    fn normalize(&self, url: &Url) -> Result<Url, String> {
        Object::parse(url, |_| Some("storage.googleapis.com".to_owned()))?.url()
    }

    fn resolve(&self, url: &Url) -> Result<Url, SourceFailure> {
        let object = Object::of(url)?;
        object.served(&object.in_path(), "generation")
    }

    fn list<'a>(
        &'a self,
        requester: &'a Requester<'a>,
        cursor: Option<&'a str>,
    ) -> SourceFuture<'a, Page> {
        Box::pin(async move {
            let folder = Object::of(requester.url())?;
            let url = format!("{}/storage/v1/b/{}/o", folder.endpoint, folder.bucket);
            let query = [("prefix", Some(&*folder.key)), ("pageToken", cursor)];
            let url = with_query(&url, &query).map_err(final_)?;
            let listing: Listing = requester.json(url).await?;
            let entry = |item: &Item| {
                let md5 = item
                    .md5_hash
                    .as_ref()
                    .and_then(|it| STANDARD.decode(it).ok());
                let etag = md5.map(hex::encode);
                folder.entry(&item.name, item.size.as_deref(), etag.as_deref())
            };
            let entries = bounded(listing.items.iter().filter_map(entry))?;
            Ok(Page::new(entries, listing.next_page_token))
        })
    }
}
