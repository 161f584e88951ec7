//! Amazon S3, the stores that imitate it, and Alibaba's OSS, Tencent's COS and Huawei's OBS, which sign differently.

use dfnode_tracker::SourceFailure;
use hyper::Method;
use hyper::header::{HeaderMap, LOCATION};
use hyper::http::request::Parts;
use url::{Host, Url};

use super::aws_endpoints::{self, DEFAULT_REGION, REGION_ADVICE, is_region};
use super::object_url::Object;
use crate::backend::Backend;
use crate::backends::url_parts::{decode, with_query};
use crate::backends::xml::{self, Fields};
use crate::listing::{Page, bounded};
use crate::request::auth::Auth;
use crate::request::metadata_requests::Requester;
use crate::response::Response;
use crate::response::failure::{SourceFuture, final_, transient};
use crate::response::head::text;
use crate::sign::{self, HttpDialect, Key, Signer};

/// Precedes a cursor of the first version of the listing.
const MARKER: &str = "marker:";
/// Precedes a cursor of the second version.
const TOKEN: &str = "token:";

/// A vendor's variant of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Aws,
    Oss,
    Cos,
    Obs,
}

pub(super) struct S3(pub(super) Dialect);

impl S3 {
    fn usual_endpoint(&self, region: Option<&str>) -> Option<String> {
        Some(match self.0 {
            Dialect::Aws => {
                let region = region.unwrap_or(DEFAULT_REGION);
                format!("s3.{region}.{}", aws_endpoints::domains(region)[0])
            }
            Dialect::Oss => format!("oss-{}.aliyuncs.com", region?.trim_start_matches("oss-")),
            Dialect::Cos => format!("cos.{}.myqcloud.com", region?),
            Dialect::Obs => format!("obs.{}.myhuaweicloud.com", region?),
        })
    }

    /// The bucket's URL. By default the vendors get the bucket in the host's name, and other stores in the path.
    fn bucket(&self, object: &Object) -> String {
        let Object {
            bucket, endpoint, ..
        } = object;
        let url = Url::parse(endpoint).ok();
        let Some(Host::Domain(host)) = url.as_ref().and_then(Url::host) else {
            return object.in_path();
        };
        let is_vendors = (self.0 != Dialect::Aws || aws_endpoints::is_s3(endpoint))
            && host.contains('.')
            && url.as_ref().is_some_and(|url| url.path() == "/");
        // A wildcard certificate covers only one label.
        let may_have_dots = object.is_virtual.is_some() && endpoint.starts_with("http:");
        let fits = |byte| {
            matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-') || byte == b'.' && may_have_dots
        };
        if object.is_virtual.unwrap_or(is_vendors) && bucket.bytes().all(fits) {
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
        aws_endpoints::region_of(endpoint)
    }

    /// The region that a response names for the bucket, if the request was for another one.
    fn other_region(
        &self,
        signer: Signer<'_>,
        response: &Response,
        error: &Fields,
    ) -> Option<String> {
        let (object, headers) = (Object::of(signer.url).ok()?, response.headers());
        let of_target = || {
            let host = text(headers, LOCATION)?.split('/').nth(2)?;
            aws_endpoints::region_of(
                host.strip_prefix(&format!("{}.", object.bucket))
                    .unwrap_or(host),
            )
            .filter(|_| aws_endpoints::is_s3(&object.endpoint))
        };
        let named = error
            .get("Region")
            .or_else(|| text(headers, "x-amz-bucket-region"));
        let named = named.or_else(of_target).filter(|it| is_region(it))?;
        let of_key = match signer.auth {
            Some(Auth::Key { region, .. }) => Some(region.as_deref().unwrap_or(DEFAULT_REGION)),
            Some(_) | None => None,
        };
        let is_about_region = match error.get("Code") {
            Some(
                "PermanentRedirect"
                | "AuthorizationHeaderMalformed"
                | "IllegalLocationConstraintException",
            ) => true,
            Some(_) => false,
            None => matches!(response.status().as_u16(), 301 | 302 | 307 | 400),
        };
        let used = self.region_of(&object.endpoint).or(of_key);
        let is_other =
            used.is_some_and(|it| it != named) || aws_endpoints::is_global(&object.endpoint);
        (is_about_region && is_other).then(|| named.to_owned())
    }

    /// Requests a page of the listing. Some stores refuse its second version, and others answer with the first.
    async fn ask_for_page(
        &self,
        requester: &Requester<'_>,
        folder: &Object,
        cursor: &str,
    ) -> Result<String, SourceFailure> {
        let marker = cursor.strip_prefix(MARKER);
        // Only the first version is common to the other vendors.
        let mut is_second = self.0 == Dialect::Aws && marker.is_none();
        loop {
            let query = [
                ("list-type", is_second.then_some("2")),
                ("encoding-type", Some("url")),
                ("prefix", Some(&*folder.key).filter(|key| !key.is_empty())),
                ("continuation-token", cursor.strip_prefix(TOKEN)),
                ("marker", marker),
            ];
            let url = with_query(&format!("{}/", self.bucket(folder)), &query).map_err(final_)?;
            let answer = requester
                .ask(Method::GET, url.clone(), &HeaderMap::new())
                .await?;
            let is_refused = matches!(answer.response.status().as_u16(), 400 | 405 | 501);
            if !(is_refused && is_second && cursor.is_empty()) {
                let answer = requester.accept(&Method::GET, answer)?;
                return Ok(requester.document(answer, &url).await?.text);
            }
            is_second = false;
        }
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
        let text = self
            .ask_for_page(requester, &folder, cursor.unwrap_or_default())
            .await?;
        let listing = xml::parse(&text, &["Contents"]);
        let listing = listing.filter(|listing| listing.rest.has("ListBucketResult"));
        let listing = listing.ok_or_else(|| requester.malformed())?;
        let is_encoded = listing.rest.get("EncodingType") == Some("url");
        let decoded = |key: &str| {
            if is_encoded {
                decode(&key.replace('+', " "))
            } else {
                key.to_owned()
            }
        };
        let entry =
            |it: &Fields| folder.entry(&decoded(it.get("Key")?), it.get("Size"), it.get("ETag"));
        let token = listing
            .rest
            .get("NextContinuationToken")
            .filter(|_| self.0 == Dialect::Aws);
        let next = token.map(|token| format!("{TOKEN}{token}")).or_else(|| {
            let last = listing.records.last().and_then(|it| it.get("Key"));
            let marker = last.or_else(|| listing.rest.get("NextMarker"))?;
            Some(format!("{MARKER}{}", decoded(marker)))
        });
        let is_truncated = listing.rest.get("IsTruncated").map_or_else(
            || token.or_else(|| listing.rest.get("NextMarker")).is_some(),
            |it| it.trim().eq_ignore_ascii_case("true"),
        );
        if is_truncated && next.is_none() {
            return Err(requester.malformed());
        }
        let entries = bounded(listing.records.iter().filter_map(entry))?;
        Ok(Page::new(entries, next.filter(|_| is_truncated)))
    }
}

impl HttpDialect for S3 {
    fn sign<'a>(&'a self, signer: Signer<'a>, request: &'a mut Parts) -> SourceFuture<'a, ()> {
        Box::pin(self.sign_with(signer, request))
    }

    fn inspect(
        &self,
        signer: Signer<'_>,
        response: &Response,
        body: &str,
    ) -> Result<(), SourceFailure> {
        let status = response.status().as_u16();
        if !matches!(status, 301 | 302 | 307 | 400 | 403) {
            return Ok(());
        }
        let error = xml::parse(body, &[]).unwrap_or_default().rest;
        if let Some(region) = self.other_region(signer, response, &error) {
            return Err(final_(format!("{REGION_ADVICE}{region}")));
        }
        Err(match error.get("Code").unwrap_or_default() {
            "ExpiredToken" | "InvalidToken" | "InvalidTokenId" | "TokenRefreshRequired" => {
                SourceFailure::Refused { status }
            }
            "RequestTimeTooSkewed" => final_(
                "the store refuses signatures, because this host's clock differs from its own",
            ),
            "InvalidObjectState" => final_("the object is archived; restore it first"),
            "PathStyleRequestNotAllowed" | "SecondLevelDomainForbidden"
                if self.0 == Dialect::Aws =>
            {
                final_(format!(
                    "the store wants the bucket in the host's name (status {status}); set `addressing_style = virtual` under `s3` in the AWS profile"
                ))
            }
            "RequestTimeout"
            | "Throttling"
            | "ThrottlingException"
            | "RequestLimitExceeded"
            | "SlowDown" => transient(format!(
                "the store asks for another attempt (status {status})"
            )),
            _ => return Ok(()),
        })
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
        let object = Object::parse(url, |region| self.usual_endpoint(region))?;
        aws_endpoints::check_bucket(&object.endpoint, &object.bucket)?;
        if object.is_virtual.is_none() {
            return object.url();
        }
        let mut usual = object.clone();
        usual.is_virtual = None;
        if self.bucket(&usual) == self.bucket(&object) {
            usual.url()
        } else {
            object.url()
        }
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
