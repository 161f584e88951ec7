//! HDFS, by its REST interface WebHDFS. That has neither entity tags nor the `Range` header.

use std::ops::Range;

use bytes::Bytes;
use dfnode_tracker::SourceFailure;
use hyper::Method;
use hyper::header::HeaderMap;
use serde::Deserialize;
use url::Url;

use crate::backend::Backend;
use crate::backends::url_parts::{self, DecodedUrl, below, encode_path, with_query};
use crate::listing::{Entry, Page, bounded};
use crate::request::metadata_requests::Requester;
use crate::response::failure::{SourceFuture, final_};
use crate::sign::HttpDialect;
use crate::unconditional_ranges::{FileStat, RangeReadable};

/// A scheme: `swebhdfs` is for https, and the others are for http.
pub(super) struct Hdfs(pub(super) &'static str);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct FileStatus {
    path_suffix: String,
    r#type: String,
    length: u64,
    modification_time: u64,
    #[serde(default)]
    file_id: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct FileStatusReply<T> {
    file_status: T,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListStatusReply {
    file_statuses: FileStatusReply<Vec<FileStatus>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PartialListing {
    partial_listing: ListStatusReply,
    remaining_entries: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListBatchReply {
    directory_listing: PartialListing,
}

impl FileStatus {
    /// `None` unless this is a file.
    fn description(&self) -> Option<FileStat> {
        let version = format!("{} {}", self.file_id, self.modification_time);
        (self.r#type == "FILE").then(|| FileStat::new(self.length, &version))
    }
}

/// The URL of an operation on the requester's path.
fn operation(
    requester: &Requester<'_>,
    query: &[(&str, Option<&str>)],
) -> Result<Url, SourceFailure> {
    with_query(requester.backend.resolve(requester.url())?.as_str(), query).map_err(final_)
}

impl HttpDialect for Hdfs {}

impl Backend for Hdfs {
    fn scheme(&self) -> &'static str {
        self.0
    }

    fn normalize(&self, url: &Url) -> Result<Url, String> {
        let DecodedUrl { host, path, .. } = url_parts::parse(url, [])?;
        let (scheme, port) = match self.0 {
            "swebhdfs" => ("swebhdfs", 9871),
            _ => ("hdfs", 9870),
        };
        let (host, port) = (host.to_ascii_lowercase(), url.port().unwrap_or(port));
        with_query(
            &format!("{scheme}://{host}:{port}/{}", encode_path(&path)),
            &[],
        )
    }

    fn resolve(&self, url: &Url) -> Result<Url, SourceFailure> {
        let scheme = if self.0 == "swebhdfs" {
            "https"
        } else {
            "http"
        };
        let url = format!("{scheme}://{}/webhdfs/v1{}", url.authority(), url.path());
        with_query(&url, &[]).map_err(final_)
    }

    fn ranged<'a>(&self, requester: Requester<'a>) -> Option<Box<dyn RangeReadable + 'a>> {
        Some(Box::new(FileRangeReader(requester)))
    }

    fn list<'a>(
        &'a self,
        requester: &'a Requester<'a>,
        cursor: Option<&'a str>,
    ) -> SourceFuture<'a, Page> {
        Box::pin(async move {
            // Hadoop 3.5 ignores this name unless it is in lower case, as its own client writes it.
            let query = [("op", Some("LISTSTATUS_BATCH")), ("startafter", cursor)];
            let listing: ListBatchReply = requester.json(operation(requester, &query)?).await?;
            let batch = listing.directory_listing;
            let all = batch.partial_listing.file_statuses.file_status;
            let entry = |status: &FileStatus| {
                let name = &status.path_suffix;
                let Some(description) = status.description() else {
                    let name = format!("{name}/");
                    return Entry::new(&name, below(requester.url(), &name));
                };
                description.entry(name, below(requester.url(), name))
            };
            // A file lists itself, without a name.
            let children = all.iter().filter(|it| !it.path_suffix.is_empty());
            let last = all.last().filter(|_| batch.remaining_entries > 0);
            let next = last.map(|last| last.path_suffix.clone());
            Ok(Page::new(bounded(children.map(entry))?, next))
        })
    }
}

struct FileRangeReader<'a>(Requester<'a>);

impl RangeReadable for FileRangeReader<'_> {
    fn describe(&self) -> SourceFuture<'_, FileStat> {
        Box::pin(async {
            let url = operation(&self.0, &[("op", Some("GETFILESTATUS"))])?;
            let found: FileStatusReply<FileStatus> = self.0.json(url).await?;
            let description = found.file_status.description();
            description.ok_or_else(|| final_("the URL names a folder; download it with -r"))
        })
    }

    fn read(&self, range: Range<u64>) -> SourceFuture<'_, Bytes> {
        Box::pin(async move {
            let length = range.end - range.start;
            let [offset, count] = [range.start, length].map(|number| number.to_string());
            let query = [
                ("op", Some("OPEN")),
                ("offset", Some(&*offset)),
                ("length", Some(&*count)),
            ];
            let url = operation(&self.0, &query)?;
            let answer = self.0.send(Method::GET, url, &HeaderMap::new()).await?;
            let limit = usize::try_from(length).unwrap_or(usize::MAX);
            self.0.body(answer, limit).await
        })
    }
}
