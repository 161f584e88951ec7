//! Classifies request headers, for both the node and the proxy.

/// The effect of a request header on sharing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeaderRole {
    /// It selects among representations, or may: requests that differ in it are different tasks.
    Selects,
    /// It neither selects content nor identifies the caller.
    Neutral,
    /// It may identify the caller. Unknown headers have this role.
    Credential,
}

/// Headers that select among representations.
const SELECTING: &[&str] = &[
    "accept",
    "accept-language",
    "accept-charset",
    // A response may depend on where a request claims to come from.
    "referer",
    "forwarded",
    "x-forwarded-for",
];

/// Headers that neither select content nor identify the caller.
const NEUTRAL: &[&str] = &[
    // The node always requests the identity encoding, whatever its caller accepts.
    "accept-encoding",
    "cache-control",
    "connection",
    "date",
    "docker-distribution-api-version",
    "host",
    "keep-alive",
    "pragma",
    "proxy-connection",
    "range",
    "te",
    "user-agent",
    "via",
    // Preferences that do not change the body.
    "dnt",
    "priority",
    "sec-gpc",
    "upgrade-insecure-requests",
    "want-content-digest",
    "want-digest",
    "want-repr-digest",
    // A GET has no body that this could describe.
    "content-type",
    // What package managers and hubs' clients say about themselves.
    "anaconda-tos-accept",
    "cache-store",
    "cargo-protocol",
    "expires",
    "npm-auth-type",
    "npm-command",
    "npm-in-ci",
    "npm-scope",
    "npm-session",
    "snapshot-identifier",
    "x-aliyun-region-id",
    // containerd names its platform in this on AKS.
    "x-meta-source-client",
    // Request ids for distributed tracing.
    "amz-sdk-invocation-id",
    "amz-sdk-request",
    "b3",
    "baggage",
    "correlation-id",
    "elastic-apm-traceparent",
    "grpc-trace-bin",
    "newrelic",
    "request-id",
    "sentry-trace",
    "sw8",
    "traceparent",
    "tracestate",
    "uber-trace-id",
    "x-amz-request-id",
    "x-amzn-trace-id",
    "x-client-trace-id",
    "x-cloud-trace-context",
    "x-correlation-id",
    "x-ms-client-request-id",
    "x-ot-span-context",
    "x-request-id",
    "x-trace-id",
];

/// Neutral headers that the node sets itself or drops, so that the caller's value never reaches the source.
const REPLACED: &[&str] = &["accept-encoding", "connection", "host", "range", "te"];

/// Neutral headers that differ in every request of a traced client, and choose no content whatever `Vary` says.
const TRACE_CONTEXT: &[&str] = &["traceparent", "tracestate"];

/// Prefixes of further neutral headers.
const NEUTRAL_PREFIXES: &[&str] = &[
    "anaconda-telemetry-",
    "ot-baggage-",
    "ot-tracer-",
    "pacote-",
    "sec-fetch-",
    "uberctx-",
    "x-b3-",
    "x-datadog-",
    // Counters and session ids of Hugging Face clients.
    "x-hf-",
    "x-instana-",
];

/// Words that make a header with such a prefix a credential after all, as in `X-HF-Authorization`.
const SECRET_WORDS: &[&str] = &[
    "auth",
    "cookie",
    "key",
    "password",
    "secret",
    "signature",
    "token",
];

impl HeaderRole {
    /// Returns the role of the header `name`, ignoring case.
    ///
    /// An unknown header counts as a credential. A false positive costs one request to the source; a false negative
    /// would disclose private content.
    pub fn of(name: &str) -> Self {
        let name = name.trim().to_ascii_lowercase();
        let is_neutral = NEUTRAL.contains(&name.as_str())
            || NEUTRAL_PREFIXES.iter().any(|front| name.starts_with(front))
                && !SECRET_WORDS.iter().any(|word| name.contains(word));
        if SELECTING.contains(&name.as_str()) {
            Self::Selects
        } else if is_neutral {
            Self::Neutral
        } else {
            Self::Credential
        }
    }

    /// Whether `name` is neutral unless the source lists it in `Vary`. Most sources list none.
    #[doc(hidden)]
    pub fn may_choose(name: &str) -> bool {
        let name = name.trim().to_ascii_lowercase();
        let mut others = REPLACED.iter().chain(TRACE_CONTEXT);
        Self::of(&name) == Self::Neutral && others.all(|other| *other != name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracing_headers_are_neutral() {
        for name in [
            "X-Amzn-Trace-Id",
            "baggage",
            "X-B3-TraceId",
            "x-datadog-parent-id",
            "Want-Digest",
            "X-HF-Download-Counter",
            "Sec-Fetch-Mode",
        ] {
            assert_eq!(HeaderRole::of(name), HeaderRole::Neutral, "{name}");
        }
        assert_eq!(HeaderRole::of("Accept"), HeaderRole::Selects);
        assert!(HeaderRole::may_choose("User-Agent") && !HeaderRole::may_choose("Traceparent"));
    }

    #[test]
    fn unknown_headers_are_credentials() {
        for name in [
            "Authorization",
            "Cookie",
            "If-None-Match",
            "If-Range",
            "X-Original-Url",
            "X-HFT",
            "X-HF-Authorization",
            "X-Amz-Security-Token",
            "x-b3",
        ] {
            assert_eq!(HeaderRole::of(name), HeaderRole::Credential, "{name}");
        }
    }
}
