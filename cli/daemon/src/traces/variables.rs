//! Reads OpenTelemetry's standard variables. Errors quote no header, because those hold keys.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use dfnode_node::traces::Sampler;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;
use url::Url;

use crate::text_file;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Where and how spans are sent.
pub(super) struct ExporterConfig {
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    pub(super) timeout: Duration,
    /// PEM certificates to trust beside the system's.
    pub(super) roots: Option<String>,
    /// The attributes that describe this node.
    pub(super) resource: BTreeMap<String, String>,
    pub(super) sampler: Sampler,
}

/// A variable's name and value.
type Variable = (String, String);

struct Variables<'a>(&'a dyn Fn(&str) -> Option<String>);

impl ExporterConfig {
    /// Returns `None` if no traces are wanted.
    pub(super) fn read(
        variable: &dyn Fn(&str) -> Option<String>,
        host_name: &str,
    ) -> Result<Option<Self>> {
        let all = Variables(variable);
        let word = |name| all.get(name).map(|(_, value)| value.to_ascii_lowercase());
        let has_otlp = |list: String| list.split(',').any(|one| one.trim() == "otlp");
        let is_on = word("OTEL_SDK_DISABLED").as_deref() != Some("true")
            && word("OTEL_TRACES_EXPORTER").is_none_or(has_otlp);
        let Some(endpoint) = all.of_exporter("ENDPOINT").filter(|_| is_on) else {
            return Ok(None);
        };
        if let Some((name, protocol)) = all.of_exporter("PROTOCOL") {
            ensure!(
                protocol.eq_ignore_ascii_case("http/protobuf"),
                "{name} is {protocol:?}, but dfnode speaks neither gRPC nor JSON; set it to http/protobuf, and name the \
                 receiver's port for HTTP, usually 4318"
            );
        }
        let timeout = all.of_exporter("TIMEOUT").map(|(name, millis)| {
            let millis = millis.parse().ok().filter(|millis| *millis > 0);
            millis.with_context(|| format!("{name} must be a number of milliseconds above zero"))
        });
        let roots = all.of_exporter("CERTIFICATE");
        let roots = roots.map(|(name, path)| text_file::read(Path::new(&path)).context(name));
        let mut resource = BTreeMap::new();
        for (key, value) in [
            ("service.name", "dfnode"),
            ("service.version", env!("CARGO_PKG_VERSION")),
            ("service.instance.id", host_name),
            ("host.name", host_name),
        ] {
            resource.insert(key.to_owned(), value.to_owned());
        }
        resource.extend(pairs(all.get("OTEL_RESOURCE_ATTRIBUTES"))?);
        let service = all.get("OTEL_SERVICE_NAME");
        resource.extend(service.map(|(_, name)| ("service.name".to_owned(), name)));
        Ok(Some(Self {
            url: url(&endpoint)?,
            headers: headers(all.of_exporter("HEADERS"))?,
            timeout: timeout
                .transpose()?
                .map_or(DEFAULT_TIMEOUT, Duration::from_millis),
            roots: roots.transpose()?,
            resource,
            sampler: sampler(word("OTEL_TRACES_SAMPLER"), word("OTEL_TRACES_SAMPLER_ARG"))?,
        }))
    }
}

impl Variables<'_> {
    /// An empty variable counts as unset.
    fn get(&self, name: &str) -> Option<Variable> {
        let value = self.0(name)?.trim().to_owned();
        (!value.is_empty()).then(|| (name.to_owned(), value))
    }

    /// The variable for traces, or else the one for all signals.
    fn of_exporter(&self, what: &str) -> Option<Variable> {
        self.get(&format!("OTEL_EXPORTER_OTLP_TRACES_{what}"))
            .or_else(|| self.get(&format!("OTEL_EXPORTER_OTLP_{what}")))
    }
}

fn url((name, text): &Variable) -> Result<Url> {
    let url = Url::parse(text).ok();
    let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
    let mut url =
        url.with_context(|| format!("{name} must be a URL such as http://collector:4318"))?;
    ensure!(
        url.username().is_empty() && url.password().is_none(),
        "{name} has a login; put that into OTEL_EXPORTER_OTLP_HEADERS"
    );
    if !name.contains("_TRACES_") {
        url.set_path(&format!("{}/v1/traces", url.path().trim_end_matches('/')));
    }
    Ok(url)
}

/// Reads `KEY=VALUE,…` with percent-encoded values.
fn pairs(variable: Option<Variable>) -> Result<Vec<(String, String)>> {
    let (name, list) = variable.unwrap_or_default();
    let pair = |text: &str| {
        let (key, value) = text.split_once('=')?;
        let value = percent_decode_str(value.trim()).decode_utf8().ok()?;
        Some((key.trim().to_owned(), value.into_owned()))
    };
    let texts = list.split(',').filter(|text| !text.trim().is_empty());
    let pairs: Option<_> = texts.map(pair).collect();
    pairs.with_context(|| format!("{name} must have the form KEY=VALUE,KEY=VALUE"))
}

fn headers(variable: Option<Variable>) -> Result<HeaderMap> {
    let header = |(name, value): (String, String)| {
        Some((
            HeaderName::try_from(name).ok()?,
            HeaderValue::try_from(value).ok()?,
        ))
    };
    let headers: Option<_> = pairs(variable)?.into_iter().map(header).collect();
    headers.context("a header for the receiver has a character that HTTP does not allow")
}

fn sampler(name: Option<String>, argument: Option<String>) -> Result<Sampler> {
    let name = name.unwrap_or_else(|| "parentbased_always_on".to_owned());
    let own = name.strip_prefix("parentbased_");
    let ratio = match own.unwrap_or(&name) {
        "always_on" => 1.0,
        "always_off" => 0.0,
        "traceidratio" => {
            let ratio = argument.map_or(Some(1.0), |text| text.parse().ok());
            let ratio = ratio.filter(|ratio| (0.0..=1.0).contains(ratio));
            ratio.context("OTEL_TRACES_SAMPLER_ARG must be a number from 0 to 1")?
        }
        _ => bail!(
            "OTEL_TRACES_SAMPLER must be always_on, always_off or traceidratio, with or without parentbased_ in front"
        ),
    };
    Ok(Sampler {
        ratio,
        follows_parent: own.is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads lines of `NAME=VALUE`, in which `*` stands for the exporter's prefix. The last of a name counts.
    fn read(lines: &str) -> Result<Option<ExporterConfig>> {
        let lines =
            format!("*ENDPOINT=http://c:4318/base/\n{lines}").replace('*', "OTEL_EXPORTER_OTLP_");
        let variable = |name: &str| {
            let value = |line: &str| Some(line.strip_prefix(name)?.strip_prefix('=')?.to_owned());
            lines.lines().rev().find_map(value)
        };
        ExporterConfig::read(&variable, "h1")
    }

    #[test]
    fn traces_need_an_endpoint_and_no_veto() {
        for lines in [
            "*ENDPOINT=",
            "OTEL_SDK_DISABLED=True",
            "OTEL_TRACES_EXPORTER=none",
        ] {
            assert!(
                read(&format!("*PROTOCOL=grpc\n{lines}")).unwrap().is_none(),
                "{lines}"
            );
        }
        let url = |lines| read(lines).unwrap().unwrap().url.to_string();
        assert_eq!(
            url("OTEL_TRACES_EXPORTER=console, otlp"),
            "http://c:4318/base/v1/traces"
        );
        assert_eq!(url("*TRACES_ENDPOINT=https://t/own"), "https://t/own");
    }

    #[test]
    fn lists_and_samplers_are_read() {
        let lines = "*HEADERS=Authorization=Basic%20YQ==, a=b\nOTEL_RESOURCE_ATTRIBUTES=service.name=x,host.name=y\n\
            OTEL_SERVICE_NAME=z\nOTEL_TRACES_SAMPLER=traceidratio\nOTEL_TRACES_SAMPLER_ARG=0.25";
        let export = read(lines).unwrap().unwrap();
        assert_eq!(export.headers["authorization"], "Basic YQ==");
        let named =
            ["service.name", "host.name", "service.instance.id"].map(|key| &export.resource[key]);
        assert_eq!(named, ["z", "y", "h1"]);
        let (ratio, follows_parent) = (0.25, false);
        assert_eq!(
            export.sampler,
            Sampler {
                ratio,
                follows_parent
            }
        );
    }

    #[test]
    fn faults_are_named_without_secrets() {
        for (lines, words) in [
            ("*TRACES_PROTOCOL=grpc", "neither gRPC"),
            ("*ENDPOINT=collector:4318", "must be a URL"),
            ("*ENDPOINT=http://me:hidden@c", "has a login"),
            ("*HEADERS=hidden", "KEY=VALUE"),
            ("*HEADERS=key=hidden%0A", "does not allow"),
            ("*TIMEOUT=10s", "milliseconds"),
            ("OTEL_TRACES_SAMPLER=xray", "must be always_on"),
            (
                "OTEL_TRACES_SAMPLER=traceidratio\nOTEL_TRACES_SAMPLER_ARG=NaN",
                "from 0 to 1",
            ),
        ] {
            let error = format!("{:#}", read(lines).err().unwrap());
            assert!(
                error.contains(words) && !error.contains("hidden"),
                "{error}"
            );
        }
    }
}
