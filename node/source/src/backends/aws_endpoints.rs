//! The names of Amazon's servers and regions.

use url::Url;

/// The region of a request that names none.
pub const DEFAULT_REGION: &str = "us-east-1";
/// Precedes the region at the end of a failure's message.
pub(super) const REGION_ADVICE: &str = "the bucket is in another region; use --region ";

/// The domain of most regions, and that of their services with IPv6.
const USUAL_DOMAINS: [&str; 2] = ["amazonaws.com", "api.aws"];
/// The same for the regions whose names begin so.
const OTHER_DOMAINS: [(&str, [&str; 2]); 6] = [
    ("cn-", ["amazonaws.com.cn", "api.amazonwebservices.com.cn"]),
    ("eusc-", ["amazonaws.eu", "api.amazonwebservices.eu"]),
    ("us-iso-", ["c2s.ic.gov", "api.aws.ic.gov"]),
    ("us-isob-", ["sc2s.sgov.gov", "api.aws.scloud"]),
    ("eu-isoe-", ["cloud.adc-e.uk", "api.cloud-aws.adc-e.uk"]),
    ("us-isof-", ["csp.hci.ic.gov", "api.aws.hci.ic.gov"]),
];

/// The endings of the buckets that need other hosts and signatures.
const SPECIAL_BUCKETS: [(&str, &str); 4] = [
    ("--x-s3", "a directory bucket (S3 Express)"),
    (
        "--xa-s3",
        "an access point of a directory bucket (S3 Express)",
    ),
    ("--op-s3", "an access point of S3 on Outposts"),
    (".mrap", "a multi-region access point"),
];

/// The domain of a region, and that of its services with IPv6.
pub fn domains(region: &str) -> [&'static str; 2] {
    let other = OTHER_DOMAINS.iter().find(|it| region.starts_with(it.0));
    other.map_or(USUAL_DOMAINS, |it| it.1)
}

/// Whether `text` can be the name of a region.
pub fn is_region(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    (1..64).contains(&text.len()) && text.bytes().all(is_plain)
}

/// The bucket's region, if the message of a failure names it.
pub fn named_region(message: &str) -> Option<&str> {
    let (_, region) = message.split_once(REGION_ADVICE)?;
    Some(region).filter(|region| is_region(region))
}

/// What precedes Amazon's domain in the host of an endpoint.
fn front(endpoint: &str) -> Option<&str> {
    let host = endpoint.split_once("://").map_or(endpoint, |it| it.1);
    let mut all = OTHER_DOMAINS.iter().map(|it| it.1).chain([USUAL_DOMAINS]);
    all.find_map(|[domain, _]| {
        host.trim_end_matches('/')
            .strip_suffix(domain)?
            .strip_suffix('.')
    })
}

/// Whether `endpoint` is S3's own. Customers' servers and load balancers have names in Amazon's domains too.
pub(super) fn is_s3(endpoint: &str) -> bool {
    let is_accelerated = matches!(
        front(endpoint),
        Some("s3-accelerate" | "s3-accelerate.dualstack")
    );
    region_of(endpoint).is_some() || is_global(endpoint) || is_accelerated
}

/// Whether `endpoint` is one that sends requests on to the bucket's region.
pub(super) fn is_global(endpoint: &str) -> bool {
    matches!(front(endpoint), Some("s3" | "s3-external-1"))
}

/// The region in the name of one of S3's endpoints.
pub fn region_of(endpoint: &str) -> Option<&str> {
    let front = front(endpoint)?;
    let services = [
        "s3.",
        "s3-accesspoint.",
        "s3-accesspoint-fips.",
        "s3-fips.",
        "s3-fips-",
        "s3-",
    ];
    let rest = services.into_iter().find_map(|it| front.strip_prefix(it))?;
    Some(rest.trim_start_matches("dualstack."))
        .filter(|it| is_region(it) && !matches!(*it, "accelerate" | "external-1"))
}

/// Fails for a kind of bucket that dfnode cannot read.
pub(super) fn check_bucket(endpoint: &str, bucket: &str) -> Result<(), String> {
    let special = SPECIAL_BUCKETS.iter().find(|it| bucket.ends_with(it.0));
    match special.filter(|_| front(endpoint).is_some()) {
        Some((_, kind)) => Err(format!(
            "this is {kind}, which dfnode cannot sign requests for; download a URL from `aws s3 presign` instead"
        )),
        None => Ok(()),
    }
}

/// The URL of the same object in `region`. An endpoint stays, unless it is S3's own in another region.
pub fn in_region(url: &Url, region: &str) -> Url {
    let others = url.query_pairs().filter(|(name, _)| name != "region");
    let others = others.map(|(name, value)| {
        if let Some(old) = front(&value).filter(|_| name == "endpoint" && is_global(&value)) {
            return (name, value.replacen(old, &format!("s3.{region}"), 1));
        }
        let old = region_of(&value).filter(|_| name == "endpoint");
        let moved = old.map_or_else(|| value.to_string(), |old| value.replacen(old, region, 1));
        (name, moved)
    });
    let mut moved = url.clone();
    moved
        .query_pairs_mut()
        .clear()
        .extend_pairs(others)
        .append_pair("region", region);
    moved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_region_is_found_in_the_words_of_releases() {
        let released = "the bucket is in another region; use --region eu-west-1";
        assert_eq!(named_region(released), Some("eu-west-1"));
    }
}
