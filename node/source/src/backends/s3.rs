//! Amazon S3, the stores that imitate it, and Alibaba's OSS, Tencent's COS and Huawei's OBS, which sign differently.

use dfnode_tracker::SourceFailure;
use hyper::StatusCode;
use hyper::http::request::Parts;
use url::{Host, Url};

use super::object::{Object, is_region};
use crate::auth::Auth;
use crate::backend::Backend;
use crate::failure::{SourceFuture, final_};
use crate::head::text;
use crate::listing::{Page, bounded};
use crate::requester::{Requester, read_text};
use crate::response::Response;
use crate::sign::{self, HttpRules, Key, Signer};
use crate::url_parts::{decode, with_query};
use crate::xml::{self, Fields};

const DEFAULT_REGION: &str = "us-east-1";
/// The limit on the body of an error.
const MAX_ERROR_BYTES: usize = 16 * 1024;
/// Precedes the region at the end of a failure's message.
const REGION_ADVICE: &str = "the bucket is in another region; use --region ";

/// A vendor's variant of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Aws,
    Oss,
    Cos,
    Obs,
}

pub(super) struct S3(pub(super) Dialect);

/// The bucket's region, if the message of a failure names it.
pub fn named_region(message: &str) -> Option<&str> {
    let (_, region) = message.split_once(REGION_ADVICE)?;
    Some(region).filter(|region| is_region(region))
}

impl S3 {
    fn usual_endpoint(&self, region: Option<&str>) -> Option<String> {
        Some(match self.0 {
            Dialect::Aws => {
                let region = region.unwrap_or(DEFAULT_REGION);
                let country = if region.starts_with("cn-") { ".cn" } else { "" };
                format!("s3.{region}.amazonaws.com{country}")
            }
            Dialect::Oss => format!("oss-{}.aliyuncs.com", region?.trim_start_matches("oss-")),
            Dialect::Cos => format!("cos.{}.myqcloud.com", region?),
            Dialect::Obs => format!("obs.{}.myhuaweicloud.com", region?),
        })
    }

    /// The bucket's URL. The vendors want the bucket in the host's name, and self-hosted stores in the path.
    fn bucket(&self, object: &Object) -> String {
        let Object {
            bucket, endpoint, ..
        } = object;
        let url = Url::parse(endpoint).ok().filter(|url| url.path() == "/");
        let Some(Host::Domain(host)) = url.as_ref().and_then(Url::host) else {
            return object.in_path();
        };
        let is_vendors = self.0 != Dialect::Aws || is_amazons(host);
        let is_label = bucket
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        if is_vendors && is_label && host.contains('.') {
            endpoint.replacen("://", &format!("://{bucket}."), 1)
        } else {
            object.in_path()
        }
    }

    /// The region that the endpoint's name shows.
    fn region_of<'a>(&self, endpoint: &'a str) -> Option<&'a str> {
        let (_, host) = endpoint.split_once("://")?;
        if self.0 == Dialect::Oss {
            let name = host.strip_prefix("oss-")?.strip_suffix(".aliyuncs.com")?;
            let region = name.trim_end_matches("-internal");
            return Some(region).filter(|region| !region.starts_with("accelerate"));
        }
        let region = host.strip_prefix("s3.")?.split('.').next()?;
        Some(region).filter(|region| is_amazons(host) && region.contains('-'))
    }

    async fn sign_with(
        &self,
        signer: Signer<'_>,
        request: &mut Parts,
    ) -> Result<(), SourceFailure> {
        let Some(Auth::Key {
            id,
            secret,
            token,
            region,
        }) = signer.auth
        else {
            return sign::plainly(signer.auth, request);
        };
        let (object, token) = (Object::of(signer.url)?, token.as_deref());
        let key = Key { id, secret, token };
        let region = self.region_of(&object.endpoint).or(region.as_deref());
        let path = request.uri.path();
        let is_in_path = self.bucket(&object) == object.in_path();
        let resource = if is_in_path {
            path.to_owned()
        } else {
            format!("/{}{path}", object.bucket)
        };
        match self.0 {
            Dialect::Aws => sign::aws(key, region.unwrap_or(DEFAULT_REGION), request).await,
            Dialect::Oss => {
                let region =
                    region.ok_or_else(|| final_("name the bucket's region with --region"))?;
                let region = region.trim_start_matches("oss-");
                sign::oss(key, (region, &resource), sign::now(), request)
            }
            Dialect::Cos => sign::cos(key, sign::now(), request),
            Dialect::Obs => sign::obs(key, &resource, sign::now(), request),
        }
    }

    async fn page(
        &self,
        requester: &Requester<'_>,
        cursor: Option<&str>,
    ) -> Result<Page, SourceFailure> {
        let folder = Object::of(requester.url())?;
        // Only the first version of the listing is common to the other vendors.
        let (version, position) = match self.0 {
            Dialect::Aws => (Some("2"), "continuation-token"),
            Dialect::Oss | Dialect::Cos | Dialect::Obs => (None, "marker"),
        };
        let query = [
            ("list-type", version),
            ("encoding-type", Some("url")),
            ("prefix", Some(&*folder.key).filter(|key| !key.is_empty())),
            (position, cursor),
        ];
        let url = with_query(&format!("{}/", self.bucket(&folder)), &query).map_err(final_)?;
        let listing = xml::parse(&requester.get(url).await?.text, &["Contents"]);
        let listing = listing.filter(|listing| listing.rest.has("ListBucketResult"));
        let listing = listing.ok_or_else(|| requester.malformed())?;
        let is_encoded = listing.rest.get("EncodingType") == Some("url");
        let key = |fields: &Fields| {
            let key = fields.get("Key")?;
            Some(if is_encoded {
                decode(&key.replace('+', " "))
            } else {
                key.to_owned()
            })
        };
        let entry = |it: &Fields| folder.entry(&key(it)?, it.get("Size"), it.get("ETag"));
        let next = match version {
            Some(_) => listing.rest.get("NextContinuationToken").map(str::to_owned),
            None => listing.records.last().and_then(key),
        };
        let is_truncated = listing.rest.get("IsTruncated") == Some("true");
        if is_truncated && next.is_none() {
            return Err(requester.malformed());
        }
        let entries = bounded(listing.records.iter().filter_map(entry))?;
        Ok(Page::new(entries, next.filter(|_| is_truncated)))
    }
}

fn is_amazons(host: &str) -> bool {
    host.trim_end_matches(".cn").ends_with(".amazonaws.com")
}

/// Reads the code in the body of an error, where the status alone would mislead.
async fn inspect(mut response: Response) -> Result<Response, SourceFailure> {
    let status = response.status();
    let is_unclear = matches!(status, StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN)
        || status == StatusCode::MOVED_PERMANENTLY && !response.headers().contains_key("location");
    if !is_unclear {
        return Ok(response);
    }
    let body = read_text(&mut response, MAX_ERROR_BYTES).await;
    let error = xml::parse(&body.unwrap_or_default(), &[]).unwrap_or_default();
    let region = error.rest.get("Region");
    let region = region.or_else(|| text(response.headers(), "x-amz-bucket-region"));
    let region = region.filter(|region| is_region(region));
    match (error.rest.get("Code").unwrap_or_default(), region) {
        (
            "PermanentRedirect"
            | "AuthorizationHeaderMalformed"
            | "IllegalLocationConstraintException",
            Some(region),
        ) => Err(final_(format!("{REGION_ADVICE}{region}"))),
        ("ExpiredToken" | "InvalidToken" | "InvalidTokenId" | "TokenRefreshRequired", _) => {
            Err(SourceFailure::Refused {
                status: status.as_u16(),
            })
        }
        ("RequestTimeTooSkewed", _) => Err(final_(
            "the store refuses signatures, because this host's clock differs from its own",
        )),
        ("InvalidObjectState", _) => Err(final_("the object is archived; restore it first")),
        _ => Ok(response),
    }
}

impl HttpRules for S3 {
    fn sign<'a>(&'a self, signer: Signer<'a>, request: &'a mut Parts) -> SourceFuture<'a, ()> {
        Box::pin(self.sign_with(signer, request))
    }

    fn inspect(&self, response: Response) -> SourceFuture<'_, Response> {
        Box::pin(inspect(response))
    }
}

impl Backend for S3 {
    fn scheme(&self) -> &'static str {
        match self.0 {
            Dialect::Aws => "s3",
            Dialect::Oss => "oss",
            Dialect::Cos => "cos",
            Dialect::Obs => "obs",
        }
    }

    fn normalize(&self, url: &Url) -> Result<Url, String> {
        Object::parse(url, |region| self.usual_endpoint(region))?.url()
    }

    fn resolve(&self, url: &Url) -> Result<Url, SourceFailure> {
        let object = Object::of(url)?;
        object.served(&self.bucket(&object), "versionId")
    }

    fn list<'a>(
        &'a self,
        requester: &'a Requester<'a>,
        cursor: Option<&'a str>,
    ) -> SourceFuture<'a, Page> {
        Box::pin(self.page(requester, cursor))
    }
}
