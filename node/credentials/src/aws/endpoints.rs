//! Which server the configuration selects for S3, and for the services that issue keys.
//!
//! The first endpoint that is set counts: `--endpoint`, `AWS_ENDPOINT_URL_S3`, `AWS_ENDPOINT_URL`, `S3_ENDPOINT_URL`,
//! the profile's `services` section, and its `endpoint_url`. The general ones apply to STS and SSO too. Without any,
//! the settings for FIPS, dual stack and acceleration choose among Amazon's servers.

use std::fs::File;
use std::path::Path;

use dfnode_base::text_encoding;
use dfnode_source::aws_endpoints::{DEFAULT_REGION, domains, is_region};

use super::config::Config;
use super::ini::nested;
use crate::providers::{DefaultEndpoint, Roots};

/// The limit on `ca_bundle`, which must fit into a request to the node.
const MAX_BUNDLE_BYTES: u64 = 768 * 1024;
/// The regions that `sts_regional_endpoints = legacy` sends to the global server.
const LEGACY_REGIONS: &str = "ap-northeast-1 ap-south-1 ap-southeast-1 ap-southeast-2 ca-central-1 eu-central-1 \
    eu-north-1 eu-west-1 eu-west-2 eu-west-3 sa-east-1 us-east-1 us-east-2 us-west-1 us-west-2";

impl Config<'_> {
    /// Where S3 is.
    pub(crate) fn place(&self) -> Result<DefaultEndpoint, String> {
        if self.key("s3").is_some_and(|it| !it.starts_with('\n')) {
            return Err("write the settings of `s3` on indented lines below `s3 =`".to_owned());
        }
        let addressing = match nested(&self.chosen, "s3", "addressing_style") {
            None | Some("auto") => None,
            Some(style @ ("virtual" | "path")) => Some(style.to_owned()),
            Some(_) => {
                return Err("`addressing_style` must be `virtual`, `path` or `auto`".to_owned());
            }
        };
        let is_on =
            |key| nested(&self.chosen, "s3", key).is_some_and(|it| it.eq_ignore_ascii_case("true"));
        let has_ipv6 = is_on("use_dualstack_endpoint") || self.is_on("use_dualstack_endpoint");
        let stack = if has_ipv6 { ".dualstack" } else { "" };
        let region = self.region()?;
        let home = region.as_deref().unwrap_or(DEFAULT_REGION);
        let [domain, _] = domains(home);
        let named = match &self.options.endpoint {
            None => self.configured("s3")?,
            given => given.clone(),
        };
        let is_accelerated = is_on("use_accelerate_endpoint") && named.is_none();
        let endpoint = match named {
            None if is_accelerated && self.wants_fips() => {
                return Err(
                    "`use_accelerate_endpoint` cannot be used with `use_fips_endpoint`".to_owned(),
                );
            }
            None if is_accelerated => Some(format!("s3-accelerate{stack}.{domain}")),
            None if self.wants_fips() => Some(format!("s3-fips{stack}.{home}.{domain}")),
            None if has_ipv6 => Some(format!("s3{stack}.{home}.{domain}")),
            named => named,
        };
        if endpoint.is_none()
            && nested(&self.chosen, "s3", "endpoint_url").is_some()
            && !self.is_on("ignore_configured_endpoint_urls")
        {
            return Err(format!(
                "the profile `{}` has `endpoint_url` under `s3`, which only a plugin of the AWS CLI reads; move it into the profile itself",
                self.name
            ));
        }
        Ok(DefaultEndpoint {
            endpoint,
            region,
            addressing: addressing.filter(|_| !is_accelerated),
            roots: self.roots(),
        })
    }

    /// botocore alone ignores `AWS_REGION`. AWS's command line and its other libraries prefer it.
    fn region_as_written(&self) -> Option<String> {
        let given = self.options.region.clone();
        given
            .or_else(|| self.env.get(&["AWS_REGION", "AWS_DEFAULT_REGION"]))
            .or_else(|| self.key("region"))
    }

    fn region(&self) -> Result<Option<String>, String> {
        match self.region_as_written() {
            Some(region) if region.contains(char::is_whitespace) => Err(
                "`region` must be one word, without a comment or an indented line after it"
                    .to_owned(),
            ),
            region => Ok(region
                .filter(|it| it != "aws-global")
                .map(|it| it.replace("fips-", "").replace("-fips", ""))),
        }
    }

    fn wants_fips(&self) -> bool {
        self.is_on("use_fips_endpoint")
            || self
                .region_as_written()
                .is_some_and(|it| it.contains("fips"))
    }

    fn roots(&self) -> Option<Roots> {
        let of_python = || {
            self.env
                .get(&["REQUESTS_CA_BUNDLE"])
                .filter(|it| Path::new(it).is_file())
        };
        let path = self
            .env
            .expand(&self.setting("ca_bundle").or_else(of_python)?);
        let read =
            File::open(&path).and_then(|file| text_encoding::read_bytes(file, MAX_BUNDLE_BYTES));
        let why = match read {
            Ok(pem) if String::from_utf8_lossy(&pem).contains("-----BEGIN CERTIFICATE-----") => {
                return Some(Ok(pem.into()));
            }
            Ok(_) => "it has no PEM certificate".to_owned(),
            Err(error) => error.to_string(),
        };
        Some(Err(format!(
            "cannot use {path} as `ca_bundle` or AWS_CA_BUNDLE: {why}"
        )))
    }

    /// The endpoint that a variable or the chosen profile names for a service.
    pub(super) fn configured(&self, service: &str) -> Result<Option<String>, String> {
        let of_s5cmd = self
            .env
            .get(&["S3_ENDPOINT_URL"])
            .filter(|_| service == "s3");
        if self.is_on("ignore_configured_endpoint_urls") {
            return Ok(of_s5cmd);
        }
        let variable = format!("AWS_ENDPOINT_URL_{}", service.to_ascii_uppercase());
        let mut found = self.env.get(&[&variable, "AWS_ENDPOINT_URL"]).or(of_s5cmd);
        if let Some(name) = self.key("services").filter(|_| found.is_none()) {
            let section = self.services.get(&name).filter(|it| !it.is_empty());
            let section = section.ok_or_else(|| {
                format!(
                    "`services` of the profile `{}` names a section that is missing or empty",
                    self.name
                )
            })?;
            if section.get(service).is_some_and(|it| !it.starts_with('\n')) {
                return Err(format!(
                    "in [services {name}], write `endpoint_url` on an indented line below `{service} =`"
                ));
            }
            found = nested(section, service, "endpoint_url").map(str::to_owned);
        }
        match found.or_else(|| self.key("endpoint_url")) {
            Some(url) if url.trim().contains(char::is_whitespace) => Err(
                "`endpoint_url` must be one URL, without a comment or an indented line after it"
                    .to_owned(),
            ),
            found => Ok(found),
        }
    }

    /// Amazon's server whose name begins with `front`.
    pub(super) fn usual(&self, front: &str, region: &str) -> Result<String, String> {
        if !is_region(region) {
            return Err("a region has only letters, digits and `-`".to_owned());
        }
        let has_ipv6 = self.is_on("use_dualstack_endpoint");
        // The ordinary servers of these regions comply with FIPS.
        let is_compliant = region.starts_with("us-gov-") && !has_ipv6;
        let fips = if self.wants_fips() && !is_compliant {
            "-fips"
        } else {
            ""
        };
        Ok(format!(
            "https://{front}{fips}.{region}.{}",
            domains(region)[usize::from(has_ipv6)]
        ))
    }

    /// The URL of the token service, and the region to sign for.
    pub(super) fn sts(&self) -> Result<(String, String), String> {
        let region = self.region()?;
        let is_legacy = self.setting("sts_regional_endpoints").as_deref() == Some("legacy");
        let is_global = region
            .as_ref()
            .is_none_or(|region| is_legacy && LEGACY_REGIONS.split(' ').any(|it| it == region));
        let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
        Ok(match self.configured("sts")? {
            Some(url) => (url, region),
            None if is_global && !self.wants_fips() && !self.is_on("use_dualstack_endpoint") => (
                "https://sts.amazonaws.com".to_owned(),
                DEFAULT_REGION.to_owned(),
            ),
            None => (self.usual("sts", &region)?, region),
        })
    }
}
