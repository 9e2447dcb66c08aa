//! The spec of an ingress.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, de};
use warren_proto::v1;

use crate::{
    Invalid,
    shapes::{Bytes, Duration, FromWords, OrWords, or_default},
};

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct IngressSpec {
    #[serde(default, deserialize_with = "or_default")]
    rules: Vec<Rule>,
    tcp: Option<Tcp>,
    tls: Option<Tls>,
    request_headers: Option<Headers>,
    response_headers: Option<Headers>,
    #[serde(default, deserialize_with = "or_default")]
    allowed_clients: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    denied_clients: Vec<String>,
    rate_limit: Option<RateLimit>,
    #[serde(default, deserialize_with = "or_default")]
    basic_auth_secret: String,
    #[serde(default, deserialize_with = "size")]
    max_body_size: u64,
    #[serde(default, deserialize_with = "or_default")]
    timeouts: Timeouts,
    retry: Option<Retry>,
    #[serde(default, deserialize_with = "or_default")]
    error_pages: Vec<ErrorPage>,
    pause: Option<Duration>,
    /// Earlier name of `timeouts.backendRequest`.
    response_timeout: Option<Duration>,
    #[serde(default, deserialize_with = "or_default")]
    max_concurrent_requests: u32,
    balancing: Option<Balancing>,
    hash_key: Option<HashKey>,
    #[serde(default, deserialize_with = "or_default")]
    prefer_same_node: bool,
    backend_protocol: Option<BackendProtocol>,
    forward_auth: Option<ForwardAuth>,
    cors: Option<Cors>,
    #[serde(default, deserialize_with = "or_default")]
    compress: bool,
}

/// Named as in the Gateway API of Kubernetes.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Timeouts {
    request: Option<Duration>,
    backend_request: Option<Duration>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Retry {
    codes: Vec<u32>,
    attempts: Option<std::num::NonZeroU32>,
    backoff: Option<Duration>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ErrorPage {
    codes: Vec<u32>,
    body: String,
    #[serde(default, deserialize_with = "or_default")]
    content_type: String,
    #[serde(default, deserialize_with = "or_default")]
    for_containers: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ForwardAuth {
    service: String,
    port: u32,
    #[serde(default, deserialize_with = "or_default")]
    path: String,
    #[serde(default, deserialize_with = "or_default")]
    response_headers: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Cors {
    allow_origins: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    allow_methods: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    allow_headers: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    expose_headers: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    allow_credentials: bool,
    max_age: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Balancing {
    RoundRobin,
    LeastRequests,
    TwoChoices,
    Cookie,
    Hash,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct HashKey {
    #[serde(default, deserialize_with = "or_default")]
    header: String,
    #[serde(default, deserialize_with = "or_default")]
    cookie: String,
    #[serde(default, deserialize_with = "or_default")]
    path: bool,
}

impl From<HashKey> for v1::HashKey {
    fn from(HashKey { header, cookie, path }: HashKey) -> Self {
        Self { header, cookie, path }
    }
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum BackendProtocol {
    Http,
    H2c,
}

fn size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let size = Option::<Bytes>::deserialize(deserializer)?.map_or(0, |size| size.0);
    u64::try_from(size).map_err(|_| de::Error::custom("is less than 0"))
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Headers {
    #[serde(default, deserialize_with = "or_default")]
    set: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "or_default")]
    add: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "or_default")]
    remove: Vec<String>,
}

impl From<Headers> for v1::HeaderChanges {
    fn from(Headers { set, add, remove }: Headers) -> Self {
        Self { set, remove, add }
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RateLimit {
    requests_per_second: u32,
    #[serde(default, deserialize_with = "or_default")]
    burst: u32,
    key: Option<HashKey>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    #[serde(default, deserialize_with = "or_default")]
    host: String,
    paths: Vec<Path>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
enum PathType {
    #[default]
    #[serde(alias = "prefix")]
    Prefix,
    #[serde(alias = "exact")]
    Exact,
    RegularExpression,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Path {
    #[serde(default, deserialize_with = "or_default")]
    path: String,
    #[serde(default, deserialize_with = "or_default")]
    path_type: PathType,
    #[serde(default, deserialize_with = "or_default")]
    methods: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    headers: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "or_default")]
    query: BTreeMap<String, String>,
    #[serde(default, alias = "service", deserialize_with = "or_default")]
    service_name: String,
    #[serde(default, alias = "port", deserialize_with = "or_default")]
    service_port: u32,
    backend: Option<SingleBackend>,
    #[serde(default, deserialize_with = "or_default")]
    backends: Vec<Backend>,
    #[serde(default, deserialize_with = "or_default")]
    replace_path: String,
    #[serde(default, deserialize_with = "or_default")]
    rewrite_location: bool,
    mirror: Option<Mirror>,
    redirect: Option<Redirect>,
    respond: Option<Respond>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Backend {
    #[serde(alias = "serviceName")]
    service: String,
    #[serde(alias = "servicePort")]
    port: u32,
    weight: Option<u32>,
}

/// The service of a path as in Kubernetes, `{service: {name: web, port: {number: 80}}}`, or as in `backends`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SingleBackend {
    #[serde(alias = "serviceName")]
    service: OrWords<BackendService>,
    #[serde(alias = "servicePort")]
    port: Option<u32>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct BackendService {
    name: String,
    port: Option<BackendPort>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct BackendPort {
    number: u32,
}

impl FromWords for BackendService {
    const EXPECTED: &'static str = "the name of a service, or a map with name and port";

    fn from_words(words: &str) -> Result<Self, String> {
        Ok(Self { name: words.to_owned(), port: None })
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Mirror {
    service: String,
    port: u32,
    percent: Option<u32>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Redirect {
    #[serde(default, deserialize_with = "or_default")]
    scheme: String,
    #[serde(default, deserialize_with = "or_default")]
    host: String,
    #[serde(default, deserialize_with = "or_default")]
    status: u32,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Respond {
    #[serde(default, deserialize_with = "or_default")]
    status: u32,
    #[serde(default, deserialize_with = "or_default")]
    body: String,
    #[serde(default, deserialize_with = "or_default")]
    content_type: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Tls {
    #[serde(default, deserialize_with = "or_default")]
    secret_name: String,
    #[serde(default, deserialize_with = "or_default")]
    allow_http: bool,
    #[serde(default, deserialize_with = "or_default")]
    auto_issue: bool,
    #[serde(default, deserialize_with = "or_default")]
    email: String,
    #[serde(default, deserialize_with = "or_default")]
    client_ca_secret: String,
    #[serde(default, deserialize_with = "or_default")]
    passthrough: bool,
    #[serde(default, deserialize_with = "or_default")]
    proxy_protocol: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Tcp {
    port: u32,
    backends: Vec<Backend>,
    #[serde(default, deserialize_with = "or_default")]
    proxy_protocol: bool,
    #[serde(default, deserialize_with = "or_default")]
    accept_proxy_protocol: bool,
}

impl IngressSpec {
    /// Moves the services of `backend` to `serviceName` and `servicePort` of their paths.
    ///
    /// # Errors
    ///
    /// If a path has both, or a `backend` does not have one port.
    pub(crate) fn flatten_backends(&mut self) -> Result<(), Invalid> {
        for (i, rule) in self.rules.iter_mut().enumerate() {
            for (j, path) in rule.paths.iter_mut().enumerate() {
                let Some(SingleBackend { service: OrWords(service), port }) = path.backend.take() else { continue };
                let invalid = |why: &str| Err(Invalid::new(format!("spec.rules[{i}].paths[{j}].backend"), why));
                if !path.service_name.is_empty() || path.service_port != 0 {
                    return invalid("is not allowed together with a service or port beside it");
                }
                let Some(port) = port.xor(service.port.map(|port| port.number)) else {
                    return invalid("must have one port");
                };
                (path.service_name, path.service_port) = (service.name, port);
            }
        }
        Ok(())
    }

    pub(crate) fn into_proto(self, name: String, labels: BTreeMap<String, String>) -> v1::IngressSpec {
        let backend = |to: Backend| v1::IngressBackend { service_name: to.service, port: to.port, weight: to.weight };
        let has_own_service = |path: &Path| {
            let has_other = path.redirect.is_some() || path.respond.is_some() || !path.backends.is_empty();
            !has_other || !path.service_name.is_empty()
        };
        let path = |path: Path| v1::IngressPath {
            backend: has_own_service(&path).then(|| v1::IngressBackend {
                service_name: path.service_name.clone(),
                port: path.service_port,
                weight: None,
            }),
            path: path.path,
            path_type: match path.path_type {
                PathType::Prefix => v1::PathType::Prefix.into(),
                PathType::Exact => v1::PathType::Exact.into(),
                PathType::RegularExpression => v1::PathType::RegularExpression.into(),
            },
            replace_path: path.replace_path,
            rewrite_location: path.rewrite_location,
            redirect: path.redirect.map(|to| v1::IngressRedirect {
                scheme: to.scheme,
                host: to.host,
                status: to.status,
            }),
            mirror: path.mirror.map(|to| v1::IngressMirror {
                service_name: to.service,
                port: to.port,
                percent: to.percent,
            }),
            methods: path.methods,
            headers: path.headers,
            query: path.query,
            backends: path.backends.into_iter().map(backend).collect(),
            respond: path.respond.map(|with| v1::FixedResponse {
                status: with.status,
                body: with.body,
                content_type: with.content_type,
            }),
        };
        let error_page = |page: ErrorPage| v1::ErrorPage {
            codes: page.codes,
            body: page.body,
            content_type: page.content_type,
            for_containers: page.for_containers,
        };
        let rule = |rule: Rule| v1::IngressRule { host: rule.host, paths: rule.paths.into_iter().map(path).collect() };
        v1::IngressSpec {
            name,
            labels,
            rules: self.rules.into_iter().map(rule).collect(),
            tcp: self.tcp.map(|tcp| v1::IngressTcp {
                port: tcp.port,
                backends: tcp.backends.into_iter().map(backend).collect(),
                proxy_protocol: tcp.proxy_protocol,
                accept_proxy_protocol: tcp.accept_proxy_protocol,
            }),
            tls: self.tls.map(|tls| v1::IngressTls {
                secret_name: tls.secret_name,
                allow_http: tls.allow_http,
                auto_issue: tls.auto_issue,
                email: tls.email,
                client_ca_secret: tls.client_ca_secret,
                passthrough: tls.passthrough,
                proxy_protocol: tls.proxy_protocol,
            }),
            request_headers: self.request_headers.map(Into::into),
            response_headers: self.response_headers.map(Into::into),
            allowed_clients: self.allowed_clients,
            rate_limit: self.rate_limit.map(|rate| v1::RateLimit {
                requests_per_second: rate.requests_per_second,
                burst: rate.burst,
                key: rate.key.map(Into::into),
            }),
            basic_auth_secret: self.basic_auth_secret,
            max_body_bytes: self.max_body_size,
            response_timeout: self.timeouts.backend_request.or(self.response_timeout).map(|timeout| timeout.0),
            balancing: match self.balancing {
                Some(Balancing::LeastRequests) => v1::Balancing::LeastRequests,
                Some(Balancing::TwoChoices) => v1::Balancing::TwoChoices,
                Some(Balancing::Cookie) => v1::Balancing::Cookie,
                Some(Balancing::Hash) => v1::Balancing::Hash,
                Some(Balancing::RoundRobin) | None => v1::Balancing::Unspecified,
            }
            .into(),
            hash_key: self.hash_key.map(Into::into),
            prefer_same_node: self.prefer_same_node,
            backend_protocol: match self.backend_protocol {
                Some(BackendProtocol::H2c) => v1::BackendProtocol::H2c,
                Some(BackendProtocol::Http) | None => v1::BackendProtocol::Unspecified,
            }
            .into(),
            forward_auth: self.forward_auth.map(|auth| v1::ForwardAuth {
                service_name: auth.service,
                port: auth.port,
                path: auth.path,
                response_headers: auth.response_headers,
            }),
            compress: self.compress,
            request_timeout: self.timeouts.request.map(|timeout| timeout.0),
            max_concurrent_requests: self.max_concurrent_requests,
            denied_clients: self.denied_clients,
            retry: self.retry.map(|retry| v1::Retry {
                codes: retry.codes,
                attempts: retry.attempts.map_or(0, u32::from),
                backoff: retry.backoff.map(|backoff| backoff.0),
            }),
            error_pages: self.error_pages.into_iter().map(error_page).collect(),
            pause: self.pause.map(|longest| longest.0),
            cors: self.cors.map(|cors| v1::Cors {
                allow_origins: cors.allow_origins,
                allow_methods: cors.allow_methods,
                allow_headers: cors.allow_headers,
                expose_headers: cors.expose_headers,
                allow_credentials: cors.allow_credentials,
                max_age: cors.max_age.map(|age| age.0),
            }),
        }
    }
}
