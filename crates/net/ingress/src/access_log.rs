//! The access log: a line for each request on standard error, as text or JSON. Connections that are forwarded
//! as they are have a line too.

use std::{io::Write as _, net::IpAddr, time::Duration};

use http::{
    HeaderValue, Method, Request, StatusCode, Uri, Version,
    header::{HOST, USER_AGENT},
    uri::PathAndQuery,
};
use serde::Serialize;
use tracing_subscriber::fmt::{
    format::Writer,
    time::{FormatTime as _, SystemTime},
};
use warren_proto::v1;

use crate::trace;

/// Which requests are logged, and how.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AccessLog {
    format: v1::AccessLog,
    /// Share of requests that are logged, between 0 and 1.
    share: f64,
}

impl AccessLog {
    pub(crate) fn new(wire: &v1::IngressConfig) -> Self {
        Self { format: wire.access_log(), share: wire.access_log_share }
    }

    /// Whether the next request or connection is logged.
    fn should_sample(self) -> bool {
        self.format != v1::AccessLog::Unspecified && rand::random::<f64>() < self.share
    }

    /// Writes the line of a connection that is forwarded as it is. `host` is that of the TLS handshake; `None` for TCP.
    pub(crate) fn connection(self, client: IpAddr, host: Option<&str>, port: u16, service: &str, container: &str) {
        if !self.should_sample() {
            return;
        }
        if self.format == v1::AccessLog::Json {
            let (host, protocol) = host.map_or(("", "TCP"), |host| (host, "TLS"));
            write(&ConnectionLine { time: &now(), client, host, port, protocol, service, container });
        } else {
            tracing::info!(%client, host, port, service, container, "connection passed through");
        }
    }

    /// Begins the line of a request; `None` if it is not logged.
    pub(crate) fn begin<T>(self, request: &Request<T>) -> Option<Entry> {
        if !self.should_sample() {
            return None;
        }
        let text = |value: Option<&HeaderValue>| value.map_or("", |it| it.to_str().unwrap_or("?")).to_owned();
        Some(Entry {
            is_json: self.format == v1::AccessLog::Json,
            method: request.method().clone(),
            uri: request.uri().clone(),
            version: request.version(),
            host: match request.uri().authority() {
                Some(authority) => authority.to_string(),
                None => text(request.headers().get(HOST)),
            },
            agent: text(request.headers().get(USER_AGENT)),
            trace_id: trace::id(request.headers()).unwrap_or_default().to_owned(),
        })
    }
}

/// A request that is logged.
#[derive(Debug)]
pub(crate) struct Entry {
    is_json: bool,
    method: Method,
    uri: Uri,
    version: Version,
    host: String,
    agent: String,
    trace_id: String,
}

/// How a request ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcome<'a> {
    pub(crate) client: IpAddr,
    pub(crate) status: StatusCode,
    /// Number of bytes of the response's body that were sent.
    pub(crate) bytes: usize,
    pub(crate) took: Duration,
    /// Time from forwarding the request to the beginning of the container's response.
    pub(crate) upstream: Option<Duration>,
    /// Number of attempts after the first.
    pub(crate) retries: u32,
    pub(crate) service: &'a str,
    /// Name of the container to which the request was last sent.
    pub(crate) container: &'a str,
}

/// A line in JSON for a connection.
#[derive(Debug, Serialize)]
struct ConnectionLine<'a> {
    time: &'a str,
    client: IpAddr,
    host: &'a str,
    port: u16,
    protocol: &'a str,
    service: &'a str,
    container: &'a str,
}

/// A line in JSON for a request.
#[derive(Debug, Serialize)]
struct RequestLine<'a> {
    time: &'a str,
    client: IpAddr,
    method: &'a str,
    host: &'a str,
    path: &'a str,
    protocol: String,
    status: u16,
    bytes: usize,
    duration_ms: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    upstream_ms: Option<f64>,
    retries: u32,
    service: &'a str,
    container: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    trace_id: &'a str,
    user_agent: &'a str,
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}

/// Returns the current time in the timestamp format of the other log messages.
fn now() -> String {
    let mut time = String::new();
    // Writing to a string cannot fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    time
}

/// Writes a line in JSON.
fn write(line: &impl Serialize) {
    // Strings and numbers can always be encoded.
    let line = serde_json::to_string(line).unwrap_or_default() + "\n";
    // In one call, so that no other message gets into the line.
    let _ = std::io::stderr().lock().write_all(line.as_bytes());
}

impl Entry {
    /// Writes the line.
    pub(crate) fn end(&self, outcome: &Outcome<'_>) {
        if self.is_json {
            write(&self.line(&now(), outcome));
            return;
        }
        let request = format!("{} {} {:?}", self.method, self.uri, self.version);
        tracing::info!(
            client = %outcome.client,
            request,
            host = self.host,
            status = outcome.status.as_u16(),
            bytes = outcome.bytes,
            ms = milliseconds(outcome.took),
            upstream_ms = outcome.upstream.map(milliseconds),
            retries = outcome.retries,
            service = outcome.service,
            container = outcome.container,
            trace_id = self.trace_id,
            agent = self.agent,
            "request"
        );
    }

    fn line<'a>(&'a self, time: &'a str, outcome: &Outcome<'a>) -> RequestLine<'a> {
        RequestLine {
            time,
            client: outcome.client,
            method: self.method.as_str(),
            host: &self.host,
            path: self.uri.path_and_query().map_or("", PathAndQuery::as_str),
            protocol: format!("{:?}", self.version),
            status: outcome.status.as_u16(),
            bytes: outcome.bytes,
            duration_ms: milliseconds(outcome.took),
            upstream_ms: outcome.upstream.map(milliseconds),
            retries: outcome.retries,
            service: outcome.service,
            container: outcome.container,
            trace_id: &self.trace_id,
            user_agent: &self.agent,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn log(format: v1::AccessLog, share: f64) -> AccessLog {
        AccessLog { format, share }
    }

    #[test]
    fn clients_cannot_break_a_line_in_json() {
        let request = Request::get("/a?b=c")
            .header("host", "a.example")
            .header("user-agent", "\"}\t\\{")
            .header("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
            .body(())
            .expect("valid");
        let mut outcome = Outcome {
            client: IpAddr::from([192, 0, 2, 7]),
            status: StatusCode::OK,
            bytes: 9,
            took: Duration::from_micros(2500),
            upstream: Some(Duration::from_micros(1500)),
            retries: 1,
            service: "web",
            container: "web-1",
        };
        let entry = log(v1::AccessLog::Json, 1.0).begin(&request).expect("it is logged");
        let line = |outcome: &Outcome<'_>| {
            serde_json::to_string(&entry.line("2026-01-01T00:00:00Z", outcome)).expect("it can be encoded")
        };
        let expected = json!({
            "time": "2026-01-01T00:00:00Z",
            "client": "192.0.2.7",
            "method": "GET",
            "host": "a.example",
            "path": "/a?b=c",
            "protocol": "HTTP/1.1",
            "status": 200,
            "bytes": 9,
            "duration_ms": 2.5,
            "upstream_ms": 1.5,
            "retries": 1,
            "service": "web",
            "container": "web-1",
            "trace_id": "0af7651916cd43dd8448eb211c80319c",
            "user_agent": "\"}\t\\{",
        });
        assert_eq!(serde_json::from_str::<Value>(&line(&outcome)).expect("JSON"), expected);
        outcome.upstream = None;
        assert!(!line(&outcome).contains("upstream_ms"), "no container has responded");
    }

    #[test]
    fn a_share_of_requests_is_logged() {
        let request = Request::new(());
        let logged = |log: AccessLog| (0..1000).filter(|_| log.begin(&request).is_some()).count();
        assert_eq!(logged(AccessLog::default()), 0);
        assert_eq!(logged(log(v1::AccessLog::Text, 0.0)), 0);
        assert_eq!(logged(log(v1::AccessLog::Text, 1.0)), 1000);
        let half = logged(log(v1::AccessLog::Text, 0.5));
        assert!((300..700).contains(&half), "{half}");
    }
}
