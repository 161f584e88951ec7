//! The kinds of sources that a node reads by itself.
//!
//! To add one, implement [`Backend`] in a new file of this folder and add it to [`BACKENDS`].

pub mod aws_endpoints;
mod azure;
mod gcs;
mod hdfs;
mod object_url;
mod s3;
mod s3_list_response;
pub(crate) mod url_parts;
pub(crate) mod web;
pub(crate) mod xml;

use dfnode_tracker::SourceFailure;
use url::Url;

pub use self::aws_endpoints::named_region;
use self::s3::{Dialect, S3};
use super::backend::Backend;
use super::hubs::Hub;
use super::share;
use crate::caller_source::FILE_SCHEME;
use crate::response::failure::final_;

const BACKENDS: &[&dyn Backend] = &[
    &web::Web("http"),
    &web::Web("https"),
    &S3(Dialect::Aws),
    &gcs::Gcs,
    &azure::Azure,
    &S3(Dialect::Oss),
    &S3(Dialect::Cos),
    &S3(Dialect::Obs),
    &hdfs::Hdfs("hdfs"),
    &hdfs::Hdfs("webhdfs"),
    &hdfs::Hdfs("swebhdfs"),
    &Hub::HuggingFace,
    &Hub::ModelScope,
];

/// The URL's scheme is not supported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot download {scheme}:// URLs, only {}", known_schemes())]
pub struct UnknownScheme {
    /// The URL's scheme.
    pub scheme: String,
}

/// Checks that a URL's scheme is supported without a helper program.
///
/// # Errors
/// If it is not. The message lists the supported schemes.
pub fn check_scheme(url: &Url) -> Result<(), UnknownScheme> {
    if url.scheme() == FILE_SCHEME || share::is_share(url) {
        return Ok(());
    }
    find(url).map(drop)
}

/// Returns the one spelling of `url` that names its task.
///
/// # Errors
/// With a message for the user, if the URL is malformed for its scheme.
pub fn normalize(url: &Url) -> Result<Url, String> {
    find(url).map_or_else(|_| Ok(url.clone()), |backend| backend.normalize(url))
}

/// The URL at which the content of `url` is served, or else `url` itself.
pub fn served_at(url: &Url) -> Url {
    let served = of(url).and_then(|backend| backend.resolve(url));
    served.unwrap_or_else(|_| url.clone())
}

pub(crate) fn of(url: &Url) -> Result<&'static dyn Backend, SourceFailure> {
    find(url).map_err(|_| match check_scheme(url) {
        Ok(()) if share::is_share(url) => final_("a share has no source"),
        Ok(()) => final_("the caller must open a file:// URL, as `dfnode get` does"),
        Err(unknown) => final_(unknown.to_string()),
    })
}

fn find(url: &Url) -> Result<&'static dyn Backend, UnknownScheme> {
    let mut backends = BACKENDS.iter().copied();
    let found = backends.find(|backend| backend.scheme() == url.scheme());
    found.ok_or_else(|| UnknownScheme {
        scheme: url.scheme().to_owned(),
    })
}

/// The supported schemes, as words for a message.
pub fn known_schemes() -> String {
    let schemes = BACKENDS.iter().map(|backend| backend.scheme());
    let names: Vec<String> = schemes.map(|scheme| format!("{scheme}://")).collect();
    let (names, shares) = (names.join(", "), share::SCHEME);
    format!("{names}, {shares}:// and {FILE_SCHEME}://")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normal(url: &str) -> Result<Url, String> {
        normalize(&Url::parse(url).map_err(|error| error.to_string())?)
    }

    #[test]
    fn unknown_scheme_errors_list_supported_schemes() {
        let check = |url: &str| check_scheme(&url.parse().expect("a URL"));
        assert_eq!(check("HTTPS://h/x"), Ok(()));
        let error = check("gopher://h/x").expect_err("unknown").to_string();
        let start = "cannot download gopher:// URLs, only http://, https://, s3://";
        assert!(error.starts_with(start), "{error}");
    }

    #[test]
    #[rustfmt::skip]
    fn urls_are_served_where_their_vendors_say() {
        for (url, served) in [
            ("s3://b/a b+%25//ä", "https://b.s3.us-east-1.amazonaws.com/a%20b%2B%25//%C3%A4"),
            ("s3://a.b/k?region=cn-north-1", "https://s3.cn-north-1.amazonaws.com.cn/a.b/k"),
            ("s3://b/k?endpoint=http://m:9000/&versionId=1%2B", "http://m:9000/b/k?versionId=1%2B"),
            ("s3://b/k?endpoint=store.example", "https://store.example/b/k"),
            ("s3://b/k?endpoint=store.example/p&addressing=virtual", "https://b.store.example/p/k"),
            ("s3://a.b/k?endpoint=store.example&addressing=virtual", "https://store.example/a.b/k"),
            ("s3://b/k?endpoint=10.0.0.1&addressing=virtual", "https://10.0.0.1/b/k"),
            ("s3://b/k?addressing=path", "https://s3.us-east-1.amazonaws.com/b/k"),
            ("s3://b/k?endpoint=s3-1.eu-west-1.elb.amazonaws.com", "https://s3-1.eu-west-1.elb.amazonaws.com/b/k"),
            ("gs://b/k?versionId=7", "https://storage.googleapis.com/b/k?generation=7"),
            ("abs://c/k?endpoint=http://h:10000/account", "http://h:10000/account/c/k"),
            ("oss://b/k?region=cn-hangzhou", "https://b.oss-cn-hangzhou.aliyuncs.com/k"),
            ("oss://b/k?endpoint=http://10.0.0.1", "http://10.0.0.1/b/k"),
            ("cos://b-1/k?region=ap-beijing", "https://b-1.cos.ap-beijing.myqcloud.com/k"),
            ("obs://b/k?region=cn-north-4", "https://b.obs.cn-north-4.myhuaweicloud.com/k"),
            ("hdfs://n/a b", "http://n:9870/webhdfs/v1/a%20b"),
            ("swebhdfs://n:1/a", "https://n:1/webhdfs/v1/a"),
            ("hf://models/O/r/a/b", "https://huggingface.co/O/r/resolve/main/a/b"),
            ("hf://datasets/o/r@refs%2Fpr%2F1/a", "https://huggingface.co/datasets/o/r/resolve/refs%2Fpr%2F1/a"),
            ("modelscope://o/r/a b", "https://modelscope.cn/api/v1/models/o/r/repo?Revision=master&FilePath=a%20b"),
        ] {
            let normal = normal(url).unwrap();
            assert_eq!(served_at(&normal).as_str(), served);
            assert_eq!(normalize(&normal), Ok(normal));
        }
    }

    #[test]
    fn spellings_of_one_object_are_one_name() {
        let plain = normal("s3://b/a+~?endpoint=m&region=x");
        assert_eq!(plain, normal("s3://b/%61%2b%7E?endpoint=https://M:443/"));
        assert_ne!(plain, normal("s3://b/a+~?endpoint=n"));
        assert_eq!(plain, normal("s3://b/a+~?endpoint=m&addressing=path"));
        assert_ne!(plain, normal("s3://b/a+~?endpoint=m&addressing=virtual"));
    }

    #[test]
    fn ambiguous_urls_are_refused() {
        for (url, said) in [
            ("s3://b/a#b", "%23"),
            ("s3://b/a?b", "%3F"),
            ("s3://b/a%2F..%2Fb", "`..`"),
            ("s3://me:secret@b/a", "login"),
            ("s3://b/a?region=x.example%2F", "region"),
            ("s3://b/a?endpoint=ftp://h", "endpoint"),
            ("s3://b/a?addressing=host", "`virtual`"),
            ("s3://b--use1-az4--x-s3/a", "S3 Express"),
            ("abs://c/a", "--endpoint"),
            ("oss://b/a", "--endpoint"),
            ("modelscope://gpt2", "OWNER/REPOSITORY"),
            ("hf://o/r/a?revision=..", "revision"),
            ("hf://o/r/a?blob=1", "%3F"),
        ] {
            let error = normal(url).unwrap_err();
            assert!(error.contains(said), "{url}: {error}");
        }
    }
}
