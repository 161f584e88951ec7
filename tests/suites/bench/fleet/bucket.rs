//! Makes a folder of nginx look like a public S3 bucket.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::MetadataExt as _;

use dfnode_tests::servers::origin::Origin;

/// The file with which nginx answers a request for the folder `bucket`, whatever the query is.
pub(super) fn listing_path(bucket: &str) -> String {
    format!("{bucket}/index.html")
}

/// Lists the files of the folder `bucket` on one page, each with the `ETag` that nginx sends for it.
pub(super) fn publish_listing(origin: &Origin, bucket: &str) {
    let entries = fs::read_dir(origin.file(bucket)).unwrap();
    let mut entries: Vec<_> = entries.map(Result::unwrap).collect();
    entries.sort_by_key(fs::DirEntry::file_name);
    let mut page = String::from("<ListBucketResult>");
    for entry in entries {
        let (name, found) = (entry.file_name(), entry.metadata().unwrap());
        let (key, size, time) = (name.display(), found.len(), found.mtime());
        write!(
            page,
            r#"<Contents><Key>{key}</Key><Size>{size}</Size><ETag>"{time:x}-{size:x}"</ETag></Contents>"#
        )
        .unwrap();
    }
    page += "</ListBucketResult>";
    origin.publish(&listing_path(bucket), page.as_bytes());
}
