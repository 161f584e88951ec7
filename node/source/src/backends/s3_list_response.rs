//! Reads the listing that an S3 store has given to a client of the proxy.

use url::Url;

use super::object_url::Object;
use crate::backends::url_parts::decode;
use crate::backends::xml::{self, Fields};
use crate::listing::{Page, bounded};

impl Page {
    /// The page of `folder` in a response of S3, with the cursor as a client would send it. Returns `None` if the
    /// response leaves out the files of further folders, or does not say whether it is the last.
    #[doc(hidden)]
    pub fn of_s3_response(folder: &Url, text: &str) -> Option<Self> {
        let (folder, listing) = (Object::of(folder).ok()?, xml::parse(text, &["Contents"])?);
        if !listing.rest.has("ListBucketResult") || text.contains("CommonPrefixes>") {
            return None;
        }
        let is_encoded = listing.rest.get("EncodingType") == Some("url");
        let key = |fields: &Fields| {
            let key = fields.get("Key")?;
            Some(if is_encoded {
                decode(&key.replace('+', " "))
            } else {
                key.to_owned()
            })
        };
        let next = match (
            listing.rest.get("IsTruncated")?,
            listing.rest.get("NextContinuationToken"),
        ) {
            ("false", _) => None,
            (_, Some(token)) => Some(token.to_owned()),
            (_, None) => Some(key(listing.records.last()?)?),
        };
        let entry = |it: &Fields| folder.entry(&key(it)?, it.get("Size"), it.get("ETag"));
        Some(Self::new(
            bounded(listing.records.iter().filter_map(entry)).ok()?,
            next,
        ))
    }
}
