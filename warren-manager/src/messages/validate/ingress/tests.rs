use super::*;

fn spec(host: &str, paths: &[&str]) -> v1::IngressSpec {
    let path = |path: &&str| v1::IngressPath {
        path: (*path).to_owned(),
        backend: Some(v1::IngressBackend { service_name: "web".to_owned(), port: 80, weight: None }),
        ..Default::default()
    };
    let rule = v1::IngressRule { host: host.to_owned(), paths: paths.iter().map(path).collect() };
    v1::IngressSpec { name: "web".to_owned(), rules: vec![rule], ..Default::default() }
}

fn issued() -> v1::IngressTls {
    v1::IngressTls { auto_issue: true, ..Default::default() }
}

fn with_client_ca(name: &str, allow_http: bool) -> v1::IngressSpec {
    let tls = v1::IngressTls { allow_http, client_ca_secret: name.to_owned(), ..issued() };
    v1::IngressSpec { tls: Some(tls), ..spec("a.b", &["/"]) }
}

/// Leaves TLS to the containers, with a change.
fn passed(change: impl Fn(&mut v1::IngressSpec)) -> v1::IngressSpec {
    let tls = v1::IngressTls { passthrough: true, proxy_protocol: true, ..Default::default() };
    let mut spec = v1::IngressSpec { tls: Some(tls), ..spec("a.b", &["/"]) };
    change(&mut spec);
    spec
}

/// Forwards a TCP port, with a change.
fn port(change: impl Fn(&mut v1::IngressTcp)) -> v1::IngressSpec {
    let backends = vec![v1::IngressBackend { service_name: "db".to_owned(), port: 5432, weight: None }];
    let mut tcp = v1::IngressTcp { port: 5432, backends, ..Default::default() };
    change(&mut tcp);
    v1::IngressSpec { name: "db".to_owned(), tcp: Some(tcp), ..Default::default() }
}

fn with(change: impl Fn(&mut v1::IngressSpec)) -> v1::IngressSpec {
    let mut spec = spec("a.b", &["/"]);
    change(&mut spec);
    spec
}

fn with_path(change: impl Fn(&mut v1::IngressPath)) -> v1::IngressSpec {
    with(|spec| change(&mut spec.rules[0].paths[0]))
}

/// Sets timeouts in seconds.
fn with_timeouts(response: u64, request: u64) -> v1::IngressSpec {
    with(|spec| {
        spec.response_timeout = Some(Duration::from_secs(response).into());
        spec.request_timeout = Some(Duration::from_secs(request).into());
    })
}

fn with_header(name: &str) -> v1::IngressSpec {
    with_path(|path| path.headers = [(name.to_owned(), "1".to_owned())].into())
}

/// Shares requests between services with these weights.
fn split(weights: &[u32]) -> v1::IngressSpec {
    with_path(|path| {
        let backend = path.backend.take().expect("it has one");
        path.backends =
            weights.iter().map(|weight| v1::IngressBackend { weight: Some(*weight), ..backend.clone() }).collect();
    })
}

/// Asks the service `auth`, with a change.
fn asking(change: impl Fn(&mut v1::ForwardAuth)) -> v1::IngressSpec {
    let mut auth = v1::ForwardAuth { service_name: "auth".to_owned(), port: 80, ..Default::default() };
    change(&mut auth);
    with(|spec| spec.forward_auth = Some(auth.clone()))
}

fn retrying(code: u32, attempts: u32, backoff: Option<Duration>) -> v1::IngressSpec {
    let retry = v1::Retry { codes: vec![code], attempts, backoff: backoff.map(Into::into) };
    with(|spec| spec.retry = Some(retry.clone()))
}

/// Chooses containers by hash, with a change.
fn hashing(change: impl Fn(&mut v1::HashKey)) -> v1::IngressSpec {
    let mut key = v1::HashKey::default();
    change(&mut key);
    with(|spec| {
        spec.set_balancing(v1::Balancing::Hash);
        spec.hash_key = Some(key.clone());
    })
}

fn with_page(codes: &[u32], body: &str, content_type: &str) -> v1::IngressSpec {
    let (body, content_type) = (body.to_owned(), content_type.to_owned());
    let page = v1::ErrorPage { codes: codes.to_vec(), body, content_type, for_containers: false };
    with(|spec| spec.error_pages = vec![page.clone()])
}

/// Allows an origin, with a change.
fn sharing(origin: &str, change: impl Fn(&mut v1::Cors)) -> v1::IngressSpec {
    let mut cors = v1::Cors { allow_origins: vec![origin.to_owned()], ..Default::default() };
    change(&mut cors);
    with(|spec| spec.cors = Some(cors.clone()))
}

fn setting(name: &str, value: &str) -> Option<v1::HeaderChanges> {
    Some(v1::HeaderChanges { set: [(name.to_owned(), value.to_owned())].into(), ..Default::default() })
}

fn adding(name: &str, value: &str) -> Option<v1::HeaderChanges> {
    Some(v1::HeaderChanges { add: [(name.to_owned(), value.to_owned())].into(), ..Default::default() })
}

fn to(scheme: &str, host: &str, status: u32) -> v1::IngressRedirect {
    v1::IngressRedirect { scheme: scheme.to_owned(), host: host.to_owned(), status }
}

fn redirecting(redirect: v1::IngressRedirect) -> v1::IngressSpec {
    with(|spec| {
        let path = &mut spec.rules[0].paths[0];
        (path.backend, path.redirect) = (None, Some(redirect.clone()));
    })
}

fn responding(status: u32, body: &str, content_type: &str) -> v1::IngressSpec {
    let (body, content_type) = (body.to_owned(), content_type.to_owned());
    let response = v1::FixedResponse { status, body, content_type };
    with_path(|path| (path.backend, path.respond) = (None, Some(response.clone())))
}

fn copying(service: &str, port: u32, percent: u32) -> v1::IngressSpec {
    let mirror = v1::IngressMirror { service_name: service.to_owned(), port, percent: Some(percent) };
    with_path(|path| path.mirror = Some(mirror.clone()))
}

fn matching(pattern: &str, change: impl Fn(&mut v1::IngressPath)) -> v1::IngressSpec {
    with_path(|path| {
        path.path = pattern.to_owned();
        path.set_path_type(v1::PathType::RegularExpression);
        change(path);
    })
}

/// Redirects `/` to `/app`.
fn moving(kind: v1::PathType) -> v1::IngressSpec {
    let mut spec = redirecting(v1::IngressRedirect::default());
    let path = &mut spec.rules[0].paths[0];
    (path.path_type, path.replace_path) = (kind.into(), "/app".to_owned());
    spec
}

#[test]
fn every_invalid_field_is_rejected_and_named() {
    let with_certificate = v1::IngressSpec { tls: Some(issued()), ..spec("a.b", &["/"]) };
    let right = ingress_spec(Some(with_certificate)).expect("valid");
    assert_eq!(right.tls.expect("it has TLS").secret_name, "web-certificate");
    let right = ingress_spec(Some(spec("*.Example.com", &["", "/%61"]))).expect("valid");
    assert_eq!(right.rules[0].host, "*.example.com");
    assert_eq!(right.rules[0].paths[0].path, "/");
    assert_eq!(right.rules[0].paths[1].path, "/a");
    assert_eq!(right.rules[0].paths[0].path_type(), v1::PathType::Prefix);
    let right = ingress_spec(Some(redirecting(to("", "B.c:8080", 0)))).expect("valid");
    assert_eq!(right.rules[0].paths[0].redirect, Some(to("", "b.c:8080", 302)));
    assert!(ingress_spec(Some(moving(v1::PathType::Exact))).is_ok());
    let right = ingress_spec(Some(matching(r"/users/\d+/", |_| {}))).expect("valid");
    assert_eq!(right.rules[0].paths[0].path, r"/users/\d+/");
    let wrong = ingress_spec(Some(matching("/(a", |_| {}))).expect_err("a parenthesis is missing");
    assert!(wrong.why.ends_with("unclosed group"), "{wrong}");
    let right = ingress_spec(Some(responding(0, "User-agent: *", ""))).expect("valid");
    let response = right.rules[0].paths[0].respond.clone().expect("it has one");
    assert_eq!((response.status, response.content_type.as_str()), (200, "text/plain; charset=utf-8"));
    assert!(ingress_spec(Some(split(&[0, 1_000_000]))).is_ok());
    assert!(ingress_spec(Some(copying("next", 80, 100))).is_ok());
    assert!(ingress_spec(Some(with_client_ca("partners", false))).is_ok());
    assert!(ingress_spec(Some(with_timeouts(1, 1))).is_ok());
    let right = ingress_spec(Some(retrying(503, 0, None))).expect("valid").retry.expect("it has them");
    assert_eq!((right.attempts, right.backoff), (1, Some(BACKOFF.into())));
    assert!(ingress_spec(Some(hashing(|key| key.header = "X-User".to_owned()))).is_ok());
    assert!(ingress_spec(Some(hashing(|key| key.cookie = "PHPSESSID".to_owned()))).is_ok());
    assert!(ingress_spec(Some(passed(|spec| spec.set_balancing(v1::Balancing::Hash)))).is_ok());
    let right = ingress_spec(Some(with_page(&[400, 599], "<p>Sorry</p>", ""))).expect("valid");
    assert_eq!(right.error_pages[0].content_type, "text/html; charset=utf-8");
    for origin in ["*", "https://*.Example.com:8443", "http://localhost:3000", "http://[::1]"] {
        let right = ingress_spec(Some(sharing(origin, |cors| cors.allow_headers = vec!["*".to_owned()])));
        let right = right.expect(origin).cors.expect("it has them");
        assert_eq!(right.allow_origins, [origin.to_ascii_lowercase()]);
    }
    for origin in ["", "a.b", "https://a.b/", "https://a.b:443", "https://a.*.b", "https://*", "ftp://a.b"] {
        let wrong = ingress_spec(Some(sharing(origin, |_| {}))).expect_err(origin);
        assert_eq!(wrong.field, "spec.cors.allow_origins", "{origin}");
    }
    let right = ingress_spec(Some(asking(|auth| auth.response_headers = vec!["Remote-User".to_owned()])));
    assert_eq!(right.expect("valid").forward_auth.expect("it has one").path, "/");
    assert!(ingress_spec(Some(asking(|auth| auth.path = "/verify?rd=https://a.b/".to_owned()))).is_ok());
    let shared = passed(|spec| {
        spec.rules = split(&[9, 1]).rules;
        spec.allowed_clients = vec!["10.0.0.0/8".to_owned()];
        spec.set_balancing(v1::Balancing::LeastRequests);
    });
    assert!(ingress_spec(Some(shared)).is_ok());
    // Rules can have the same path if their conditions differ.
    let mut right = with_header("X-Canary");
    right.rules[0].paths.extend(spec("", &["/"]).rules.remove(0).paths);
    let right = ingress_spec(Some(right)).expect("valid");
    assert!(right.rules[0].paths[0].headers.contains_key("x-canary"));
    let many = ingress_spec(Some(spec("a b", &["x", "/a/*"]))).expect_err("three faults");
    assert_eq!(many.all().count(), 3, "{many}");
    let by_path = hashing(|key| key.path = true);
    let by_path = (by_path.balancing, by_path.hash_key);
    for (wrong, field) in [
        (v1::IngressSpec { name: "A b".to_owned(), ..spec("", &["/"]) }, "spec.name"),
        (v1::IngressSpec { rules: vec![], ..spec("", &["/"]) }, "spec.rules"),
        (spec("a b", &["/"]), "spec.rules[0].host"),
        (spec("*.*.b", &["/"]), "spec.rules[0].host"),
        (spec("a.b:80", &["/"]), "spec.rules[0].host"),
        (spec("a.b", &[]), "spec.rules[0].paths"),
        (spec("a.b", &["relative"]), "spec.rules[0].paths[0].path"),
        (spec("a.b", &["/", "/a/../b"]), "spec.rules[0].paths[1].path"),
        (spec("a.b", &["/a?b=c"]), "spec.rules[0].paths[0].path"),
        (spec("a.b", &["/a", "/a"]), "spec.rules[0].paths[1].path"),
        (v1::IngressSpec { tls: Some(v1::IngressTls::default()), ..spec("a.b", &["/"]) }, "spec.tls.secret_name"),
        (v1::IngressSpec { tls: Some(issued()), ..spec("", &["/"]) }, "spec.rules[0].host"),
        (with_client_ca("a b", false), "spec.tls.client_ca_secret"),
        (with_client_ca("partners", true), "spec.tls.allow_http"),
        (spec("a.b", &["/api/*"]), "spec.rules[0].paths[0].path"),
        (with(|spec| spec.allowed_clients = vec!["10.0.0.0/99".to_owned()]), "spec.allowed_clients[0]"),
        (with(|spec| spec.denied_clients = vec!["a.b".to_owned()]), "spec.denied_clients[0]"),
        (with(|spec| spec.denied_clients = vec!["::1".to_owned(); 101]), "spec.denied_clients"),
        (with(|spec| spec.rate_limit = Some(Default::default())), "spec.rate_limit.requests_per_second"),
        (with(|spec| spec.response_timeout = Some(Default::default())), "spec.response_timeout"),
        (with(|spec| spec.request_timeout = Some(Default::default())), "spec.request_timeout"),
        (with_timeouts(2, 1), "spec.response_timeout"),
        (with(|spec| spec.pause = Some(Default::default())), "spec.pause"),
        (with(|spec| spec.pause = Some(Duration::from_secs(601).into())), "spec.pause"),
        (with(|spec| spec.basic_auth_secret = "a b".to_owned()), "spec.basic_auth_secret"),
        (with(|spec| spec.request_headers = setting("X-A", "a\nb")), "spec.request_headers"),
        (with(|spec| spec.response_headers = setting("Upgrade", "a")), "spec.response_headers"),
        (with(|spec| spec.request_headers = adding("Host", "a.b")), "spec.request_headers"),
        (with(|spec| spec.response_headers = adding("X-A", "a\nb")), "spec.response_headers"),
        (with(|spec| spec.rules[0].paths[0].redirect = Some(Default::default())), "spec.rules[0].paths[0].backend"),
        (redirecting(v1::IngressRedirect::default()), "spec.rules[0].paths[0].redirect"),
        (redirecting(to("https", "", 0)), "spec.rules[0].paths[0].redirect"),
        (redirecting(to("", "a.b", 0)), "spec.rules[0].paths[0].redirect"),
        (moving(v1::PathType::Prefix), "spec.rules[0].paths[0].redirect"),
        (matching("/a)|(?:/b", |_| {}), "spec.rules[0].paths[0].path"),
        (matching("/(a{99}){99}", |_| {}), "spec.rules[0].paths[0].path"),
        (matching("/\u{e9}", |_| {}), "spec.rules[0].paths[0].path"),
        (matching("/a", |path| path.replace_path = "/b".to_owned()), "spec.rules[0].paths[0].replace_path"),
        (
            matching("/[a]", |path| (path.backend, path.redirect) = (None, Some(Default::default()))),
            "spec.rules[0].paths[0].redirect",
        ),
        (responding(301, "", ""), "spec.rules[0].paths[0].respond.status"),
        (responding(204, "a", ""), "spec.rules[0].paths[0].respond.body"),
        (responding(200, "a", "a\nb"), "spec.rules[0].paths[0].respond.content_type"),
        (responding(200, &"a".repeat(MAX_BODIES), ""), "spec.rules"),
        (with_path(|path| path.respond = Some(Default::default())), "spec.rules[0].paths[0].backend"),
        (redirecting(to("ftp", "", 0)), "spec.rules[0].paths[0].redirect.scheme"),
        (redirecting(to("", "a b", 0)), "spec.rules[0].paths[0].redirect.host"),
        (redirecting(to("https", "c.d", 200)), "spec.rules[0].paths[0].redirect.status"),
        (with_path(|path| path.methods = vec!["get".to_owned()]), "spec.rules[0].paths[0].methods"),
        (with_path(|path| path.methods = vec!["GET".to_owned(); 9]), "spec.rules[0].paths[0].methods"),
        (with_header("a b"), "spec.rules[0].paths[0].headers"),
        (with_header("Connection"), "spec.rules[0].paths[0].headers"),
        (with_path(|path| path.backends.extend(path.backend.clone())), "spec.rules[0].paths[0].backends"),
        (split(&[0, 0]), "spec.rules[0].paths[0].backends"),
        (split(&[1; 17]), "spec.rules[0].paths[0].backends"),
        (split(&[1, 1_000_001]), "spec.rules[0].paths[0].backends[1].weight"),
        (copying("", 80, 1), "spec.rules[0].paths[0].mirror.service_name"),
        (copying("next", 0, 1), "spec.rules[0].paths[0].mirror.port"),
        (copying("next", 80, 101), "spec.rules[0].paths[0].mirror.percent"),
        (
            with_path(|path| {
                (path.backend, path.respond) = (None, Some(Default::default()));
                path.mirror = Some(Default::default());
            }),
            "spec.rules[0].paths[0].mirror",
        ),
        (with(|spec| spec.retry = Some(Default::default())), "spec.retry.codes"),
        (retrying(200, 1, None), "spec.retry.codes"),
        (retrying(503, 6, None), "spec.retry.attempts"),
        (retrying(503, 1, Some(Duration::from_secs(11))), "spec.retry.backoff"),
        (with(|spec| spec.hash_key = Some(Default::default())), "spec.hash_key"),
        (hashing(|key| (key.header, key.path) = ("X-User".to_owned(), true)), "spec.hash_key"),
        (hashing(|key| key.header = "Host".to_owned()), "spec.hash_key.header"),
        (hashing(|key| key.header = "X User".to_owned()), "spec.hash_key.header"),
        (hashing(|key| key.cookie = "a=b".to_owned()), "spec.hash_key.cookie"),
        (v1::IngressSpec { prefer_same_node: true, ..hashing(|_| {}) }, "spec.prefer_same_node"),
        (with(|spec| spec.backend_protocol = 9), "spec.backend_protocol"),
        (with(|spec| spec.uptime_checks = Some(Default::default())), "spec.uptime_checks"),
        (with(|spec| spec.routes.get_or_insert_default().declared.push("/a/:id".into())), "spec.routes.declared[0]"),
        (
            with(|spec| spec.routes.get_or_insert_default().declared = vec!["/a/*".into(), "/a/b/c".into()]),
            "spec.routes.declared[1]",
        ),
        (
            with(|spec| spec.uptime_checks.get_or_insert_default().paths.push("up".into())),
            "spec.uptime_checks.paths[0]",
        ),
        (
            with(|spec| spec.uptime_checks.get_or_insert_default().user_agents.push(" ".into())),
            "spec.uptime_checks.user_agents[0]",
        ),
        (passed(|spec| spec.set_backend_protocol(v1::BackendProtocol::H2c)), "spec.backend_protocol"),
        (
            with(|spec| {
                let key = Some(v1::HashKey { header: "X Key".to_owned(), ..Default::default() });
                spec.rate_limit = Some(v1::RateLimit { requests_per_second: 1, burst: 0, key });
            }),
            "spec.rate_limit.key.header",
        ),
        (with_page(&[], "a", ""), "spec.error_pages[0].codes"),
        (with_page(&[502, 200], "a", ""), "spec.error_pages[0].codes"),
        (with_page(&[502], "", ""), "spec.error_pages[0].body"),
        (with_page(&[502], "a", "a\nb"), "spec.error_pages[0].content_type"),
        (with_page(&[502], &"a".repeat(MAX_BODIES), ""), "spec.error_pages"),
        (sharing("*", |cors| cors.allow_origins.clear()), "spec.cors.allow_origins"),
        (sharing("*", |cors| cors.allow_credentials = true), "spec.cors.allow_origins"),
        (sharing("*", |cors| cors.allow_methods = vec!["put".to_owned()]), "spec.cors.allow_methods"),
        (sharing("*", |cors| cors.allow_headers = vec!["a b".to_owned()]), "spec.cors.allow_headers"),
        (sharing("*", |cors| cors.expose_headers = vec![String::new()]), "spec.cors.expose_headers"),
        (asking(|auth| auth.service_name.clear()), "spec.forward_auth.service_name"),
        (asking(|auth| auth.port = 0), "spec.forward_auth.port"),
        (asking(|auth| auth.path = "verify".to_owned()), "spec.forward_auth.path"),
        (asking(|auth| auth.path = "/a b".to_owned()), "spec.forward_auth.path"),
        (asking(|auth| auth.response_headers = vec!["X-*".to_owned()]), "spec.forward_auth.response_headers"),
        (asking(|auth| auth.response_headers = vec!["Host".to_owned()]), "spec.forward_auth.response_headers"),
        (asking(|auth| auth.response_headers = vec!["TE".to_owned()]), "spec.forward_auth.response_headers"),
        (passed(|spec| spec.tls = Some(v1::IngressTls { passthrough: true, ..issued() })), "spec.tls.auto_issue"),
        (passed(|spec| spec.tls.as_mut().expect("it has TLS").allow_http = true), "spec.tls.allow_http"),
        (passed(|spec| spec.tls.as_mut().expect("it has TLS").passthrough = false), "spec.tls.proxy_protocol"),
        (
            with(|spec| spec.tls = Some(v1::IngressTls { secret_name: ACME_ACCOUNT.to_owned(), ..issued() })),
            "spec.tls.secret_name",
        ),
        (port(|tcp| tcp.port = 65_536), "spec.tcp.port"),
        (port(|tcp| tcp.backends.clear()), "spec.tcp.backends"),
        (port(|tcp| tcp.backends[0].port = 0), "spec.tcp.backends[0].port"),
        (with(|spec| spec.tcp = port(|_| {}).tcp), "spec.rules"),
        (v1::IngressSpec { compress: true, ..port(|_| {}) }, "spec.compress"),
        (v1::IngressSpec { tls: Some(issued()), ..spec("192.0.2.1", &["/"]) }, "spec.rules[0].host"),
        (passed(|spec| spec.compress = true), "spec.compress"),
        (passed(|spec| spec.error_pages = with_page(&[502], "a", "").error_pages), "spec.error_pages"),
        (passed(|spec| spec.basic_auth_secret = "users".to_owned()), "spec.basic_auth_secret"),
        (passed(|spec| spec.set_balancing(v1::Balancing::Cookie)), "spec.balancing"),
        (passed(|it| (it.balancing, it.hash_key) = by_path.clone()), "spec.hash_key"),
        (passed(|it| it.rules = spec("a.b", &["/", "/api"]).rules), "spec.rules[0].paths"),
        (passed(|it| it.rules = spec("a.b", &["/api"]).rules), "spec.rules[0].paths"),
        (passed(|spec| spec.rules = with_header("x-canary").rules), "spec.rules[0].paths"),
        (passed(|spec| spec.rules = redirecting(to("", "c.d", 0)).rules), "spec.rules[0].paths"),
    ] {
        assert_eq!(ingress_spec(Some(wrong)).expect_err(field).field, field);
    }
}
