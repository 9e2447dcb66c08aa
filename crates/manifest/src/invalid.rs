//! Errors in manifests, with file, line, path in the document, and allowed values.

use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde_saphyr::UserMessageFormatter;
use warren_proto::v1;

use crate::{
    Object,
    places::{Places, options},
};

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
    line: Option<u64>,
}

impl Invalid {
    /// Creates an error about the field at a path.
    pub fn new(path: impl Into<String>, why: impl Into<String>) -> Self {
        Self { path: path.into(), why: why.into(), line: None }
    }

    /// Creates an error about a line of the document.
    pub(crate) fn in_line(line: u64, why: impl Into<String>) -> Self {
        Self { path: String::new(), why: why.into(), line: Some(line) }
    }

    /// Creates an error about a top-level field that is missing.
    pub(crate) fn missing(source: &Source, field: &str) -> Self {
        Self { line: Places::of(&source.text).first_line(), ..Self::new(field, MISSING) }
    }

    /// Formats the error for users; `which` is the kind and name of the document's object.
    #[must_use]
    pub fn shown(&self, source: &Source, which: &str) -> String {
        let line = self.line.or_else(|| Places::of(&source.text).line_of(&self.path));
        let line = line.map(|line| format!(":{}", source.lines_before + line)).unwrap_or_default();
        let parts = [which, self.path.as_str(), self.why.as_str()];
        let description: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        // An example does not help if the syntax was right: a referenced object is missing, or a port is taken.
        let is_about_others = ["there is no ", " is published by "].iter().any(|words| self.why.contains(words));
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

/// Reason for a field that is missing.
pub(crate) const MISSING: &str = "is missing";

/// Blanks the lines of an invalid field, which keeps the numbers of the other lines. `None` if its line is unknown or
/// blank already.
pub(crate) fn without(source: &Source, invalid: &Invalid) -> Option<Source> {
    let line = invalid.line.or_else(|| Places::of(&source.text).line_of(&invalid.path))?;
    let at = usize::try_from(line).ok()?.checked_sub(1)?;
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
        let error = error.without_snippet();
        let description = error.render_with_formatter(&UserMessageFormatter);
        let description = description.lines().next().unwrap_or_default().trim_start_matches("error: ");
        let mut why =
            description.split(" at line ").next().unwrap_or_default().trim_end_matches(" (defined").to_owned();
        if let Some(rest) = why.strip_prefix("line ") {
            // "line 3 column 5: ..."
            why = rest.split_once(": ").map_or(rest, |(_, rest)| rest).to_owned();
        }
        let Some(at) = error.location() else { return Invalid::new("", why) };
        let places = Places::of(text);
        if let Some(field) = why.strip_prefix("missing field `").and_then(|rest| rest.strip_suffix('`')) {
            let map = places.map_at(at.line(), at.column()).unwrap_or_default();
            let (path, line) = match map {
                "" => (field.to_owned(), places.first_line()),
                map => (format!("{map}.{field}"), places.line_of(map)),
            };
            return Invalid { path, why: MISSING.to_owned(), line };
        }
        let path = places.path_at(at.line(), at.column()).unwrap_or_default().to_owned();
        if path.is_empty() && why == "expected mapping start" {
            return Invalid::in_line(
                at.line(),
                "must be a map with apiVersion, kind, metadata and spec; comments begin with #",
            );
        }
        Invalid { path, why: plain(&why), line: Some(at.line()) }
    })
}

/// Rephrases the parser's messages for users.
fn plain(why: &str) -> String {
    match why {
        "expected mapping start" => "must be a map".to_owned(),
        "did not find expected <document start>" => {
            "text follows the end of the object: put a line with --- between objects".to_owned()
        }
        "expected sequence start" => "must be a list".to_owned(),
        "expected string scalar" => "must be a string".to_owned(),
        "invalid i64" | "invalid u32" | "invalid u64" => "must be a whole number".to_owned(),
        _ if why.starts_with("invalid boolean") => "must be true or false".to_owned(),
        why => why.replace(", expected one of ", "; allowed are "),
    }
}

/// Converts a field's path from an error of the manager to the path in the manifest.
#[must_use]
pub fn path_in_manifest(field: &str, why: &str, object: &Object) -> String {
    if let Object::Ingress(_) | Object::Certificate(_) = object {
        return match field {
            "spec.name" => "metadata.name".to_owned(),
            "spec.labels" => "metadata.labels".to_owned(),
            "spec.max_body_bytes" => "spec.maxBodySize".to_owned(),
            "spec.request_timeout" => "spec.timeouts.request".to_owned(),
            "spec.response_timeout" => "spec.timeouts.backendRequest".to_owned(),
            field if [".backends", ".forward_auth", ".mirror"].iter().any(|part| field.contains(part)) => {
                camel_case(&field.replace("service_name", "service"))
            }
            // A manifest has `serviceName` and `servicePort` instead of `backend`.
            field => camel_case(
                &field
                    .replace("backend.port", "service_port")
                    .replace("backend.service", "service")
                    .replace("].backend", "].service_name"),
            ),
        };
    }
    let Object::Service(spec) = object else {
        return match field {
            "" => String::new(),
            "name" => "metadata.name".to_owned(),
            "labels" => "metadata.labels".to_owned(),
            other => format!("spec.{}", camel_case(&other.replace("driver_options", "driver_opts"))),
        };
    };
    let container = spec.container.clone().unwrap_or_default();
    let path = match field {
        "" => return String::new(),
        "spec.name" => return "metadata.name".to_owned(),
        "spec.labels" => return "metadata.labels".to_owned(),
        "spec.replicated.replicas" => return "spec.replicas".to_owned(),
        field => field.strip_prefix("spec.").unwrap_or(field),
    };
    let path = path.strip_prefix("container.").unwrap_or(path);
    // The message ends with the name of the missing object: finds the entry that refers to it.
    let named = |name: &String| why.ends_with(&format!("{name:?}"));
    let place = match path {
        "mounts" => container.mounts.iter().position(|mount| named(&mount.source)),
        "secrets" => container.secrets.iter().position(|mount| named(&mount.source)),
        "configs" => container.configs.iter().position(|mount| named(&mount.source)),
        _ => None,
    };
    let placed = place.map(|i| format!("{path}[{i}]"));
    let path = placed.as_deref().unwrap_or(path);
    for (theirs, ours) in [
        ("capabilities_add", "capAdd"),
        ("capabilities_drop", "capDrop"),
        ("pids_limit", "resources.pids"),
        ("health_check.check", "healthCheck.type"),
        ("health_check.exec.command", "healthCheck.command"),
        ("health_check.http.headers", "healthCheck.headers"),
        ("health_check.http", "healthCheck.endpoint"),
        ("health_check.tcp", "healthCheck.endpoint"),
        ("health_check.grpc", "healthCheck.endpoint"),
        ("resources.limits.cpu_millis", "resources.limits.cpus"),
        ("resources.limits.memory_bytes", "resources.limits.memory"),
        ("resources.reservations.cpu_millis", "resources.reservations.cpus"),
        ("resources.reservations.memory_bytes", "resources.reservations.memory"),
    ] {
        if path.starts_with(theirs) {
            return format!("spec.{ours}");
        }
    }
    if let Some(rest) = path.strip_prefix("restart") {
        return format!("spec.restartPolicy{}", camel_case(rest));
    }
    // `mounts` has first the manifest's `volumes`, then its `tmpfs`.
    if let Some((i, rest)) = path.strip_prefix("mounts[").and_then(|rest| rest.split_once(']'))
        && let Ok(i) = i.parse::<usize>()
    {
        let is_volume = |mount: &&v1::Mount| mount.r#type() != v1::MountType::Tmpfs;
        let volumes = container.mounts.iter().filter(is_volume).count();
        let rest = camel_case(rest).replace("sizeBytes", "size");
        return if i < volumes {
            format!("spec.volumes[{i}]{rest}")
        } else {
            format!("spec.tmpfs[{}]{rest}", i - volumes)
        };
    }
    let path = path.replace("].user", "].uid").replace("].group", "].gid").replace("].host_ip", "].hostIP");
    format!("spec.{}", camel_case(&path))
}

/// Converts a name or path in snake case to camel case.
#[must_use]
pub fn camel_case(path: &str) -> String {
    let mut capital = false;
    let letters = path.chars().filter_map(|c| {
        if c == '_' {
            capital = true;
            return None;
        }
        Some(if std::mem::take(&mut capital) { c.to_ascii_uppercase() } else { c })
    });
    letters.collect()
}
