//! Errors in manifests, with file, line, path in the document, and allowed values.

use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde_saphyr::{
    Error, ExternalMessageSource, MessageFormatter as _, UserMessageFormatter, granit_parser::ErrorKind,
};
use warren_proto::v1::Cause;

use crate::places::{Places, options};

/// A YAML document of a file.
#[derive(Clone, Debug)]
pub struct Source {
    /// Path of the file; `-` is standard input.
    pub file: PathBuf,
    /// Number of lines in the file before the document.
    pub lines_before: u64,
    /// Text of the document.
    pub text: String,
}

/// An error in a document, or a warning about it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Invalid {
    /// Path of the field, like `spec.ports[0]`; empty if unknown.
    pub path: String,
    /// Reason.
    pub why: String,
    pub(crate) line: Option<u64>,
    /// Whether a required field is missing.
    pub(crate) is_missing: bool,
    cause: Cause,
}

/// An error about a value as a whole.
impl From<String> for Invalid {
    fn from(why: String) -> Self {
        Self::new("", why)
    }
}

impl Invalid {
    /// Creates an error about the field at a path.
    pub fn new(path: impl Into<String>, why: impl Into<String>) -> Self {
        Self { path: path.into(), why: why.into(), ..Self::default() }
    }

    /// Creates an error about a line of the document.
    pub(crate) fn in_line(line: u64, why: impl Into<String>) -> Self {
        Self { line: Some(line), ..Self::new("", why) }
    }

    /// Creates an error about a top-level field that is missing.
    pub(crate) fn missing(source: &Source, field: &str) -> Self {
        Self { line: Places::of(&source.text).first_line(), is_missing: true, ..Self::new(field, "is missing") }
    }

    /// Puts the path of the enclosing value before its own.
    pub(crate) fn below(mut self, parent: &str) -> Self {
        self.path.insert_str(0, parent);
        self
    }

    pub(crate) fn caused_by(self, cause: Cause) -> Self {
        Self { cause, ..self }
    }

    /// Finds its line by its path, unless it has one.
    pub(crate) fn located(self, source: &Source) -> Self {
        Self { line: self.line.or_else(|| Places::of(&source.text).line_of(&self.path)), ..self }
    }

    /// Formats the error for users; `which` is the kind and name of the document's object.
    #[must_use]
    pub fn shown(&self, source: &Source, which: &str) -> String {
        let line = self.clone().located(source).line;
        let line = line.map(|line| format!(":{}", source.lines_before + line)).unwrap_or_default();
        let parts = [which, self.path.as_str(), self.why.as_str()];
        let description: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        // An example does not help if the syntax was right: a referenced object is missing, or a port is taken.
        let is_about_others = matches!(self.cause, Cause::UnknownReference | Cause::PortTaken);
        let example = example(&self.path)
            .filter(|_| !is_about_others)
            .map(|example| format!("; for example: {example}"))
            .unwrap_or_default();
        format!("{}{line}: {}{example}", shown_path(&source.file), description.join(": "))
    }
}

fn shown_path(path: &Path) -> String {
    if path.as_os_str() == "-" { "stdin".to_owned() } else { path.display().to_string() }
}

/// Blanks the lines of an invalid field, which keeps the numbers of the other lines. `None` if its line is unknown or
/// blank already.
pub(crate) fn without(source: &Source, invalid: &Invalid) -> Option<Source> {
    let at = usize::try_from(invalid.line?).ok()?.checked_sub(1)?;
    let depth = |line: &str| line.len() - line.trim_start().len();
    let mut lines: Vec<&str> = source.text.lines().collect();
    let first = *lines.get(at).filter(|line| !line.trim().is_empty())?;
    let is_item = |line: &str| line.trim_start().starts_with("- ");
    let belongs = |line: &&str| {
        line.trim().is_empty()
            || depth(line) > depth(first)
            || (depth(line) == depth(first) && is_item(line) && !is_item(first))
    };
    let size = 1 + lines[at + 1..].iter().take_while(|line| belongs(line)).count();
    lines[at..at + size].fill("");
    Some(Source { text: lines.join("\n"), ..source.clone() })
}

/// Returns an example for keys whose syntax is not obvious from their type.
fn example(path: &str) -> Option<&'static str> {
    let key = path.strip_prefix("spec.")?;
    let end = key.find(['.', '[']).unwrap_or(key.len());
    Some(match &key[..end] {
        "command" | "args" => "command: [sh, -c, \"exec server\"]",
        "env" => "env: {PORT: 80}",
        "restartPolicy" => {
            "restartPolicy: on-failure, or {condition: on-failure, delay: 5s, maxAttempts: 3}; conditions are any, on-failure and never"
        }
        "stopTimeout" | "lostAfter" | "lease" | "readyTimeout" | "drainDelay" => {
            "10s, 500ms, 2m, or a number of seconds"
        }
        "ports" => "ports: [{containerPort: 80, hostPort: 8080}], or [\"8080:80\"]",
        "volumes" => "volumes: [{source: data, target: /data}], or [\"data:/data:ro\"]",
        "tmpfs" => "tmpfs: [{target: /tmp, size: 64M, mode: \"1777\"}]",
        "secrets" | "configs" => {
            "secrets: [db-password, {source: tls-key, target: /etc/tls.key, mode: 0440, uid: www-data}]"
        }
        "healthCheck" => {
            "healthCheck: {type: http, endpoint: \"http://:8080/health\", interval: 10s}, or {type: exec, command: [pg_isready]}"
        }
        "resources" => {
            "resources: {limits: {cpus: 0.5, memory: 64M}, reservations: {cpus: 0.25, memory: 32M}, pids: 100}"
        }
        "ulimits" => "ulimits: {nofile: 1024, nproc: {soft: 100, hard: 200}}",
        "rules" => "rules: [{host: www.example.com, paths: [{path: /, serviceName: web, servicePort: 80}]}]",
        "tls" => "tls: {secretName: web-certificate}",
        "hosts" => "hosts: [www.example.com]",
        "requestHeaders" | "responseHeaders" => {
            "responseHeaders: {set: {X-Frame-Options: DENY}, add: {Vary: Cookie}, remove: [Server]}"
        }
        "rateLimit" => "rateLimit: {requestsPerSecond: 10, burst: 20, key: {header: X-Api-Key}}",
        "forwardAuth" => "forwardAuth: {service: auth, port: 9091, path: /verify, responseHeaders: [Remote-User]}",
        "cors" => {
            "cors: {allowOrigins: [\"https://www.example.com\"], allowMethods: [PUT], allowHeaders: [Content-Type]}"
        }
        "maxBodySize" => "10M, or a number of bytes",
        "retry" => "retry: {codes: [502, 503], attempts: 2, backoff: 100ms}",
        "errorPages" => "errorPages: [{codes: [502, 503, 504], body: \"<h1>We will be back soon</h1>\"}]",
        "timeouts" => "timeouts: {request: 1m, backendRequest: 10s}",
        "pause" | "responseTimeout" => "10s, 500ms, 2m, or a number of seconds",
        "labels" | "sysctls" => "a map of names to values",
        "constraints" => "constraints: [node.labels.disk==ssd]",
        _ => return None,
    })
}

/// Deserializes a document. Errors do not quote the text around them: it may be a secret's.
pub(crate) fn parse<T: DeserializeOwned>(source: &Source) -> Result<T, Invalid> {
    let text = source.text.as_str();
    serde_saphyr::from_str_with_options(text, options()).map_err(|error| {
        let mut cause = &error;
        while let Error::WithSnippet { error, .. } | Error::AliasError { error, .. } = cause {
            cause = error;
        }
        let Some(at) = error.location() else { return reason(cause).into() };
        let places = Places::of(text);
        let path = places.path_at(at.line(), at.column()).unwrap_or_default();
        match cause {
            Error::SerdeMissingField { field, .. } => match places.map_at(at.line(), at.column()).unwrap_or_default() {
                "" => Invalid::missing(source, field),
                map => Invalid { line: places.line_of(map), ..Invalid::missing(source, &format!("{map}.{field}")) },
            },
            Error::Unexpected { expected: MAP, .. } if path.is_empty() => Invalid::in_line(
                at.line(),
                "must be a map with apiVersion, kind, metadata and spec; comments begin with #",
            ),
            _ => Invalid::in_line(at.line(), reason(cause)).below(path),
        }
    })
}

// The parser has no enum for the events that it expects, only these labels.
const MAP: &str = "mapping start";
const LIST: &str = "sequence start";
const STRING: &str = "string scalar";

/// Describes an error of the parser for users.
fn reason(error: &Error) -> String {
    let lacks_marker = |source: &ExternalMessageSource| matches!(source, ExternalMessageSource::Parser(it) if matches!(it.kind(), ErrorKind::ExpectedDocumentStart));
    let why = match error {
        Error::Unexpected { expected: MAP, .. } => "must be a map".into(),
        Error::Unexpected { expected: LIST, .. } => "must be a list".into(),
        Error::Unexpected { expected: STRING, .. } => "must be a string".into(),
        Error::InvalidScalar { ty: "i64" | "u32" | "u64", .. } => "must be a whole number".into(),
        Error::InvalidScalar { ty: "boolean", .. } => "must be true or false".into(),
        Error::SerdeUnknownField { field, expected, .. } => {
            format!("unknown field `{field}`; allowed are {}", expected.join(", ")).into()
        }
        Error::SerdeUnknownVariant { variant, expected, .. } => {
            format!("unknown variant `{variant}`; allowed are {}", expected.join(", ")).into()
        }
        Error::ExternalMessage { source, .. } if lacks_marker(source) => {
            "text follows the end of the object: put a line with --- between objects".into()
        }
        other => UserMessageFormatter.format_message(other),
    };
    // It may quote a key, which must not control the terminal.
    why.chars().map(|c| if c.is_control() { c.escape_debug().to_string() } else { c.to_string() }).collect()
}
