//! Spans of sampled requests, with the names of OpenTelemetry's semantic conventions for HTTP. The agent fetches and
//! exports them: this process has neither the collector's address nor its credentials.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, SystemTime},
};

use http::{
    Method, Request, Version,
    header::{HOST, USER_AGENT},
    uri::Authority,
};
use opentelemetry_proto::tonic::{
    common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value::Value},
    trace::v1::{ScopeSpans, Span, Status, span::SpanKind, status::StatusCode},
};
use parking_lot::Mutex;
use prost::Message as _;

use crate::{access_log::Outcome, client::Client, trace::SpanIds};

/// Maximum number of spans that wait for the agent, which fetches them every two seconds.
const MAX_SPANS: usize = 2048;
/// Maximum number of characters of a value that the client chooses.
const MAX_TEXT: usize = 1024;

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), ..Default::default() }
}

fn text(key: &str, text: &str) -> KeyValue {
    attribute(key, Value::StringValue(text.chars().take(MAX_TEXT).collect()))
}

fn number(key: &str, number: u16) -> KeyValue {
    attribute(key, Value::IntValue(number.into()))
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Returns the host and port that a request names.
fn authority<T>(request: &Request<T>) -> Option<Authority> {
    let host = || Authority::try_from(request.headers().get(HOST)?.as_bytes()).ok();
    request.uri().authority().cloned().or_else(host)
}

/// Begins the span of a request. The query is left out, because it may contain secrets.
pub(crate) fn begin<T>(ids: SpanIds, request: &Request<T>, client: &Client) -> Span {
    // Only standard methods appear in span names: clients can invent any number of others.
    const METHODS: [Method; 9] = [
        Method::CONNECT,
        Method::DELETE,
        Method::GET,
        Method::HEAD,
        Method::OPTIONS,
        Method::PATCH,
        Method::POST,
        Method::PUT,
        Method::TRACE,
    ];
    let is_known = METHODS.contains(request.method());
    let method = if is_known { request.method().as_str() } else { "_OTHER" };
    let version = match request.version() {
        Version::HTTP_2 => "2",
        Version::HTTP_10 => "1.0",
        _ => "1.1",
    };
    let (scheme, default_port) = if client.is_tls { ("https", 443) } else { ("http", 80) };
    let mut attributes = vec![
        text("http.request.method", method),
        text("url.scheme", scheme),
        text("url.path", request.uri().path()),
        text("network.protocol.version", version),
        text("client.address", &client.address().to_canonical().to_string()),
    ];
    if let Some(authority) = authority(request) {
        attributes.push(text("server.address", authority.host()));
        attributes.push(number("server.port", authority.port_u16().unwrap_or(default_port)));
    }
    if let Some(agent) = request.headers().get(USER_AGENT).and_then(|agent| agent.to_str().ok()) {
        attributes.push(text("user_agent.original", agent));
    }
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Span {
        trace_id: ids.trace.to_be_bytes().to_vec(),
        span_id: ids.own.to_be_bytes().to_vec(),
        parent_span_id: ids.parent.map(|parent| parent.to_be_bytes().to_vec()).unwrap_or_default(),
        name: if is_known { method.to_owned() } else { "HTTP".to_owned() },
        kind: SpanKind::Server.into(),
        start_time_unix_nano: nanoseconds(now),
        attributes,
        ..Default::default()
    }
}

/// Ends the span of a request. `route` is the path of its rule, if one matched.
pub(crate) fn end(span: &mut Span, route: Option<&str>, outcome: &Outcome<'_>, is_abandoned: bool) {
    span.end_time_unix_nano = span.start_time_unix_nano.saturating_add(nanoseconds(outcome.took));
    span.attributes.push(number("http.response.status_code", outcome.status.as_u16()));
    if let Some(route) = route {
        span.name = format!("{} {route}", span.name);
        span.attributes.push(text("http.route", route));
    }
    let target = [("warren.service", outcome.service), ("warren.container", outcome.container)];
    span.attributes.extend(target.iter().filter(|(_, name)| !name.is_empty()).map(|(key, name)| text(key, name)));
    if outcome.status.is_server_error() || is_abandoned {
        span.attributes.push(text("error.type", outcome.status.as_str()));
        span.status = Some(Status { code: StatusCode::Error.into(), ..Default::default() });
    }
}

/// Spans that have ended, until the agent fetches them.
#[derive(Debug, Default)]
pub(crate) struct Spans {
    ended: Mutex<Vec<Span>>,
    lost: AtomicU64,
}

impl Spans {
    /// Adds a span. It is lost if too many others wait.
    pub(crate) fn add(&self, span: Span) {
        let mut ended = self.ended.lock();
        if ended.len() < MAX_SPANS {
            ended.push(span);
        } else {
            self.lose(1);
        }
    }

    /// Removes all spans, and returns them.
    pub(crate) fn take(&self) -> Vec<Span> {
        std::mem::take(&mut *self.ended.lock())
    }

    /// Counts spans that were not exported.
    pub(crate) fn lose(&self, count: usize) {
        self.lost.fetch_add(count as u64, Ordering::Relaxed);
    }

    /// Returns the number of spans that were not exported.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }
}

/// Encodes spans for the agent; empty if there are none.
pub(crate) fn encode(spans: Vec<Span>) -> Vec<u8> {
    if spans.is_empty() {
        return Vec::new();
    }
    let scope = InstrumentationScope { name: "warren".to_owned(), ..Default::default() };
    ScopeSpans { scope: Some(scope), spans, ..Default::default() }.encode_to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_of_the_server_are_errors_of_the_span() {
        for (status, is_abandoned, is_error) in
            [(200, false, false), (404, false, false), (499, false, false), (499, true, true), (502, false, true)]
        {
            let outcome = Outcome {
                client: [192, 0, 2, 7].into(),
                status: http::StatusCode::from_u16(status).expect("valid"),
                bytes: 0,
                took: Duration::ZERO,
                upstream: None,
                retries: 0,
                service: "web",
                container: "web-1",
            };
            let mut span = Span::default();
            end(&mut span, Some("/"), &outcome, is_abandoned);
            assert_eq!(span.status.is_some(), is_error, "{status}");
        }
    }

    #[test]
    fn spans_that_nobody_fetches_are_counted() {
        let spans = Spans::default();
        for _ in 0..MAX_SPANS + 2 {
            spans.add(Span::default());
        }
        assert_eq!((spans.take().len(), spans.lost()), (MAX_SPANS, 2));
        spans.add(Span::default());
        assert_eq!((spans.take().len(), spans.lost()), (1, 2));
    }
}
