//! Validation of an ingress's spec.

mod monitoring;
mod web_ui;

use std::{
    collections::{BTreeMap, HashSet},
    net::IpAddr,
    time::Duration,
};

use http::{HeaderName, HeaderValue, Method, Request, header::HOST, uri::PathAndQuery};
use ipnet::IpNet;
use warren_proto::v1;
use warren_routing::{Match, Rewrite, Router};

use super::{ACME_ACCOUNT, Faults, Invalid, MAX_TEXT, email, invalid, limited, name, object_name, text};

/// Maximum number of rules and of paths together.
const MAX_PATHS: usize = 1000;
/// Maximum length of a path and of a host in bytes.
const MAX_PATH: usize = 1024;
const MAX_HOST: usize = 253;
/// Maximum number of changed headers, and of allowed networks.
const MAX_ENTRIES: usize = 100;
/// Maximum number of methods, of headers and of query parameters that a path matches.
const MAX_CONDITIONS: usize = 8;
/// Maximum number of services that share the requests of a path, and their maximum weight.
const MAX_BACKENDS: usize = 16;
const MAX_WEIGHT: u32 = 1_000_000;
/// Maximum number of regular expressions. Each needs memory and time on every node.
const MAX_PATTERNS: usize = 100;
/// Maximum length of all fixed responses and error pages of an ingress in bytes. Every node keeps them in memory.
const MAX_BODIES: usize = 64 << 10;
/// Maximum number of repetitions of a request, and the longest and the default pause before them.
const MAX_RETRIES: u32 = 5;
const MAX_BACKOFF: Duration = Duration::from_secs(10);
const BACKOFF: Duration = Duration::from_millis(100);
/// Longest time that a request waits while its ingress is paused. Browsers give up earlier.
const MAX_PAUSE: Duration = Duration::from_secs(600);
const REDIRECTS: [u32; 5] = [301, 302, 303, 307, 308];
/// Headers that concern one connection, or the length of the body.
const UNCHANGEABLE: [&str; 8] =
    ["connection", "content-length", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade", "expect"];

/// Whether this is a host name in lower case.
pub(super) fn is_host(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    name.len() <= MAX_HOST && name.split('.').all(is_label)
}

/// Validates the host of a rule. For common mistakes, the error contains a hint.
fn host(field: String, host: &str) -> Result<(), Invalid> {
    if host.is_empty() || is_host(host.strip_prefix("*.").unwrap_or(host)) {
        return Ok(());
    }
    let hint = if host == "*" {
        ": leave it out for all hosts"
    } else if host.ends_with('.') {
        ": leave out the dot at its end"
    } else if host.contains("://") {
        ": leave out the scheme"
    } else if host.contains(':') {
        ": leave out the port"
    } else if !host.is_ascii() {
        ": write it in Punycode, like xn--bcher-kva.example"
    } else {
        ""
    };
    invalid(field, format!("{host:?} is not a host name like www.example.com or *.example.com{hint}"))
}

/// Normalizes an absolute path of a URL.
fn path(field: String, path: &str) -> Result<String, Invalid> {
    let is_plain = path.len() <= MAX_PATH && path.bytes().all(|byte| (0x21..0x7f).contains(&byte));
    let normalized = warren_routing::normalize(path).filter(|_| is_plain && !path.contains(['?', '#']));
    let Some(normalized) = normalized else {
        return invalid(field, format!("{path:?} is not an absolute path of a URL, like /api"));
    };
    if normalized.contains('*') || normalized.starts_with("/~") {
        let hint = "paths are prefixes, so that /api includes /api/v1; for more, use pathType RegularExpression";
        return invalid(field, format!("{path:?} is a pattern: {hint}"));
    }
    Ok(normalized.into_owned())
}

/// Validates a regular expression for paths.
fn pattern(field: String, text: &str) -> Result<String, Invalid> {
    if text.len() > MAX_PATH || !text.is_ascii() {
        return invalid(field, format!("is longer than {MAX_PATH} characters, or contains non-ASCII characters"));
    }
    if let Err(error) = warren_routing::pattern(text) {
        // Only the error's last line has the reason; the others point to the position in the expression.
        let error = error.to_string();
        let why = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
        return invalid(field, format!("{text:?} cannot be used as a regular expression: {why}"));
    }
    Ok(text.to_owned())
}

/// Whether this is an HTTP method in upper case, or `*`.
fn is_method(method: &str) -> bool {
    method.parse::<Method>().is_ok() && method == method.to_ascii_uppercase()
}

/// Validates the conditions of a path, and writes the names of headers in lower case.
fn conditions(field: impl Fn(&str) -> String, path: &mut v1::IngressPath) -> Result<(), Invalid> {
    let counts = [("methods", path.methods.len()), ("headers", path.headers.len()), ("query", path.query.len())];
    if let Some((name, _)) = counts.into_iter().find(|(_, count)| *count > MAX_CONDITIONS) {
        return invalid(field(name), format!("has more than {MAX_CONDITIONS} entries"));
    }
    if let Some(method) = path.methods.iter().find(|method| !is_method(method)) {
        return invalid(field("methods"), format!("{method:?} is not an HTTP method in upper case, like GET"));
    }
    let mut headers = BTreeMap::new();
    for (header, value) in &path.headers {
        let Ok(name) = header.parse::<HeaderName>() else {
            return invalid(field("headers"), format!("{header:?} is not the name of a header"));
        };
        if matches!(name.as_str(), "connection" | "host") {
            return invalid(field("headers"), format!("{name} cannot be matched: HTTP/2 requests do not have it"));
        }
        if value.parse::<HeaderValue>().is_err() {
            return invalid(field("headers"), format!("the value of {name} contains non-printable characters"));
        }
        if headers.insert(name.to_string(), value.clone()).is_some() {
            return invalid(field("headers"), format!("{name} is given twice"));
        }
    }
    path.headers = headers;
    Ok(())
}

/// Returns the services of a path, each with the name of its field.
pub(crate) fn backends(path: &v1::IngressPath) -> impl Iterator<Item = (String, &v1::IngressBackend)> {
    let several = path.backends.iter().enumerate().map(|(k, backend)| (format!("backends[{k}]"), backend));
    path.backend.iter().map(|backend| ("backend".to_owned(), backend)).chain(several)
}

/// Checks that a reference names no stack.
fn unqualified(field: String, name: &str) -> Result<(), Invalid> {
    if name.contains('/') {
        return invalid(field, format!("{name:?} is not a name: an ingress refers only to objects of its own stack"));
    }
    Ok(())
}

/// Checks that these are a service, and a port on which its containers can listen.
fn service(field: impl Fn(&str) -> String, name: &str, port: u32) -> Result<(), Invalid> {
    if name.is_empty() {
        return invalid(field("service_name"), "is missing");
    }
    unqualified(field("service_name"), name)?;
    if !(1..=65535).contains(&port) {
        return invalid(field("port"), format!("{port} is not between 1 and 65535"));
    }
    Ok(())
}

/// Checks that the requests of a path have a target: a service, several services, a redirect, or a fixed response.
fn targets(field: impl Fn(&str) -> String, path: &v1::IngressPath) -> Result<(), Invalid> {
    if path.redirect.is_some() && path.respond.is_some() {
        return invalid(field("respond"), "is not allowed together with a redirect");
    }
    let is_answered = path.redirect.is_some() || path.respond.is_some() || path.web_ui;
    let Some((first, _)) = backends(path).next() else {
        return if is_answered { Ok(()) } else { invalid(field("backend"), "is missing") };
    };
    if is_answered {
        return invalid(field(&first), "is not allowed together with a redirect or a fixed response");
    }
    if path.backend.is_some() && !path.backends.is_empty() {
        return invalid(field("backends"), "are not allowed together with a single service");
    }
    if path.backends.len() > MAX_BACKENDS {
        return invalid(field("backends"), format!("are more than {MAX_BACKENDS}"));
    }
    if path.backend.as_ref().is_some_and(|backend| backend.weight.is_some()) {
        return invalid(field("backend.weight"), "is only allowed in backends");
    }
    for (name, backend) in backends(path) {
        service(|part| field(&format!("{name}.{part}")), &backend.service_name, backend.port)?;
        if let Some(weight) = backend.weight.filter(|weight| *weight > MAX_WEIGHT) {
            return invalid(field(&format!("{name}.weight")), format!("{weight} is more than {MAX_WEIGHT}"));
        }
    }
    if backends(path).all(|(_, backend)| backend.weight == Some(0)) {
        return invalid(field("backends"), "all have weight 0: at least one must get requests");
    }
    Ok(())
}

/// Validates the service that gets copies of a path's requests.
fn mirror(field: impl Fn(&str) -> String, path: &v1::IngressPath) -> Result<(), Invalid> {
    let Some(mirror) = &path.mirror else { return Ok(()) };
    if path.redirect.is_some() || path.respond.is_some() {
        return invalid(field("mirror"), "is not allowed together with a redirect or a fixed response");
    }
    service(|part| field(&format!("mirror.{part}")), &mirror.service_name, mirror.port)?;
    if let Some(percent) = mirror.percent.filter(|percent| *percent > 100) {
        return invalid(field("mirror.percent"), format!("{percent} is more than 100"));
    }
    Ok(())
}

fn redirect(field: impl Fn(&str) -> String, path: &mut v1::IngressPath) -> Result<(), Invalid> {
    let Some(redirect) = &mut path.redirect else { return Ok(()) };
    redirect.host.make_ascii_lowercase();
    if !warren_routing::is_authority(&redirect.host) {
        return invalid(field("redirect.host"), format!("{:?} is not a host name like www.example.com", redirect.host));
    }
    if !matches!(redirect.scheme.as_str(), "" | "http" | "https") {
        return invalid(field("redirect.scheme"), format!("{:?} is neither http nor https", redirect.scheme));
    }
    if redirect.status == 0 {
        redirect.status = 302;
    }
    if !REDIRECTS.contains(&redirect.status) {
        return invalid(field("redirect.status"), format!("{} is not one of {REDIRECTS:?}", redirect.status));
    }
    Ok(())
}

/// Validates the content type of a body, and fills in the default.
fn content_type(field: String, content_type: &mut String, default: &str) -> Result<(), Invalid> {
    if content_type.is_empty() {
        *content_type = default.to_owned();
    }
    if content_type.parse::<HeaderValue>().is_err() {
        return invalid(field, "contains non-printable characters");
    }
    Ok(())
}

/// Validates a fixed response, and fills in its status and content type.
fn respond(field: impl Fn(&str) -> String, path: &mut v1::IngressPath) -> Result<(), Invalid> {
    let Some(response) = &mut path.respond else { return Ok(()) };
    if response.status == 0 {
        response.status = 200;
    }
    if !matches!(response.status, 200..=299 | 400..=599) {
        let hint = if (300..400).contains(&response.status) { ": use redirect" } else { "" };
        return invalid(field("respond.status"), format!("{} is not 200 to 299 or 400 to 599{hint}", response.status));
    }
    if response.body.is_empty() {
        return Ok(());
    }
    if matches!(response.status, 204 | 205) {
        return invalid(field("respond.body"), format!("is not allowed with status {}", response.status));
    }
    content_type(field("respond.content_type"), &mut response.content_type, "text/plain; charset=utf-8")
}

/// Checks that no redirect leads to a URL that the same path redirects again. Longer loops are not detected, nor those
/// that need headers or a query.
fn loops(i: usize, rule: &v1::IngressRule) -> Result<(), Invalid> {
    let router: Router<usize> = rule.paths.iter().enumerate().map(|(j, path)| (Match::new("", path), j)).collect();
    for (j, path) in rule.paths.iter().enumerate() {
        let stays = |to: &v1::IngressRedirect| to.host.is_empty() || to.host == rule.host;
        let target = Rewrite::new(path).path(&path.path);
        // A regular expression cannot have `replace_path`, so the redirect keeps the path and matches again.
        let is_found = || {
            path.path_type() == v1::PathType::RegularExpression
                || router.find("", &target, &Request::new(())) == Some(&j)
        };
        if path.redirect.as_ref().is_some_and(stays) && is_found() {
            let why = "leads to itself: use another host, or pathType Exact for a path that is moved below itself; with tls, \
                       HTTP is redirected to HTTPS anyway";
            return invalid(format!("spec.rules[{i}].paths[{j}].redirect"), why);
        }
    }
    Ok(())
}

/// Checks that this is the name of a header that can be changed.
fn header(field: &str, header: &str) -> Result<HeaderName, Invalid> {
    let Ok(header) = header.parse::<HeaderName>() else {
        return invalid(field.to_owned(), format!("{header:?} is not the name of a header"));
    };
    if UNCHANGEABLE.contains(&header.as_str()) {
        return invalid(field.to_owned(), format!("{header} cannot be changed: the ingress handles it itself"));
    }
    Ok(header)
}

fn headers(field: &str, changes: Option<&v1::HeaderChanges>) -> Result<(), Invalid> {
    let Some(changes) = changes else { return Ok(()) };
    if changes.set.len() + changes.add.len() + changes.remove.len() > MAX_ENTRIES {
        return invalid(field.to_owned(), format!("are more than {MAX_ENTRIES}"));
    }
    for name in changes.set.keys().chain(changes.add.keys()).chain(&changes.remove) {
        header(field, name)?;
    }
    if changes.add.keys().any(|name| name.eq_ignore_ascii_case("host")) {
        return invalid(field.to_owned(), "Host can be set, but not added: a request has only one");
    }
    if changes.remove.iter().any(|name| name.eq_ignore_ascii_case("host")) {
        return invalid(field.to_owned(), "Host can be set, but not removed");
    }
    if changes.remove.iter().any(|name| name.contains('*')) {
        return invalid(field.to_owned(), "must not contain *: list each header by its name");
    }
    if let Some((header, _)) =
        changes.set.iter().chain(&changes.add).find(|(_, value)| value.parse::<HeaderValue>().is_err())
    {
        return invalid(field.to_owned(), format!("the value of {header} contains non-printable characters"));
    }
    Ok(())
}

/// Validates the service that decides which requests are forwarded, and fills in its path.
fn forward_auth(auth: &mut v1::ForwardAuth) -> Result<(), Invalid> {
    const HEADERS: &str = "spec.forward_auth.response_headers";
    service(|part| format!("spec.forward_auth.{part}"), &auth.service_name, auth.port)?;
    if auth.path.is_empty() {
        auth.path = "/".to_owned();
    }
    let is_plain = auth.path.len() <= MAX_PATH && auth.path.bytes().all(|byte| (0x21..0x7f).contains(&byte));
    let is_path = auth.path.starts_with('/') && !auth.path.contains('#') && auth.path.parse::<PathAndQuery>().is_ok();
    if !is_plain || !is_path {
        return invalid(
            "spec.forward_auth.path",
            format!("{:?} is not an absolute path of a URL, like /auth", auth.path),
        );
    }
    if auth.response_headers.len() > MAX_ENTRIES {
        return invalid(HEADERS, format!("are more than {MAX_ENTRIES}"));
    }
    for name in &auth.response_headers {
        if name.contains('*') {
            return invalid(HEADERS, "must not contain *: list each header by its name");
        }
        if header(HEADERS, name)? == HOST {
            return invalid(HEADERS, "Host cannot be changed by a response: set it in requestHeaders");
        }
    }
    Ok(())
}

/// Checks that an ingress has no settings for requests. `why` is the error for each one.
fn only_connections(spec: &v1::IngressSpec, why: &str, faults: &mut Faults) {
    // Lists every field, so that a new one does not compile until it has been decided whether it is a setting for
    // requests.
    let v1::IngressSpec {
        name: _,
        labels: _,
        rules: _,
        tls: _,
        request_headers,
        response_headers,
        allowed_clients: _,
        rate_limit,
        basic_auth_secret,
        max_body_bytes,
        response_timeout,
        balancing,
        hash_key,
        forward_auth,
        compress,
        request_timeout,
        max_concurrent_requests,
        cors,
        denied_clients: _,
        retry,
        error_pages,
        pause,
        prefer_same_node: _,
        backend_protocol,
        tcp: _,
        uptime_checks,
        routes,
    } = spec;
    let settings = [
        ("request_headers", request_headers.is_some()),
        ("response_headers", response_headers.is_some()),
        ("rate_limit", rate_limit.is_some()),
        ("basic_auth_secret", !basic_auth_secret.is_empty()),
        ("max_body_bytes", *max_body_bytes > 0),
        ("response_timeout", response_timeout.is_some()),
        ("balancing", *balancing == i32::from(v1::Balancing::Cookie)),
        ("hash_key", hash_key.is_some()),
        ("forward_auth", forward_auth.is_some()),
        ("compress", *compress),
        ("request_timeout", request_timeout.is_some()),
        ("max_concurrent_requests", *max_concurrent_requests > 0),
        ("cors", cors.is_some()),
        ("retry", retry.is_some()),
        ("error_pages", !error_pages.is_empty()),
        ("pause", pause.is_some()),
        ("backend_protocol", *backend_protocol != 0),
        ("uptime_checks", uptime_checks.is_some()),
        ("routes", routes.is_some()),
    ];
    for (name, _) in settings.into_iter().filter(|(_, is_set)| *is_set) {
        faults.take(invalid(format!("spec.{name}"), why))
    }
}

/// Validates an ingress that forwards a TCP port.
fn tcp(spec: &v1::IngressSpec, tcp: &v1::IngressTcp, faults: &mut Faults) {
    const RAW: &str = "is not allowed together with tcp, whose connections are forwarded as they are: create another ingress \
                       for HTTP";
    for (field, _) in
        [("spec.rules", !spec.rules.is_empty()), ("spec.tls", spec.tls.is_some())].iter().filter(|it| it.1)
    {
        faults.take(invalid(*field, RAW))
    }
    only_connections(spec, RAW, faults);
    if !(1..=65535).contains(&tcp.port) {
        faults.take(invalid("spec.tcp.port", format!("{} is not between 1 and 65535", tcp.port)))
    }
    if tcp.backends.is_empty() {
        return faults.take(invalid("spec.tcp.backends", "are missing"));
    }
    let path = v1::IngressPath { backends: tcp.backends.clone(), ..Default::default() };
    faults.take(targets(|name| format!("spec.tcp.{name}"), &path))
}

/// Checks that an ingress whose containers terminate TLS has only settings for connections.
fn passthrough(spec: &v1::IngressSpec, faults: &mut Faults) {
    const ENCRYPTED: &str = "is not allowed together with tls.passthrough: the ingress cannot read the requests, which are \
                             encrypted";
    only_connections(spec, ENCRYPTED, faults);
    for (i, rule) in spec.rules.iter().enumerate() {
        let is_plain = |path: &v1::IngressPath| {
            let (backend, backends) = (path.backend.clone(), path.backends.clone());
            let mut plain = v1::IngressPath { path: "/".to_owned(), backend, backends, ..Default::default() };
            plain.set_path_type(v1::PathType::Prefix);
            *path == plain
        };
        if rule.paths.len() > 1 || !rule.paths.iter().all(is_plain) {
            let why = "must be only the path / with a service, without conditions, because of tls.passthrough: the ingress \
                       cannot read the requests, which are encrypted";
            faults.take(invalid(format!("spec.rules[{i}].paths"), why))
        }
    }
}

/// Whether this is `*`, or an origin as browsers send it, in which the first labels of the host can be `*`.
fn is_origin(text: &str) -> bool {
    let (default_port, host) = match text.split_once("://") {
        Some(("http", host)) => (":80", host),
        Some(("https", host)) => (":443", host),
        _ => return text == "*",
    };
    let host = host.strip_prefix("*.").unwrap_or(host);
    !host.is_empty() && !host.ends_with(default_port) && warren_routing::is_authority(host)
}

/// Validates the settings for scripts of other sites, and writes origins in lower case.
fn cors(cors: &mut v1::Cors) -> Result<(), Invalid> {
    const ORIGINS: &str = "spec.cors.allow_origins";
    let lists = [
        (ORIGINS, &cors.allow_origins),
        ("spec.cors.allow_methods", &cors.allow_methods),
        ("spec.cors.allow_headers", &cors.allow_headers),
        ("spec.cors.expose_headers", &cors.expose_headers),
    ];
    if let Some((field, _)) = lists.into_iter().find(|(_, list)| list.len() > MAX_ENTRIES) {
        return invalid(field, format!("are more than {MAX_ENTRIES}"));
    }
    if cors.allow_origins.is_empty() {
        return invalid(ORIGINS, "are missing");
    }
    for origin in &mut cors.allow_origins {
        origin.make_ascii_lowercase();
        if !is_origin(origin) {
            let why = format!(
                "{origin:?} is not an origin like https://www.example.com or https://*.example.com, without a path and \
                 the default port"
            );
            return invalid(ORIGINS, why);
        }
    }
    if let Some(method) = cors.allow_methods.iter().find(|method| !is_method(method)) {
        return invalid("spec.cors.allow_methods", format!("{method:?} is not an HTTP method in upper case, like PUT"));
    }
    let headers =
        [("spec.cors.allow_headers", &cors.allow_headers), ("spec.cors.expose_headers", &cors.expose_headers)];
    for (field, names) in headers {
        if let Some(name) = names.iter().find(|name| name.parse::<HeaderName>().is_err()) {
            return invalid(field, format!("{name:?} is not the name of a header"));
        }
    }
    let has_all = |list: &[String]| list.iter().any(|entry| entry == "*");
    if cors.allow_credentials && has_all(&cors.allow_origins) {
        let why = "\"*\" is not allowed together with allowCredentials: any site could act as a user who is logged in";
        return invalid(ORIGINS, why);
    }
    if cors.allow_credentials && has_all(&cors.expose_headers) {
        let why = "\"*\" is not allowed together with allowCredentials: browsers ignore it";
        return invalid("spec.cors.expose_headers", why);
    }
    if let Some(age) = &cors.max_age {
        limited("spec.cors.max_age", age)?;
    }
    Ok(())
}

fn tls(spec: &mut v1::IngressSpec) -> Result<(), Invalid> {
    let Some(tls) = &mut spec.tls else { return Ok(()) };
    if tls.passthrough {
        let settings = [
            ("secret_name", !tls.secret_name.is_empty()),
            ("allow_http", tls.allow_http),
            ("auto_issue", tls.auto_issue),
            ("email", !tls.email.is_empty()),
            ("client_ca_secret", !tls.client_ca_secret.is_empty()),
        ];
        return match settings.into_iter().find(|(_, is_set)| *is_set) {
            Some((name, _)) => {
                let why = "is not allowed together with passthrough: the containers terminate TLS themselves";
                invalid(format!("spec.tls.{name}"), why)
            }
            None => Ok(()),
        };
    }
    if tls.secret_name == ACME_ACCOUNT {
        return invalid("spec.tls.secret_name", "is reserved for the cluster's ACME account");
    }
    if tls.proxy_protocol {
        return invalid("spec.tls.proxy_protocol", "is only allowed together with passthrough");
    }
    if tls.auto_issue {
        if let Some(i) = spec.rules.iter().position(|rule| rule.host.is_empty() || rule.host.parse::<IpAddr>().is_ok())
        {
            let what = if spec.rules[i].host.is_empty() { "is missing" } else { "is an IP address" };
            let why = format!("{what}: certificates are issued automatically only for host names");
            return invalid(format!("spec.rules[{i}].host"), why);
        }
        email("spec.tls.email", &tls.email)?;
        if tls.secret_name.is_empty() {
            tls.secret_name = format!("{}-certificate", spec.name);
        }
    }
    if tls.secret_name.is_empty() {
        return invalid("spec.tls.secret_name", "is missing");
    }
    unqualified("spec.tls.secret_name".to_owned(), &tls.secret_name)?;
    if !tls.client_ca_secret.is_empty() {
        object_name(&tls.client_ca_secret).map_err(|it| Invalid::new("spec.tls.client_ca_secret", it.why))?;
        if tls.allow_http {
            let why = "is not allowed together with client certificates, which clients can only present over HTTPS";
            return invalid("spec.tls.allow_http", why);
        }
    }
    Ok(())
}

fn timeout(field: &'static str, wire: Option<&pbjson_types::Duration>) -> Result<Option<Duration>, Invalid> {
    let Some(wire) = wire else { return Ok(None) };
    let timeout = limited(field, wire)?;
    if timeout.is_zero() { invalid(field, "must be more than 0") } else { Ok(Some(timeout)) }
}

/// Checks that these are status codes of errors.
fn error_codes(field: String, codes: &[u32]) -> Result<(), Invalid> {
    if codes.is_empty() {
        return invalid(field, "are missing");
    }
    if codes.len() > MAX_ENTRIES {
        return invalid(field, format!("are more than {MAX_ENTRIES}"));
    }
    if let Some(code) = codes.iter().find(|code| !(400..600).contains(*code)) {
        return invalid(field, format!("{code} is not between 400 and 599"));
    }
    Ok(())
}

/// Validates error pages, and fills in their content types.
fn error_pages(pages: &mut [v1::ErrorPage]) -> Result<(), Invalid> {
    if pages.len() > MAX_ENTRIES {
        return invalid("spec.error_pages", format!("are more than {MAX_ENTRIES}"));
    }
    for (i, page) in pages.iter_mut().enumerate() {
        let field = |name: &str| format!("spec.error_pages[{i}].{name}");
        error_codes(field("codes"), &page.codes)?;
        if page.body.is_empty() {
            return invalid(field("body"), "is missing");
        }
        content_type(field("content_type"), &mut page.content_type, "text/html; charset=utf-8")?;
    }
    Ok(())
}

/// Validates when requests are repeated, and fills in defaults.
fn retry(retry: &mut v1::Retry) -> Result<(), Invalid> {
    error_codes("spec.retry.codes".to_owned(), &retry.codes)?;
    if retry.attempts == 0 {
        retry.attempts = 1;
    }
    if retry.attempts > MAX_RETRIES {
        return invalid("spec.retry.attempts", format!("{} is more than {MAX_RETRIES}", retry.attempts));
    }
    let backoff = retry.backoff.get_or_insert_with(|| BACKOFF.into());
    if limited("spec.retry.backoff", backoff)? > MAX_BACKOFF {
        return invalid("spec.retry.backoff", "is more than 10 s");
    }
    Ok(())
}

/// Validates how a container is chosen.
fn balancing(spec: &v1::IngressSpec) -> Result<(), Invalid> {
    let Ok(balancing) = v1::Balancing::try_from(spec.balancing) else {
        return invalid("spec.balancing", format!("{} is not known", spec.balancing));
    };
    let is_hashed = balancing == v1::Balancing::Hash;
    if is_hashed && spec.prefer_same_node {
        let why = "is not allowed with balancing: hash, by which all nodes choose the same container";
        return invalid("spec.prefer_same_node", why);
    }
    match &spec.hash_key {
        Some(_) if !is_hashed => invalid("spec.hash_key", "is only allowed with balancing: hash"),
        Some(key) => hash_key("spec.hash_key", key),
        None => Ok(()),
    }
}

fn hash_key(field: &'static str, key: &v1::HashKey) -> Result<(), Invalid> {
    let fields = [!key.header.is_empty(), !key.cookie.is_empty(), key.path];
    if fields.into_iter().filter(|is_set| *is_set).count() > 1 {
        return invalid(field, "must have only one of header, cookie and path");
    }
    let is_name = |text: &str| text.is_empty() || text.parse::<HeaderName>().is_ok();
    if !is_name(&key.header) {
        return invalid(format!("{field}.header"), format!("{:?} is not the name of a header", key.header));
    }
    if ["connection", "host"].iter().any(|name| key.header.eq_ignore_ascii_case(name)) {
        let why = format!("{} cannot be used: HTTP/2 requests do not have it", key.header);
        return invalid(format!("{field}.header"), why);
    }
    // Names of cookies consist of the same characters (RFC 6265, section 4.1.1).
    if !is_name(&key.cookie) {
        return invalid(format!("{field}.cookie"), format!("{:?} is not the name of a cookie", key.cookie));
    }
    Ok(())
}

fn rate_limit(rate: &v1::RateLimit) -> Result<(), Invalid> {
    if rate.requests_per_second == 0 {
        return invalid("spec.rate_limit.requests_per_second", "must be at least 1");
    }
    rate.key.as_ref().map_or(Ok(()), |key| hash_key("spec.rate_limit.key", key))
}

fn policy(spec: &v1::IngressSpec, faults: &mut Faults) {
    faults.take(headers("spec.request_headers", spec.request_headers.as_ref()));
    faults.take(headers("spec.response_headers", spec.response_headers.as_ref()));
    for (field, clients) in
        [("spec.allowed_clients", &spec.allowed_clients), ("spec.denied_clients", &spec.denied_clients)]
    {
        if clients.len() > MAX_ENTRIES {
            faults.take(invalid(field, format!("are more than {MAX_ENTRIES}")))
        }
        for (i, network) in clients.iter().enumerate().take(MAX_ENTRIES) {
            if network.parse::<IpNet>().is_err() && network.parse::<IpAddr>().is_err() {
                let why = format!("{network:?} is neither an IP address nor a network like 10.0.0.0/8");
                faults.take(invalid(format!("{field}[{i}]"), why))
            }
        }
    }
    faults.take(spec.rate_limit.as_ref().map_or(Ok(()), rate_limit));
    if !spec.basic_auth_secret.is_empty() {
        let secret = object_name(&spec.basic_auth_secret);
        faults.take(secret.map_err(|it| Invalid::new("spec.basic_auth_secret", it.why)));
    }
    faults.take(balancing(spec));
    faults.take(spec.uptime_checks.as_ref().map_or(Ok(()), monitoring::uptime_checks));
    faults.take(spec.routes.as_ref().map_or(Ok(()), monitoring::routes));
    if v1::BackendProtocol::try_from(spec.backend_protocol).is_err() {
        faults.take(invalid("spec.backend_protocol", format!("{} is not known", spec.backend_protocol)))
    }
    if faults.take(timeout("spec.pause", spec.pause.as_ref())) > Some(MAX_PAUSE) {
        faults.take(invalid("spec.pause", "is more than 10 min"))
    }
    let of_response = faults.take(timeout("spec.response_timeout", spec.response_timeout.as_ref()));
    let of_request = faults.take(timeout("spec.request_timeout", spec.request_timeout.as_ref()));
    if of_request.is_some() && of_response > of_request {
        faults.take(invalid("spec.response_timeout", "is longer than the timeout for the whole request"))
    }
}

/// Validates the spec of an ingress and fills in its defaults.
///
/// # Errors
///
/// If fields are missing or invalid. The error contains all of them.
pub(crate) fn ingress_spec(spec: Option<v1::IngressSpec>) -> Result<v1::IngressSpec, Invalid> {
    let Some(mut spec) = spec else { return invalid("spec", "is missing") };
    let mut faults = Faults::default();
    faults.take(name(&spec.name));
    if text(&spec.labels) > MAX_TEXT {
        faults.take(invalid("spec.labels", format!("are longer than {MAX_TEXT} bytes together")))
    }
    if let Some(port) = &spec.tcp {
        tcp(&spec, port, &mut faults);
        policy(&spec, &mut faults);
        return faults.end().map(|()| spec);
    }
    if spec.rules.is_empty() {
        faults.take(invalid("spec.rules", "are missing"))
    }
    if spec.rules.iter().map(|rule| 1 + rule.paths.len()).sum::<usize>() > MAX_PATHS {
        return invalid("spec.rules", format!("have more than {MAX_PATHS} hosts and paths"));
    }
    let is_pattern = |path: &&v1::IngressPath| path.path_type() == v1::PathType::RegularExpression;
    if spec.rules.iter().flat_map(|rule| &rule.paths).filter(is_pattern).count() > MAX_PATTERNS {
        return invalid("spec.rules", format!("have more than {MAX_PATTERNS} regular expressions"));
    }
    let mut seen = HashSet::new();
    for (i, rule) in spec.rules.iter_mut().enumerate() {
        rule.host.make_ascii_lowercase();
        faults.take(host(format!("spec.rules[{i}].host"), &rule.host));
        if rule.paths.is_empty() {
            faults.take(invalid(format!("spec.rules[{i}].paths"), "are missing"))
        }
        for (j, one) in rule.paths.iter_mut().enumerate() {
            let field = |name: &str| format!("spec.rules[{i}].paths[{j}].{name}");
            if one.path.is_empty() {
                one.path = "/".to_owned();
            }
            let is_pattern = one.path_type() == v1::PathType::RegularExpression;
            let checked = if is_pattern { pattern(field("path"), &one.path) } else { path(field("path"), &one.path) };
            one.path = faults.take(checked);
            if is_pattern && !one.replace_path.is_empty() {
                faults.take(invalid(field("replace_path"), "is not allowed with a regular expression: use a prefix"))
            }
            if !one.replace_path.is_empty() {
                one.replace_path = faults.take(path(field("replace_path"), &one.replace_path));
            }
            if one.rewrite_location && (one.replace_path.is_empty() || backends(one).next().is_none()) {
                faults.take(invalid(field("rewrite_location"), "is only allowed with replacePath and a service"))
            }
            match v1::PathType::try_from(one.path_type) {
                Ok(v1::PathType::Unspecified) => one.set_path_type(v1::PathType::Prefix),
                Ok(_) => {}
                Err(_) => faults.take(invalid(field("path_type"), format!("{} is not known", one.path_type))),
            }
            if one.path_type() == v1::PathType::Prefix {
                // `/api/` matches what `/api` does.
                let end = one.path.trim_end_matches('/').len();
                one.path.truncate(end.max(1));
            }
            faults.take(conditions(field, one));
            if !seen.insert(Match::new(&rule.host, one)) && !one.path.is_empty() {
                faults.take(invalid(field("path"), format!("{:?} is given twice for this host", one.path)))
            }
            faults.take(targets(field, one));
            faults.take(mirror(field, one));
            faults.take(redirect(field, one));
            faults.take(respond(field, one));
        }
        faults.take(loops(i, rule));
    }
    faults.take(error_pages(&mut spec.error_pages));
    let responses = spec.rules.iter().flat_map(|rule| &rule.paths).filter_map(|path| path.respond.as_ref());
    let responses = responses.map(|response| response.body.len() + response.content_type.len()).sum::<usize>();
    let pages = spec.error_pages.iter().map(|page| page.body.len() + page.content_type.len()).sum::<usize>();
    if responses > MAX_BODIES {
        let why = format!("have fixed responses of more than {MAX_BODIES} bytes together: serve them by a service");
        faults.take(invalid("spec.rules", why))
    } else if responses + pages > MAX_BODIES {
        let why = format!("have more than {MAX_BODIES} bytes together with the fixed responses: shorten them");
        faults.take(invalid("spec.error_pages", why))
    }
    faults.take(tls(&mut spec));
    faults.take(web_ui::check(&spec));
    if spec.tls.as_ref().is_some_and(|tls| tls.passthrough) {
        passthrough(&spec, &mut faults);
    }
    if let Some(auth) = &mut spec.forward_auth {
        faults.take(forward_auth(auth));
    }
    if let Some(wanted) = &mut spec.retry {
        faults.take(retry(wanted));
    }
    if let Some(wanted) = &mut spec.cors {
        faults.take(cors(wanted));
    }
    policy(&spec, &mut faults);
    faults.end().map(|()| spec)
}

#[cfg(test)]
mod tests;
