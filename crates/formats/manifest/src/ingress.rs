//! The spec of an ingress.

use std::num::NonZeroU32;

use warren_proto::v1;

use crate::{
    invalid::Invalid,
    shape::{Field as _, Irregular, keywords, omit_empty, read_at, shape},
    values::{Duration, FromWords, OrWords, Pairs, UnsignedBytes},
};

shape! {
    pub(crate) struct IngressSpec for v1::IngressSpec, Irregular {
        /// Hosts and paths, with the services that get their requests.
        rules: Option<Vec<Rule>> => rules,
        /// A port whose connections are forwarded as they are, instead of `rules`.
        tcp: Option<Tcp> => tcp,
        /// HTTPS settings. Default: HTTP only.
        tls: Option<Tls> => tls,
        /// Changes to requests before they reach a container.
        request_headers: Option<Headers> => request_headers,
        /// Changes to responses before they reach the client.
        response_headers: Option<Headers> => response_headers,
        /// IP addresses and networks; others get status 403. Default: all.
        allowed_clients: Option<Vec<String>> => allowed_clients,
        /// IP addresses and networks that get status 403.
        denied_clients: Option<Vec<String>> => denied_clients,
        /// Limit for each client on each node. Requests above it get status 429.
        rate_limit: Option<RateLimit> => rate_limit,
        /// Name of the secret with the users, as `htpasswd -nB` prints them.
        basic_auth_secret: Option<String> => basic_auth_secret,
        /// Limit of a request's body, like `10M`. Default: none.
        max_body_size: Option<UnsignedBytes> => max_body_bytes,
        /// Named as in the Gateway API of Kubernetes.
        timeouts: Option<Timeouts>,
        /// Repeats safe requests after some responses.
        retry: Option<Retry> => retry,
        /// Bodies for error responses.
        error_pages: Option<Vec<ErrorPage>> => error_pages,
        /// Holds new requests for at most this long, for maintenance.
        pause: Option<Duration> => pause,
        /// Earlier name of `timeouts.backendRequest`.
        response_timeout: Option<Duration> => response_timeout,
        /// Limit of requests in progress from each node to each container. Default: none.
        max_concurrent_requests: Option<u32> => max_concurrent_requests,
        /// Which container gets a request. Default: `round-robin`.
        balancing: Option<Balancing> => balancing,
        /// What `balancing: hash` hashes. Default: the client's address.
        hash_key: Option<HashKey> => hash_key,
        /// Whether each node prefers its own containers.
        prefer_same_node: Option<bool> => prefer_same_node,
        /// `h2c` is HTTP/2 without TLS. Default: `http`.
        backend_protocol: Option<BackendProtocol> => backend_protocol,
        /// A service that decides which requests are forwarded.
        forward_auth: Option<ForwardAuth> => forward_auth,
        /// Other sites whose scripts may send requests.
        cors: Option<Cors> => cors,
        /// Whether responses with text are compressed.
        compress: Option<bool> => compress,
        /// Requests of monitors, which neither wake a service nor keep it awake.
        uptime_checks: Option<UptimeChecks> => uptime_checks,
        /// The shapes of paths by which requests are counted.
        routes: Option<RouteSettings> => routes,
    }
}

shape! {
    struct RouteSettings for v1::RouteSettings {
        /// Like `/users/*/orders`, where `*` is any one segment.
        declared: Option<Vec<String>> => declared,
        /// Whether the routes of other paths are learned. Default: true.
        learn: Option<bool> => learn,
    }
}

shape! {
    struct UptimeChecks for v1::UptimeChecks {
        /// Exact paths, like `/healthz`.
        paths: Option<Vec<String>> => paths,
        /// Parts of the header `User-Agent`, like `UptimeRobot`.
        user_agents: Option<Vec<String>> => user_agents,
    }
}

shape! {
    struct Timeouts {
        /// Until the end of the response. Default: none.
        request: Option<Duration>,
        /// Until a container's response headers. Default: 60s.
        backend_request: Option<Duration>,
    }
}

shape! {
    struct Retry for v1::Retry {
        codes: Vec<u32> => codes,
        /// Maximum number of repetitions. Default: 1.
        attempts: Option<NonZeroU32> => attempts,
        /// Default: 100ms.
        backoff: Option<Duration> => backoff,
    }
}

shape! {
    struct ErrorPage for v1::ErrorPage {
        codes: Vec<u32> => codes,
        body: String => body,
        content_type: Option<String> => content_type,
        /// Whether responses of containers get this body too.
        for_containers: Option<bool> => for_containers,
    }
}

shape! {
    struct ForwardAuth for v1::ForwardAuth {
        service: String => service_name,
        port: u32 => port,
        path: Option<String> => path,
        /// Headers of its response that are added to the forwarded request.
        response_headers: Option<Vec<String>> => response_headers,
    }
}

shape! {
    struct Cors for v1::Cors {
        /// Like `https://*.example.com`, or `"*"`.
        allow_origins: Vec<String> => allow_origins,
        allow_methods: Option<Vec<String>> => allow_methods,
        allow_headers: Option<Vec<String>> => allow_headers,
        expose_headers: Option<Vec<String>> => expose_headers,
        allow_credentials: Option<bool> => allow_credentials,
        max_age: Option<Duration> => max_age,
    }
}

shape! {
    struct HashKey for v1::HashKey {
        header: Option<String> => header,
        cookie: Option<String> => cookie,
        path: Option<bool> => path,
    }
}

shape! {
    struct Headers for v1::HeaderChanges {
        set: Option<Pairs> => set,
        add: Option<Pairs> => add,
        remove: Option<Vec<String>> => remove,
    }
}

shape! {
    struct RateLimit for v1::RateLimit {
        requests_per_second: u32 => requests_per_second,
        /// Default: `requestsPerSecond`.
        burst: Option<u32> => burst,
        /// What identifies a client. Default: its address.
        key: Option<HashKey> => key,
    }
}

shape! {
    struct Rule for v1::IngressRule {
        /// Like `www.example.com` or `*.example.com`. Default: all hosts.
        host: Option<String> => host,
        paths: Vec<Path> => paths,
    }
}

shape! {
    struct Path for v1::IngressPath, Irregular {
        /// Default: `/`.
        path: Option<String> => path,
        /// Default: `Prefix`.
        path_type: Option<PathType> => path_type,
        /// Default: all.
        methods: Option<Vec<String>> => methods,
        /// Headers that a request must have.
        headers: Option<Pairs> => headers,
        /// Query parameters that a request must have.
        query: Option<Pairs> => query,
        service_name | "service": Option<String> => backend.service_name,
        /// Port on which the containers listen.
        service_port | "port": Option<u32> => backend.port,
        /// The service as in Kubernetes, `{service: {name: web, port: {number: 80}}}`, or as in `backends`.
        backend: Option<SingleBackend>,
        /// Several services, which share the requests by weight.
        backends: Option<Vec<Backend>> => backends,
        /// Replaces `path` in requests.
        replace_path: Option<String> => replace_path,
        /// Whether `replacePath` is undone in the header `Location`.
        rewrite_location: Option<bool> => rewrite_location,
        /// A service that gets copies of the requests.
        mirror: Option<Mirror> => mirror,
        /// Answers with a redirect.
        redirect: Option<Redirect> => redirect,
        /// Answers with a fixed response.
        respond: Option<Respond> => respond,
        /// Serves the shared web UI.
        web_ui: Option<bool> => web_ui,
    }
}

shape! {
    struct Backend for v1::IngressBackend {
        service | "serviceName": String => service_name,
        port | "servicePort": u32 => port,
        /// Default: 1.
        weight: Option<u32> => weight,
    }
}

shape! {
    struct SingleBackend {
        service | "serviceName": OrWords<BackendService>,
        port | "servicePort": Option<u32>,
    }
}

shape! {
    struct BackendService {
        name: String,
        port: Option<BackendPort>,
    }
}

shape! {
    struct BackendPort {
        number: u32,
    }
}

shape! {
    struct Mirror for v1::IngressMirror {
        service: String => service_name,
        port: u32 => port,
        /// Default: 100.
        percent: Option<u32> => percent,
    }
}

shape! {
    struct Redirect for v1::IngressRedirect {
        scheme: Option<String> => scheme,
        host: Option<String> => host,
        /// Default: 302.
        status: Option<u32> => status,
    }
}

shape! {
    struct Respond for v1::FixedResponse {
        /// Default: 200.
        status: Option<u32> => status,
        body: Option<String> => body,
        content_type: Option<String> => content_type,
    }
}

shape! {
    struct Tls for v1::IngressTls {
        /// Name of the certificate, or of a secret with it and its key in PEM.
        secret_name: Option<String> => secret_name,
        /// Whether HTTP is served too, instead of redirected to HTTPS.
        allow_http: Option<bool> => allow_http,
        /// Whether an ACME server, like Let's Encrypt, issues the certificate.
        auto_issue: Option<bool> => auto_issue,
        email: Option<String> => email,
        /// Name of the secret with the CAs of required client certificates.
        client_ca_secret: Option<String> => client_ca_secret,
        /// Whether the containers terminate TLS themselves.
        passthrough: Option<bool> => passthrough,
        proxy_protocol: Option<bool> => proxy_protocol,
    }
}

shape! {
    struct Tcp for v1::IngressTcp {
        /// Port on which the nodes listen.
        port: u32 => port,
        backends: Vec<Backend> => backends,
        /// Whether containers get a PROXY protocol header.
        proxy_protocol: Option<bool> => proxy_protocol,
        /// Whether trusted proxies must send a PROXY protocol header.
        accept_proxy_protocol: Option<bool> => accept_proxy_protocol,
    }
}

keywords! { enum BackendProtocol for v1::BackendProtocol { Unspecified = "http", H2c = "h2c" } }
keywords! {
    enum Balancing for v1::Balancing {
        Unspecified = "round-robin",
        LeastRequests = "least-requests",
        TwoChoices = "two-choices",
        Cookie = "cookie",
        Hash = "hash",
    }
}
keywords! {
    enum PathType for v1::PathType, default Prefix {
        Prefix = "Prefix" | "prefix",
        Exact = "Exact" | "exact",
        RegularExpression = "RegularExpression",
    }
}

impl Irregular for IngressSpec {
    const PATHS: &[(&str, &str)] =
        &[(".request_timeout", ".timeouts.request"), (".response_timeout", ".timeouts.backendRequest")];

    fn read_rest(&self, spec: &mut v1::IngressSpec) -> Result<(), Invalid> {
        if let Some(Timeouts { request, backend_request }) = &self.timeouts {
            spec.request_timeout = read_at(".timeouts.request", request)?;
            spec.response_timeout = read_at(".timeouts.backendRequest", backend_request)?.or(spec.response_timeout);
        }
        Ok(())
    }

    fn write_rest(&mut self, spec: v1::IngressSpec) {
        let timeouts = self.timeouts.get_or_insert_default();
        timeouts.request.write_from(&spec.request_timeout);
        timeouts.backend_request = self.response_timeout.take();
        omit_empty(&mut self.timeouts);
        omit_empty(&mut self.request_headers);
        omit_empty(&mut self.response_headers);
        omit_empty(&mut self.hash_key);
        if let Some(limit) = &mut self.rate_limit {
            omit_empty(&mut limit.key);
        }
    }
}

impl Irregular for Path {
    const PATHS: &[(&str, &str)] = &[(".backend.port", ".servicePort"), (".backend", ".serviceName")];

    fn read_rest(&self, path: &mut v1::IngressPath) -> Result<(), Invalid> {
        let own = path.backend.get_or_insert_default();
        if let Some(SingleBackend { service, port }) = &self.backend {
            if *own != v1::IngressBackend::default() {
                return Err(Invalid::new(".backend", "is not allowed together with a service or port beside it"));
            }
            let (name, inner_port) = match service {
                OrWords::Words(words) => (BackendService::from_words(words)?, None),
                OrWords::Map(service) => (service.name.clone(), service.port.as_ref().map(|port| port.number)),
            };
            own.service_name = name;
            own.port = port.xor(inner_port).ok_or_else(|| Invalid::new(".backend", "must have one port"))?;
        }
        let has_other = path.redirect.is_some() || path.respond.is_some() || path.web_ui || !path.backends.is_empty();
        path.backend.take_if(|own| has_other && own.service_name.is_empty());
        Ok(())
    }
}

impl FromWords for BackendService {
    type Parsed = String;
    const EXPECTED: &str = "the name of a service, or a map with name and port";

    fn from_words(name: &str) -> Result<String, String> {
        Ok(name.to_owned())
    }
}
