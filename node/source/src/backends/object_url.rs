//! The URL of an object in a store: `SCHEME://BUCKET/KEY?endpoint=URL&addressing=STYLE&versionId=VERSION`.

use dfnode_tracker::SourceFailure;
use url::Url;

use super::aws_endpoints::is_region;
use crate::backends::url_parts::{self, DecodedUrl, encode_path, with_query};
use crate::listing::{Entry, listed_tag};
use crate::response::failure::final_;

/// An object, or with a key that is empty or ends in `/` a folder.
#[derive(Debug, Clone)]
pub(super) struct Object {
    scheme: String,
    pub(super) bucket: String,
    pub(super) key: String,
    /// Without a final `/`.
    pub(super) endpoint: String,
    /// Whether S3's bucket is to be in the host's name. That selects the server, so it is a part of the task's name.
    pub(super) is_virtual: Option<bool>,
    version: Option<String>,
}

impl Object {
    /// Parses `url`. `usual` gives the endpoint of a region, if the URL names no endpoint.
    pub(super) fn parse(
        url: &Url,
        usual: impl FnOnce(Option<&str>) -> Option<String>,
    ) -> Result<Self, String> {
        let DecodedUrl {
            host,
            path,
            parameters: [endpoint, region, version, addressing],
        } = url_parts::parse(url, ["endpoint", "region", "versionId", "addressing"])?;
        let scheme = url.scheme().to_owned();
        // Azure's own containers have names such as `$web`.
        let name = host.strip_prefix('$').filter(|_| scheme == "abs");
        if url.port().is_some() || !url_parts::is_name(name.unwrap_or(&host)) {
            return Err(format!(
                "write {scheme}://BUCKET/KEY, and name the server with --endpoint URL"
            ));
        }
        if region.as_deref().is_some_and(|region| !is_region(region)) {
            return Err("a region has only letters, digits and `-`".to_owned());
        }
        let is_virtual = match addressing.as_deref() {
            None => None,
            Some(style @ ("virtual" | "path")) if scheme == "s3" => Some(style == "virtual"),
            Some(_) => {
                return Err(
                    "`addressing` is `virtual` or `path`, and only for s3:// URLs".to_owned(),
                );
            }
        };
        let endpoint = endpoint.or_else(|| usual(region.as_deref()));
        let missing = || format!("name the server of {scheme}://{host} with --endpoint URL");
        Ok(Self {
            endpoint: url_parts::endpoint(&endpoint.ok_or_else(missing)?)?,
            scheme,
            bucket: host,
            key: path,
            is_virtual,
            version,
        })
    }

    /// Parses a URL that is normalized.
    pub(super) fn of(url: &Url) -> Result<Self, SourceFailure> {
        Self::parse(url, |_| None).map_err(final_)
    }

    /// The normalized URL.
    pub(super) fn url(&self) -> Result<Url, String> {
        let Self { scheme, bucket, .. } = self;
        with_query(
            &format!("{scheme}://{bucket}/{}", encode_path(&self.key)),
            &[
                ("endpoint", Some(&self.endpoint)),
                (
                    "addressing",
                    self.is_virtual
                        .map(|it| if it { "virtual" } else { "path" }),
                ),
                ("versionId", self.version.as_deref()),
            ],
        )
    }

    /// The bucket's URL, with the bucket in the path.
    pub(super) fn in_path(&self) -> String {
        format!("{}/{}", self.endpoint, self.bucket)
    }

    /// The object's URL below `bucket`. `parameter` selects the version.
    pub(super) fn served(&self, bucket: &str, parameter: &str) -> Result<Url, SourceFailure> {
        if self.key.is_empty() {
            return Err(final_("the URL names a bucket; download it with -r"));
        }
        let url = format!("{bucket}/{}", encode_path(&self.key));
        with_query(&url, &[(parameter, self.version.as_deref())]).map_err(final_)
    }

    /// The entry for the listed `key`. `None` for the mark of a folder, and for what is not below this folder.
    ///
    /// An object with content whose key ends in `/` gets the name `.` in that folder, which no file can have.
    pub(super) fn entry(
        &self,
        key: &str,
        length: Option<&str>,
        etag: Option<&str>,
    ) -> Option<Entry> {
        let path = key.strip_prefix(&self.key)?;
        let object = Self {
            key: key.to_owned(),
            version: None,
            ..self.clone()
        };
        let mut entry = Entry::new(path, object.url().ok()?);
        entry.length = length.and_then(|length| length.parse().ok());
        entry.tag = listed_tag(etag);
        if path.is_empty() || path.ends_with('/') {
            entry.path.push('.');
            return Some(entry).filter(|it| it.length > Some(0));
        }
        Some(entry)
    }
}
