//! The fields of OTLP's messages that are used, with their numbers in `opentelemetry.proto.trace.v1`, and the
//! attributes of OpenTelemetry's semantic conventions for HTTP.
use crate::version::VERSION;
use prost::{Message, Oneof};
use shoal_routes::{OUTSIDE_CALLER, Span};

/// Values of `SpanKind` and `StatusCode`.
const KIND_SERVER: i32 = 2;
const KIND_CLIENT: i32 = 3;
const STATUS_ERROR: i32 = 2;
/// The conventions name only these, so that clients cannot make up names of spans.
const METHODS: [&str; 10] =
    ["CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "QUERY", "TRACE"];
const OTHER: &str = "_OTHER";

/// The request for a batch of this node's spans.
pub(super) fn export(spans: &[Span], service_name: &str, hostname: &str) -> Export {
    let attributes = vec![
        text("service.name", service_name),
        text("service.version", VERSION),
        text("host.name", hostname),
    ];
    let scope = Scope { name: "shoal".to_owned(), version: VERSION.to_owned() };
    let scopes = vec![ScopeSpans { scope: Some(scope), spans: spans.iter().map(span).collect() }];
    Export { resources: vec![ResourceSpans { resource: Some(Resource { attributes }), scopes }] }
}

/// The number of spans that an answer with a status of success rejects all the same.
pub(super) fn rejected(answer: &[u8]) -> u64 {
    let partial = Exported::decode(answer).ok().and_then(|answer| answer.partial_success);
    partial.map_or(0, |partial| partial.rejected_spans.try_into().unwrap_or(0))
}

fn span(span: &Span) -> OtlpSpan {
    let method = METHODS.into_iter().find(|known| *known == span.method);
    let (has_status, repeats) = (span.status > 0, span.attempts.saturating_sub(1));
    let error = if span.status >= 400 { span.status.to_string() } else { OTHER.to_owned() };
    let attributes = [
        Some(text("http.request.method", method.unwrap_or(OTHER))),
        method.is_none().then(|| text("http.request.method_original", &span.method)),
        Some(text("url.path", &span.path)),
        Some(text("server.address", &span.service)),
        has_status.then(|| number("http.response.status_code", span.status.into())),
        (repeats > 0).then(|| number("http.request.resend_count", repeats.into())),
        span.is_error.then(|| text("error.type", &error)),
        Some(text("shoal.caller", &span.caller)),
        (!span.task.is_empty()).then(|| text("shoal.task.id", &span.task)),
    ];
    let id = |text: &str| hex::decode(text).unwrap_or_default();
    OtlpSpan {
        trace_id: id(&span.trace),
        span_id: id(&span.id),
        parent_span_id: id(&span.parent),
        name: method.unwrap_or("HTTP").to_owned(),
        kind: if span.caller == OUTSIDE_CALLER { KIND_SERVER } else { KIND_CLIENT },
        start_time_unix_nano: span.start,
        end_time_unix_nano: span.end,
        attributes: attributes.into_iter().flatten().collect(),
        status: span.is_error.then_some(Status { code: STATUS_ERROR }),
    }
}

fn text(key: &str, value: &str) -> KeyValue {
    KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(Value::Text(value.into())) }),
    }
}

fn number(key: &str, value: i64) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(Value::Number(value)) }) }
}

/// `ExportTraceServiceRequest`.
#[derive(Message)]
pub(super) struct Export {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<ResourceSpans>,
}

#[derive(Message)]
struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeSpans>,
}

#[derive(Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Message)]
struct ScopeSpans {
    #[prost(message, optional, tag = "1")]
    scope: Option<Scope>,
    #[prost(message, repeated, tag = "2")]
    spans: Vec<OtlpSpan>,
}

/// `InstrumentationScope`.
#[derive(Message)]
struct Scope {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    version: String,
}

/// `Span`.
#[derive(Message)]
struct OtlpSpan {
    #[prost(bytes = "vec", tag = "1")]
    trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    span_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(int32, tag = "6")]
    kind: i32,
    #[prost(fixed64, tag = "7")]
    start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
    #[prost(message, optional, tag = "15")]
    status: Option<Status>,
}

#[derive(Message)]
struct Status {
    #[prost(int32, tag = "3")]
    code: i32,
}

#[derive(Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AnyValue>,
}

#[derive(Message)]
struct AnyValue {
    #[prost(oneof = "Value", tags = "1, 3")]
    value: Option<Value>,
}

#[derive(Oneof)]
enum Value {
    #[prost(string, tag = "1")]
    Text(String),
    #[prost(int64, tag = "3")]
    Number(i64),
}

/// `ExportTraceServiceResponse`.
#[derive(Message)]
struct Exported {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<PartialSuccess>,
}

#[derive(Message)]
struct PartialSuccess {
    #[prost(int64, tag = "1")]
    rejected_spans: i64,
}
