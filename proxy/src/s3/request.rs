//! Says which object a request to a store is for, and whether the node can serve it.

use std::net::IpAddr;

use dfnode_http::Body;
use dfnode_node::get::HeaderRole;
use dfnode_tracker::Signature;
use hyper::body::Body as _;
use hyper::header::{
    AUTHORIZATION, DATE, HOST, HeaderName, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH,
    IF_UNMODIFIED_SINCE, USER_AGENT,
};
use hyper::{Method, Request, Uri};
use url::{Url, form_urlencoded};

use crate::bypass::Bypass;
use crate::origin::Origin;
use crate::serve::range::RequestedRange;
use crate::tools::StoreUrl;

/// The parameter with which some SDKs repeat the operation's name.
pub(super) const OPERATION: &str = "x-id";
/// Amazon's first region has two names.
const FIRST_REGION: [&str; 2] = [
    "https://s3.us-east-1.amazonaws.com",
    "https://s3.amazonaws.com",
];
/// The headers that carry a login and select no content.
const LOGIN_HEADERS: &[&str] = &[
    "authorization",
    "x-amz-api-version",
    "x-amz-checksum-mode",
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-expected-bucket-owner",
    "x-amz-request-payer",
    "x-amz-security-token",
    "x-amz-user-agent",
];
/// The conditions that only the store can judge.
const CONDITIONS: [HeaderName; 3] = [IF_NONE_MATCH, IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE];

/// One name of a store.
#[derive(Debug)]
pub(crate) struct StoreHost {
    origin: Origin,
    /// The store's URL in the names of tasks.
    pub(crate) endpoint: String,
}

impl StoreHost {
    pub(crate) fn all_of(url: &StoreUrl) -> Vec<Self> {
        let endpoint = url.to_string();
        let store = |url: &StoreUrl, endpoint: &str| Self {
            origin: url.0.origin.clone(),
            endpoint: endpoint.to_owned(),
        };
        if !FIRST_REGION.contains(&&*endpoint) {
            return vec![store(url, &endpoint)];
        }
        let names = FIRST_REGION.iter().filter_map(|name| name.parse().ok());
        names.map(|url| store(&url, FIRST_REGION[0])).collect()
    }

    /// The pattern of its host, and of the hosts that name a bucket.
    pub(crate) fn hosts(&self) -> String {
        let authority = &self.origin.authority;
        match authority.host().parse::<IpAddr>() {
            Ok(_) => authority.to_string(),
            Err(_) => format!(".{authority}"),
        }
    }

    /// Whether `origin` is this store, or one of its buckets.
    pub(crate) fn serves(&self, origin: &Origin) -> bool {
        self.object(origin, &Uri::from_static("/bucket/key"))
            .is_some()
    }

    /// The object that a request to `origin` is for, if it is one of this store.
    pub(crate) fn object(&self, origin: &Origin, uri: &Uri) -> Option<Object> {
        let (own, asked) = (&self.origin.authority, &origin.authority);
        if (origin.scheme, asked.port()) != (self.origin.scheme, own.port()) {
            return None;
        }
        let path = uri.path().strip_prefix('/')?;
        let (bucket, key) = match asked.host().strip_suffix(own.host())? {
            // No bucket has so short a name, but the host may be a registry too.
            "" => path.split_once('/').filter(|(bucket, _)| *bucket != "v2")?,
            front => (front.strip_suffix('.')?, path),
        };
        (!key.is_empty()).then(|| Object {
            endpoint: self.endpoint.clone(),
            bucket: bucket.to_owned(),
            key: key.to_owned(),
        })
    }
}

/// An object of a store.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Object {
    endpoint: String,
    bucket: String,
    /// As the client encoded it.
    key: String,
}

impl Object {
    /// Its `s3://` URL. `None` if that could name another object.
    pub(super) fn url(&self, version: Option<&str>) -> Option<Url> {
        let Self { bucket, key, .. } = self;
        let mut url = Url::parse(&format!("s3://{bucket}/{key}")).ok()?;
        // Amazon reads a `+` as a space, and other stores do not.
        let is_exact = url.path().strip_prefix('/') == Some(key) && !key.contains('+');
        url.query_pairs_mut()
            .append_pair("endpoint", &self.endpoint)
            .extend_pairs(version.map(|version| ("versionId", version)));
        (is_exact && url.host_str() == Some(bucket)).then_some(url)
    }
}

/// What a GET of an object asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct GetParameters {
    pub(super) wanted: RequestedRange,
    pub(super) version: Option<String>,
    /// Whether it has a condition besides `If-Match`.
    pub(super) has_condition: bool,
}

impl GetParameters {
    pub(super) fn of(request: &Request<Body>) -> Result<Self, Bypass> {
        if request.method() == Method::HEAD {
            return Err(Bypass::NoContent);
        }
        Self::of_get_or_head(request)
    }

    pub(super) fn of_get_or_head(request: &Request<Body>) -> Result<Self, Bypass> {
        match *request.method() {
            Method::GET | Method::HEAD if request.body().is_end_stream() => {}
            Method::GET | Method::HEAD | Method::OPTIONS => return Err(Bypass::NoContent),
            _ => return Err(Bypass::Write),
        }
        let version = version_in(request.uri().query().unwrap_or_default())?;
        let headers = request.headers();
        for name in headers.keys() {
            let is_known = HeaderRole::of(name.as_str()) != HeaderRole::Credential
                || LOGIN_HEADERS.contains(&name.as_str())
                || CONDITIONS.contains(name)
                || matches!(
                    name.as_str(),
                    "if-match" | "content-length" | "proxy-authorization"
                );
            match name.as_str() {
                _ if is_known => {}
                "if-range" => return Err(Bypass::Condition),
                name if name.contains("-encryption-customer-") => return Err(Bypass::CustomerKey),
                _ => return Err(Bypass::Header),
            }
        }
        Ok(Self {
            wanted: RequestedRange::of(headers).ok_or(Bypass::Range)?,
            version,
            has_condition: CONDITIONS.iter().any(|name| headers.contains_key(name)),
        })
    }
}

/// Checks that a query asks for the object itself, and returns the version that it names.
fn version_in(query: &str) -> Result<Option<String>, Bypass> {
    let url = Url::parse(&format!("http://store/?{query}")).map_err(|_| Bypass::OtherTarget)?;
    let (signature, mut version) = (Signature::of(&url), None);
    for (name, value) in url.query_pairs() {
        match &*name {
            "versionId" if version.is_some() => return Err(Bypass::OtherTarget),
            "versionId" => version = Some(value.into_owned()),
            "partNumber" => return Err(Bypass::PartNumber),
            name if name.starts_with("response-") => return Err(Bypass::ResponseOverride),
            name if name == OPERATION || signature.has(name) => {}
            name if name.eq_ignore_ascii_case("x-amz-checksum-mode") => {}
            _ => return Err(Bypass::NoContent),
        }
    }
    Ok(version)
}

/// Whether the request has a signature that covers the header `name`, in `Authorization` or in its query.
pub(crate) fn is_signed<B>(request: &Request<B>, name: &HeaderName) -> bool {
    let header = request.headers().get(AUTHORIZATION);
    let header = header.and_then(|value| value.to_str().ok());
    let mut query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    header.is_some_and(|header| dfnode_source::is_signed(header, name.as_str()))
        || query.any(|(key, names)| {
            key == "X-Amz-SignedHeaders" && names.split(';').any(|it| it == name.as_str())
        })
}

/// The headers with which the node repeats a client's request.
pub(super) fn for_source(request: &Request<()>) -> Result<Vec<(String, String)>, Bypass> {
    let mut kept = Vec::new();
    for (name, value) in request.headers() {
        let is_signed = is_signed(request, name);
        if is_signed && CONDITIONS.contains(name) {
            return Err(Bypass::Condition);
        }
        // The older signatures cover the date without naming it.
        let is_needed = LOGIN_HEADERS.contains(&name.as_str()) || [DATE, USER_AGENT].contains(name);
        if name != HOST && (is_signed || is_needed) {
            let value = value.to_str().map_err(|_| Bypass::Header)?;
            kept.push((name.to_string(), value.to_owned()));
        }
    }
    Ok(kept)
}

/// The headers of an unsigned request by which a bucket's policy or a gateway may tell it from anybody's, such as `Referer`.
pub(super) fn claims(request: &Request<()>) -> Result<Vec<(String, String)>, Bypass> {
    let is_usual = |name: &HeaderName| {
        HeaderRole::of(name.as_str()) == HeaderRole::Neutral
            || LOGIN_HEADERS.contains(&name.as_str())
            || name.as_str().starts_with("accept")
            || name.as_str().starts_with("if-")
    };
    let others = request.headers().iter().filter(|(name, _)| !is_usual(name));
    let as_text = others.map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.into())));
    as_text.collect::<Option<_>>().ok_or(Bypass::Header)
}

/// All that tells one caller of one object from another, and stays the same from one request to the next.
pub(super) fn identity(origin: &Origin, request: &Request<()>) -> [u8; 32] {
    let (headers, mut fields) = (request.headers(), Vec::new());
    for name in LOGIN_HEADERS.iter().filter(|name| **name != "x-amz-date") {
        let values = headers.get_all(*name).iter();
        fields.extend(values.map(|value| (*name, without_signature(value.as_bytes()))));
    }
    let target = request.uri().path_and_query();
    blake3::hash(format!("{:?}", (origin, target, fields)).as_bytes()).into()
}

/// Of an `Authorization`, only what names the key.
fn without_signature(value: &[u8]) -> &[u8] {
    let word = b"SignedHeaders=";
    let at = value.windows(word.len()).position(|window| window == word);
    let front = &value[..at.unwrap_or(value.len())];
    let has_key = front.windows(11).any(|window| window == b"Credential=");
    if has_key { front } else { value }
}

/// Whether the client's `If-Match`, if it has one, is exactly `etag`.
pub(super) fn matches(request: &Request<()>, etag: &[u8]) -> bool {
    let mut values = request.headers().get_all(IF_MATCH).iter();
    values.all(|value| value == etag)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfnode_content::upstream::body;

    fn url_of(store: &str, asked: &str) -> Option<String> {
        let uri: Uri = asked.parse().unwrap();
        let (origin, stores) = (
            Origin::of_uri(&uri)?,
            StoreHost::all_of(&store.parse().ok()?),
        );
        let object = stores.iter().find_map(|it| it.object(&origin, &uri))?;
        let url = percent_encoding::percent_decode_str(object.url(None)?.as_str()).collect();
        String::from_utf8(url).ok()
    }

    #[test]
    fn both_styles_of_address_name_the_object() {
        let object = Some("s3://b.1/a/k?endpoint=https://s3.test".to_owned());
        assert_eq!(url_of("https://s3.test", "https://s3.test/b.1/a/k"), object);
        assert_eq!(url_of("https://s3.test", "https://b.1.s3.test/a/k"), object);
        assert_eq!(
            url_of("https://s3.amazonaws.com", "https://b.s3.amazonaws.com/k").as_deref(),
            Some("s3://b/k?endpoint=https://s3.us-east-1.amazonaws.com")
        );
        for asked in [
            "http://s3.test/b/k",
            "https://evils3.test/b/k",
            "https://s3.test/b/",
            "https://s3.test/b/a/../k",
            "https://s3.test/x@b/k",
            "https://s3.test/b/a+k",
            "https://s3.test/v2/a/blobs/x",
        ] {
            assert_eq!(url_of("https://s3.test", asked), None, "{asked}");
        }
    }

    #[test]
    fn each_relayed_request_has_its_reason() {
        let key = "x-amz-server-side-encryption-customer-key";
        for (method, query, header, expected) in [
            ("GET", "x-id=GetObject&versionId=1", "if-match", None),
            ("PUT", "", "date", Some(Bypass::Write)),
            ("HEAD", "", "date", Some(Bypass::NoContent)),
            ("GET", "tagging", "date", Some(Bypass::NoContent)),
            ("GET", "partNumber=1", "date", Some(Bypass::PartNumber)),
            (
                "GET",
                "response-x=1",
                "date",
                Some(Bypass::ResponseOverride),
            ),
            ("GET", "", key, Some(Bypass::CustomerKey)),
            ("GET", "", "x-ms-range", Some(Bypass::Header)),
        ] {
            let request = Request::builder().method(method).header(header, "1");
            let request = request.uri(format!("/b/k?{query}")).body(body::empty());
            assert_eq!(
                GetParameters::of(&request.unwrap()).err(),
                expected,
                "{query}"
            );
        }
    }

    #[test]
    fn a_grant_belongs_to_one_key_and_token() {
        let origin = Origin::of_uri(&"http://s3.test".parse().unwrap()).unwrap();
        let of = |key: &str, token: &str, signature: &str| {
            let login = format!("AWS4 Credential={key}, SignedHeaders=a, Signature={signature}");
            let request = Request::get("/b/k").header(AUTHORIZATION, login);
            let request = request.header("x-amz-security-token", token);
            identity(&origin, &request.body(()).unwrap())
        };
        assert_eq!(of("a", "t", "1"), of("a", "t", "2"));
        assert_ne!(of("a", "t", "1"), of("b", "t", "1"));
        assert_ne!(of("a", "t", "1"), of("a", "u", "1"));
    }
}
