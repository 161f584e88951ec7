//! The part of OTLP's `ExportTraceServiceRequest` that dfnode fills, with the field numbers of version 1.

use std::collections::BTreeMap;

use dfnode_gossip::Now;
use dfnode_node::ambient::{Clock, unix_millis};
use dfnode_node::traces;
use prost::Message;
use serde_json::Value;

const STATUS_ERROR: i32 = 2;

#[derive(Message)]
struct Request {
    #[prost(message, required, tag = "1")]
    resource_spans: ResourceSpans,
}

#[derive(Message)]
struct ResourceSpans {
    #[prost(message, required, tag = "1")]
    resource: Resource,
    #[prost(message, required, tag = "2")]
    scope_spans: ScopeSpans,
}

#[derive(Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Message)]
struct ScopeSpans {
    #[prost(message, required, tag = "1")]
    scope: Scope,
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

#[derive(Message)]
struct Scope {
    #[prost(string, tag = "1")]
    name: String,
}

#[derive(Message)]
struct Span {
    #[prost(bytes = "vec", tag = "1")]
    trace: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    parent: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(int32, tag = "6")]
    kind: i32,
    #[prost(fixed64, tag = "7")]
    start_unix_nanos: u64,
    #[prost(fixed64, tag = "8")]
    end_unix_nanos: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
    #[prost(message, optional, tag = "15")]
    status: Option<Status>,
}

#[derive(Message)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
    #[prost(int32, tag = "3")]
    code: i32,
}

#[derive(Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, required, tag = "2")]
    value: AnyValue,
}

/// Has one of its fields.
#[derive(Message)]
struct AnyValue {
    #[prost(string, optional, tag = "1")]
    text: Option<String>,
    #[prost(int64, optional, tag = "3")]
    number: Option<i64>,
}

/// Builds the body of a request.
pub(super) fn encode(resource: &BTreeMap<String, String>, spans: Vec<traces::Span>) -> Vec<u8> {
    let origin = (unix_millis() * 1000).saturating_sub(Clock::now().as_micros());
    let nanos = |at: Now| (origin + at.as_micros()) * 1000;
    let spans = spans.into_iter().map(|span| Span {
        trace: span.id.trace.into(),
        id: span.id.span.into(),
        parent: span.parent.map_or_default(Vec::from),
        name: span.name.to_owned(),
        kind: span.kind as i32,
        start_unix_nanos: nanos(span.began),
        end_unix_nanos: nanos(span.ended),
        attributes: attributes(span.attributes),
        status: span.error.map(|message| Status {
            message,
            code: STATUS_ERROR,
        }),
    });
    let resource = resource
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str().into()));
    let resource_spans = ResourceSpans {
        resource: Resource {
            attributes: attributes(resource),
        },
        scope_spans: ScopeSpans {
            scope: Scope {
                name: "dfnode".to_owned(),
            },
            spans: spans.collect(),
        },
    };
    Request { resource_spans }.encode_to_vec()
}

fn attributes<'a>(all: impl IntoIterator<Item = (&'a str, Value)>) -> Vec<KeyValue> {
    let known = all.into_iter().filter(|(_, value)| !value.is_null());
    let attributes = known.map(|(key, value)| KeyValue {
        key: key.to_owned(),
        value: AnyValue {
            text: value.as_str().map(str::to_owned),
            number: value.as_i64(),
        },
    });
    attributes.collect()
}
