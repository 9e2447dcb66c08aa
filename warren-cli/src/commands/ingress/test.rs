//! `warren ingress test`: which rule a URL matches, and where its requests go.

use std::collections::HashMap;

use http::{
    HeaderName, HeaderValue, Method, Request, Uri,
    header::{HOST, ORIGIN},
};
use serde_json::{Map, Value, json};
use warren_proto::v1;
use warren_routing::{Match, Router};

use super::{rule_name, settings, shares, target};
use crate::{
    client::{ClientArguments, qualified},
    error::Error,
    objects::ingress::certificate_expiry,
    objects::{ingress, scaling, service},
    output::{self, Format},
};

/// The parts of a URL.
struct Url {
    is_https: bool,
    host: String,
    port: Option<u16>,
    /// Normalized path, and query.
    target: Uri,
}

/// Parses `NAME:VALUE`.
pub(super) fn header(text: &str) -> Result<(HeaderName, HeaderValue), String> {
    let header = text.split_once(':').and_then(|(name, value)| Some((name.parse().ok()?, value.trim().parse().ok()?)));
    header.ok_or_else(|| format!("{text:?} is not a header like x-canary:1"))
}

/// Splits a URL. The default scheme is HTTP.
fn parse(url: &str) -> Result<Url, Error> {
    let invalid = |why: &str| Error::Usage(format!("{url:?} is not a URL like https://www.example.com/shop: {why}"));
    let absolute = if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
    // Unlike the crate `url`, this leaves the path as a client would send it.
    let uri = absolute.parse::<Uri>();
    let uri =
        uri.map_err(|_| invalid("it needs a host, and spaces and the like must be encoded, for example as %20"))?;
    let is_https = match uri.scheme_str() {
        Some("http" | "tcp") => false,
        Some("https") => true,
        _ => return Err(invalid("only http, https and tcp are served")),
    };
    let Some(authority) = uri.authority().filter(|authority| warren_routing::is_authority(authority.as_str())) else {
        return Err(invalid("it has no valid host"));
    };

    let ambiguous = || invalid("its path is ambiguous, and would be refused");
    let path = warren_routing::normalize(uri.path()).ok_or_else(ambiguous)?;
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let target = format!("{path}{query}").parse().map_err(|_| ambiguous())?;
    Ok(Url { is_https, host: warren_routing::host(authority.as_str()), port: authority.port_u16(), target })
}

/// A rule of an ingress: its ingress, its host and its path.
type Rule<'a> = (&'a v1::Ingress, &'a str, &'a v1::IngressPath);

fn rules(ingresses: &[v1::Ingress]) -> impl Iterator<Item = Rule<'_>> {
    ingresses.iter().flat_map(|ingress| {
        let rules = ingress.spec.iter().flat_map(|spec| &spec.rules);
        rules.flat_map(move |rule| rule.paths.iter().map(move |path| (ingress, rule.host.as_str(), path)))
    })
}

fn tls(ingress: &v1::Ingress) -> Option<&v1::IngressTls> {
    ingress.spec.as_ref()?.tls.as_ref()
}

/// Finds the ingress and the rule for a request, as the nodes do. Of two equal rules, the first one counts.
fn find<'a>(ingresses: &'a [v1::Ingress], url: &Url, request: &Request<()>) -> Option<Rule<'a>> {
    if url.is_https {
        // The host in the TLS handshake decides where a connection goes, before there is a request.
        let mut hosts = HashMap::new();
        for rule in rules(ingresses).filter(|(ingress, ..)| tls(ingress).is_some()) {
            hosts.entry(rule.1.to_owned()).or_insert(rule);
        }
        let of_host = warren_routing::most_specific(&hosts, &url.host).map(|(_, rule)| *rule);
        if let Some(rule) = of_host.filter(|(ingress, ..)| tls(ingress).is_some_and(|tls| tls.passthrough)) {
            return Some(rule);
        }
    }
    let router: Router<_> = rules(ingresses).map(|rule| (Match::new(rule.1, rule.2), rule)).collect();
    router.find(&url.host, request.uri().path(), request).copied()
}

/// Describes the other rules that match a request, and why `chosen` takes precedence.
fn outranked(ingresses: &[v1::Ingress], chosen: Rule<'_>, host: &str, request: &Request<()>) -> Vec<String> {
    let winner = Match::new(chosen.1, chosen.2);
    let others = rules(ingresses).filter(|(.., path)| !std::ptr::eq(*path, chosen.2));
    let describe = |(ingress, rule_host, path): Rule<'_>| {
        let rule = Match::new(rule_host, path);
        Router::from_iter([(rule.clone(), ())]).find(host, request.uri().path(), request)?;
        let why = winner.advantage_over(&rule).map_or_else(|| "comes first".to_owned(), |it| format!("has {it}"));
        Some(format!(
            "{} of ingress {} (the chosen rule {why})",
            rule_name(rule_host, path),
            qualified(&ingress.stack, &ingress.spec.as_ref()?.name)
        ))
    };
    others.filter_map(describe).collect()
}

pub(super) async fn run(
    client: &ClientArguments,
    url: &str,
    method: Method,
    headers: Vec<(HeaderName, HeaderValue)>,
    format: Format,
) -> Result<(), Error> {
    let (is_tcp, url) = (url.starts_with("tcp://"), parse(url)?);
    if matches!(method, Method::CONNECT | Method::TRACE) {
        return Err(Error::Usage(format!("no ingress accepts {method}: requests get status 405")));
    }
    if headers.iter().any(|(name, _)| name == HOST) {
        return Err(Error::Usage("--header: put the host in the URL instead".to_owned()));
    }
    let mut request = Request::new(());
    (*request.method_mut(), *request.uri_mut()) = (method, url.target.clone());
    request.headers_mut().extend(headers);
    let requested = request.uri().path();
    let mut ingresses = ingress::list(client).await?;
    // Older ingresses take precedence.
    ingresses.sort_by_key(|ingress| ingress.created_at.as_ref().map(|at| (at.seconds, at.nanos)));
    for ingress in &ingresses {
        let Some(spec) = &ingress.spec else { continue };
        if let Some(tcp) = spec.tcp.as_ref().filter(|tcp| Some(tcp.port) == url.port.map(u32::from)) {
            let rule = format!("{}/tcp", tcp.port);
            let mut fields = vec![
                ("ingress", qualified(&ingress.stack, &spec.name)),
                ("rule", rule),
                ("target", shares(&tcp.backends)),
            ];
            fields.extend(settings::describe(spec));
            return show(client, format, ingress, fields, tcp.backends.iter().collect()).await;
        }
    }
    if is_tcp {
        return Err(Error::NoTcpIngress);
    }
    // A host belongs to one stack: rules without a host do not apply to those of the others.
    let stacks: HashMap<_, _> = rules(&ingresses).map(|(it, host, _)| (host.to_owned(), it.stack.clone())).collect();
    if let Some((_, stack)) = warren_routing::most_specific(&stacks, &url.host) {
        ingresses.retain(|ingress| ingress.stack == *stack);
    }
    let Some((ingress, host, path)) = find(&ingresses, &url, &request) else {
        return Err(Error::NoRule(format!("{}{requested}", url.host)));
    };
    let spec = ingress.spec.clone().unwrap_or_default();
    let is_pending =
        spec.tls.as_ref().is_some_and(|tls| !tls.passthrough) && certificate_expiry(ingress, host).is_none();
    let redirects = spec.tls.as_ref().is_some_and(|tls| !tls.allow_http) && !url.is_https;
    let mut fields = vec![("ingress", qualified(&ingress.stack, &spec.name)), ("rule", rule_name(host, path))];
    if !url.is_https || !spec.tls.as_ref().is_some_and(|tls| tls.passthrough) {
        let others = outranked(&ingresses, (ingress, host, path), &url.host, &request);
        fields.extend(others.into_iter().map(|other| (ALSO_MATCHES, other)));
    }
    if let Some(port) = url.port.filter(|port| *port != if url.is_https { 443 } else { 80 }) {
        let option = if url.is_https { "--ingress-https-addr" } else { "--ingress-http-addr" };
        fields
            .push(("port", format!("{port} is not the default: it works only on nodes whose {option} has this port")));
    }
    if redirects {
        fields.push(("https", "HTTP requests are redirected to HTTPS first".to_owned()));
    } else if spec.tls.as_ref().is_some_and(|tls| tls.passthrough) {
        fields.push(("https", "passed through: the container terminates TLS, and has the certificate".to_owned()));
    } else if url.is_https && (spec.tls.is_none() || is_pending) {
        fields.push(("https", "fails: the ingress has no certificate".to_owned()));
    }
    fields.push(("target", target(host, path)));
    if let Some(mirror) = &path.mirror {
        let (service, percent) = (&mirror.service_name, mirror.percent.unwrap_or(100));
        fields.push(("mirror", format!("{service}:{} ({percent}% of the requests)", mirror.port)));
    }
    if let Some(response) = &path.respond {
        fields.push(("body", format!("{} bytes", response.body.len())));
    } else {
        fields.push(("path at target", warren_routing::Rewrite::new(path).path(requested)));
    }
    fields.extend(settings::describe(&spec));
    if let Some(cors) = &spec.cors {
        let origin = request.headers().get(ORIGIN).and_then(|origin| origin.to_str().ok());
        let includes =
            |origin: &str| cors.allow_origins.iter().any(|known| warren_routing::includes_origin(known, origin));
        let answer = match origin {
            Some(origin) if includes(origin) => format!("{origin} is allowed"),
            Some(origin) => format!("{origin} is not allowed"),
            None => format!("allowed for {}", cors.allow_origins.join(", ")),
        };
        fields.push(("cors", answer));
    }
    show(client, format, ingress, fields, path.all_backends().collect()).await
}

/// Prints fields, the ready containers of these services, and the problems of the ingress.
async fn show(
    client: &ClientArguments,
    format: Format,
    ingress: &v1::Ingress,
    mut fields: Vec<(&str, String)>,
    backends: Vec<&v1::IngressBackend>,
) -> Result<(), Error> {
    let mut document = document(&fields);
    let (mut ready, mut services) = (Vec::new(), Vec::new());
    for v1::IngressBackend { service_name: name, port, weight } in &backends {
        let service = service::get(client, &qualified(&ingress.stack, name)).await;
        let suffix = service.as_ref().map_or("", scaling::suffix);
        let count = service.map(|service| service.status.unwrap_or_default().ready);
        services
            .push(json!({"service": name, "port": port, "weight": weight.unwrap_or(1), "ready": count.as_ref().ok()}));
        let count = count.map_or_else(|error| error.to_string(), |count| format!("{count}{suffix}"));
        ready.push(if backends.len() == 1 { count } else { format!("{name} {count}") });
    }
    document.insert("backends".to_owned(), services.into());
    document.insert("problems".to_owned(), ingress.problems.clone().into());
    if !output::print_structured(format, &document)? {
        fields.extend((!ready.is_empty()).then(|| ("ready containers", ready.join(", "))));
        fields.push(("problems", output::joined(&ingress.problems, "; ")));
        output::fields(&fields);
    }
    Ok(())
}

/// The only field that can occur several times.
const ALSO_MATCHES: &str = "also matches";

/// Converts fields to an object with keys in camel case.
fn document(fields: &[(&str, String)]) -> Map<String, Value> {
    let key = |name: &str| warren_manifest::camel_case(&name.replace(' ', "_"));
    let mut document: Map<_, _> = fields.iter().map(|(name, value)| (key(name), value.as_str().into())).collect();
    let others = fields.iter().filter(|(name, _)| *name == ALSO_MATCHES).map(|(_, rule)| rule.as_str());
    document.insert(key(ALSO_MATCHES), others.collect());
    document
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_of_an_https_url_decides_whether_it_is_passed_through() {
        let ingress = |name: &str, host: &str, path: &str, tls: Option<bool>| {
            let path = v1::IngressPath { path: path.to_owned(), ..Default::default() };
            let rule = v1::IngressRule { host: host.to_owned(), paths: vec![path] };
            let tls = tls.map(|passthrough| v1::IngressTls { passthrough, ..Default::default() });
            let spec = v1::IngressSpec { name: name.to_owned(), rules: vec![rule], tls, ..Default::default() };
            v1::Ingress { spec: Some(spec), ..Default::default() }
        };
        let ingresses = [
            ingress("passed", "*.example", "/", Some(true)),
            ingress("own", "own.example", "/", Some(false)),
            ingress("plain", "a.example", "/plain", None),
        ];
        for (text, expected) in [
            ("https://a.example/plain", Some("passed")),
            ("http://a.example/plain", Some("plain")),
            ("http://a.example", Some("passed")),
            ("https://own.example", Some("own")),
            ("https://example", None),
        ] {
            let url = parse(text).expect("valid");
            let request = Request::builder().uri(url.target.clone()).body(()).expect("valid");
            let found = find(&ingresses, &url, &request).and_then(|(ingress, ..)| Some(&ingress.spec.as_ref()?.name));
            assert_eq!(found.map(String::as_str), expected, "{text}");
        }
    }

    #[test]
    fn urls_are_split_into_scheme_host_path_and_query() {
        for (text, expected) in [
            ("https://WWW.example.com:8443/a/%62?c=d#e", Some((true, "www.example.com", "/a/b?c=d"))),
            ("a.example", Some((false, "a.example", "/"))),
            ("a.example?c=d", Some((false, "a.example", "/?c=d"))),
            ("http://[::1]/x", Some((false, "[::1]", "/x"))),
            ("http:///x", None),
            ("ftp://a/x", None),
            ("a.example/a/../b", None),
            ("a.example/?a b", None),
        ] {
            let url = parse(text).ok();
            let target = url.as_ref().map(|url| url.target.to_string()).unwrap_or_default();
            let read = url.as_ref().map(|url| (url.is_https, url.host.as_str(), target.as_str()));
            assert_eq!(read, expected, "{text}");
        }
    }
}
