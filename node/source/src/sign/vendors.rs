//! The signatures of Alibaba's OSS, Tencent's COS and Huawei's OBS.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dfnode_tracker::SourceFailure;
use hyper::http::request::Parts;
use reqsign_core::time::Timestamp;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY as SHA1, SHA256, digest};
use ring::hmac::{HMAC_SHA1_FOR_LEGACY_USE_ONLY as HMAC_SHA1, HMAC_SHA256};

use super::crypto::mac;
use super::{Key, set};
use crate::backends::url_parts::{decode, encode};
use crate::response::head::text;

/// How long a signature for COS is valid.
const COS_VALID_SECS: i64 = 7200;
/// OSS is told that the body is not signed.
const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

/// The names and values of the query, strictly encoded and sorted.
fn parameters(request: &Parts) -> BTreeMap<String, String> {
    let pairs = request
        .uri
        .query()
        .unwrap_or_default()
        .split_terminator('&');
    let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs
        .map(|(name, value)| (encode(&decode(name)), encode(&decode(value))))
        .collect()
}

/// The headers that `is_signed` selects, sorted.
fn headers(request: &Parts, is_signed: impl Fn(&str) -> bool) -> BTreeMap<String, String> {
    let all = request.headers.iter();
    all.filter(|(name, _)| is_signed(name.as_str()))
        .map(|(name, value)| {
            (
                name.to_string(),
                value.to_str().unwrap_or_default().to_owned(),
            )
        })
        .collect()
}

fn lines(headers: &BTreeMap<String, String>) -> String {
    let lines = headers
        .iter()
        .flat_map(|(name, value)| [name, ":", value, "\n"]);
    lines.collect()
}

/// Signs with version 4. `resource` is the encoded `/BUCKET/KEY`.
pub(crate) fn oss(
    key: Key<'_>,
    (region, resource): (&str, &str),
    now: Timestamp,
    request: &mut Parts,
) -> Result<(), SourceFailure> {
    let (day, time) = (now.format_date(), now.format_iso8601());
    set(request, "x-oss-date", &time)?;
    set(request, "x-oss-content-sha256", UNSIGNED)?;
    if let Some(token) = key.token {
        set(request, "x-oss-security-token", token)?;
    }
    let pair = |(name, value): (String, String)| match &*value {
        "" => name,
        value => format!("{name}={value}"),
    };
    let query: Vec<_> = parameters(request).into_iter().map(pair).collect();
    let signed =
        |name: &str| name.starts_with("x-oss-") || ["content-type", "content-md5"].contains(&name);
    let (method, query, headers) = (
        &request.method,
        query.join("&"),
        lines(&headers(request, signed)),
    );
    let canonical = format!("{method}\n{resource}\n{query}\n{headers}\n\n{UNSIGNED}");
    let scope = format!("{day}/{region}/oss/aliyun_v4_request");
    let hash = hex::encode(digest(&SHA256, canonical.as_bytes()));
    let text = format!("OSS4-HMAC-SHA256\n{time}\n{scope}\n{hash}");
    let first = format!("aliyun_v4{}", key.secret).into_bytes();
    let steps = scope.split('/').chain([&*text]);
    let signature = steps.fold(first, |key, step| {
        mac(HMAC_SHA256, &key, step.as_bytes()).as_ref().to_vec()
    });
    let (id, signature) = (key.id, hex::encode(signature));
    let value = format!("OSS4-HMAC-SHA256 Credential={id}/{scope},Signature={signature}");
    set(request, "authorization", &value)
}

pub(crate) fn cos(key: Key<'_>, now: Timestamp, request: &mut Parts) -> Result<(), SourceFailure> {
    // The store's clock may be behind.
    let start = now.as_second() - COS_VALID_SECS / 8;
    let time = format!("{start};{}", start + COS_VALID_SECS);
    let mut headers = headers(request, |name| name == "date" || name.starts_with("x-cos-"));
    headers.extend(
        request
            .uri
            .authority()
            .map(|host| ("host".to_owned(), host.to_string())),
    );
    let headers = headers
        .into_iter()
        .map(|(name, value)| (name, encode(&value)));
    let query = parameters(request).into_iter();
    let query = query.map(|(name, value)| (name.to_ascii_lowercase(), value));
    let [(header_names, headers), (query_names, query)] =
        [headers.collect(), query.collect()].map(|all: BTreeMap<String, String>| {
            let pairs: Vec<_> = all
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            (
                all.into_keys().collect::<Vec<_>>().join(";"),
                pairs.join("&"),
            )
        });
    let method = request.method.as_str().to_ascii_lowercase();
    let canonical = format!(
        "{method}\n{}\n{query}\n{headers}\n",
        decode(request.uri.path())
    );
    let text = format!(
        "sha1\n{time}\n{}\n",
        hex::encode(digest(&SHA1, canonical.as_bytes()))
    );
    let derived = hex::encode(mac(HMAC_SHA1, key.secret.as_bytes(), time.as_bytes()));
    let signature = hex::encode(mac(HMAC_SHA1, derived.as_bytes(), text.as_bytes()));
    if let Some(token) = key.token {
        set(request, "x-cos-security-token", token)?;
    }
    let value = format!(
        "q-sign-algorithm=sha1&q-ak={}&q-sign-time={time}&q-key-time={time}&q-header-list={header_names}\
         &q-url-param-list={query_names}&q-signature={signature}",
        key.id
    );
    set(request, "authorization", &value)
}

/// `resource` is the encoded `/BUCKET/KEY`.
pub(crate) fn obs(
    key: Key<'_>,
    resource: &str,
    now: Timestamp,
    request: &mut Parts,
) -> Result<(), SourceFailure> {
    set(request, "date", &now.format_http_date())?;
    if let Some(token) = key.token {
        set(request, "x-obs-security-token", token)?;
    }
    let text = obs_text(resource, request);
    let signature = STANDARD.encode(mac(HMAC_SHA1, key.secret.as_bytes(), text.as_bytes()));
    set(
        request,
        "authorization",
        &format!("OBS {}:{signature}", key.id),
    )
}

fn obs_text(resource: &str, request: &Parts) -> String {
    let fixed = ["content-md5", "content-type", "date"];
    let fixed = fixed.map(|name| text(&request.headers, name).unwrap_or_default());
    let own = lines(&headers(request, |name| name.starts_with("x-obs-")));
    let version = parameters(request).remove("versionId");
    let version = version.map_or_else(String::new, |it| format!("?versionId={}", decode(&it)));
    format!(
        "{}\n{}\n{own}{resource}{version}",
        request.method,
        fixed.join("\n")
    )
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;

    fn request(method: &str, url: &str, headers: &[(&'static str, &str)]) -> Parts {
        let request = Request::builder().method(method).uri(url).body(());
        let (mut request, ()) = request.unwrap().into_parts();
        for (name, value) in headers {
            set(&mut request, name, value).unwrap();
        }
        request
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    const fn key(id: &'static str, secret: &'static str) -> Key<'static> {
        let token = None;
        Key { id, secret, token }
    }

    /// The example with which Alibaba's SDKs for Go, Java and Python check their signers.
    #[test]
    fn oss_signs_as_its_vendor_does() {
        let url = "http://bucket.oss-cn-hangzhou.aliyuncs.com/1234%2B-/123/1.txt\
            ?param1=value1&%2Bparam1=value3&%7Cparam1=value4&%2Bparam2=&%7Cparam2=&param2=";
        let headers = [
            ("x-oss-head1", "value"),
            ("abc", "value"),
            ("content-type", "text/plain"),
        ];
        for (token, second, end) in [
            (
                None,
                1_702_743_657,
                "20231216/cn-hangzhou/oss/aliyun_v4_request,Signature=\
                e21d18daa82167720f9b1047ae7e7f1ce7cb77a31e8203a7d5f4624fa0284afe",
            ),
            (
                Some("token"),
                1_702_784_856,
                "20231217/cn-hangzhou/oss/aliyun_v4_request,Signature=\
                b94a3f999cf85bcdc00d332fbd3734ba03e48382c36fa4d5af5df817395bd9ea",
            ),
        ] {
            let mut request = request("PUT", url, &headers);
            let place = ("cn-hangzhou", "/bucket/1234%2B-/123/1.txt");
            oss(
                Key {
                    token,
                    ..key("ak", "sk")
                },
                place,
                at(second),
                &mut request,
            )
            .unwrap();
            let expected = format!("OSS4-HMAC-SHA256 Credential=ak/{end}");
            assert_eq!(request.headers["authorization"], expected);
        }
    }

    /// The download in Tencent's page "Request Signature", with the sample key of that page.
    #[test]
    fn cos_signs_as_its_vendor_does() {
        let url = "https://examplebucket-1250000000.cos.ap-beijing.myqcloud.com/exampleobject(%E8%85%BE%E8%AE%AF%E4%BA%91)\
            ?response-content-type=application%2Foctet-stream&response-cache-control=max-age%3D600";
        let mut request = request("GET", url, &[("date", "Thu, 16 May 2019 06:55:53 GMT")]);
        let now = at(1_557_989_753 + COS_VALID_SECS / 8);
        cos(
            key("id", "BQYIM75p8x0iWVFSIgqEKwFprpRSVHlz"),
            now,
            &mut request,
        )
        .unwrap();
        assert_eq!(
            request.headers["authorization"],
            "q-sign-algorithm=sha1&q-ak=id&q-sign-time=1557989753;1557996953&q-key-time=1557989753;1557996953\
             &q-header-list=date;host&q-url-param-list=response-cache-control;response-content-type\
             &q-signature=01681b8c9d798a678e43b685a9f1bba0f6c0e012"
        );
    }

    /// The tables in Huawei's page "Using an Authorization Header", which give the text to sign.
    #[test]
    fn obs_signs_the_text_that_its_vendor_names() {
        let url = "https://bucket.obs.cn-north-4.myhuaweicloud.com/object.txt";
        let get = request("GET", url, &[("date", "Sat, 12 Oct 2015 08:12:38 GMT")]);
        let expected = "GET\n\n\nSat, 12 Oct 2015 08:12:38 GMT\n/bucket/object.txt";
        assert_eq!(obs_text("/bucket/object.txt", &get), expected);
        let date = ("date", "Mon, 14 Oct 2015 12:08:34 GMT");
        let headers = [
            date,
            ("content-type", "text/plain"),
            ("x-obs-acl", "public-read"),
        ];
        assert_eq!(
            obs_text("/bucket/object.txt", &request("PUT", url, &headers)),
            "PUT\n\ntext/plain\nMon, 14 Oct 2015 12:08:34 GMT\nx-obs-acl:public-read\n/bucket/object.txt"
        );
    }
}
