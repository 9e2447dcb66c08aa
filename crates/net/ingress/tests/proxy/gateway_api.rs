//! Cases of the Gateway API's conformance tests for filters and retries, under the names of these tests
//! (<https://github.com/kubernetes-sigs/gateway-api/tree/main/conformance/tests>). Those for matching are in
//! `warren-routing`.
//!
//! In the tables, `; ` separates headers, and a rule that begins with `=` is an exact path.

use super::*;

/// Splits a list at `; `.
fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split_terminator("; ")
}

/// Returns a list of headers as the lines of a head.
fn lines(headers: &str) -> String {
    entries(headers).flat_map(|header| [header, "\r\n"]).collect()
}

/// Lists the headers of a head that begin with `prefix`, sorted by name. Those of the same name keep their order.
fn headers(head: &str, prefix: &str) -> String {
    let mut found: Vec<_> = head.lines().filter(|line| line.starts_with(prefix)).collect();
    found.sort_by_key(|&line| line.split(':').next());
    found.join("; ")
}

/// Sends a request like `GET /` to the host `a.example`. Returns the status, head and body of the response.
async fn ask(world: &World, request: &str, headers: &str) -> (u32, String, String) {
    let request = format!("{request} HTTP/1.1\r\nhost: a.example\r\nconnection: close\r\n{}\r\n", lines(headers));
    let answer = world.send(&request).await;
    let (head, body) = answer.split_once("\r\n\r\n").expect("a body");
    (head[9..12].parse().expect("a status"), head.to_owned(), body.to_owned())
}

/// Sets the path of an ingress's only rule, and its replacement.
fn set_path(spec: &mut v1::IngressSpec, rule: &str, replacement: &str) {
    let path = &mut spec.rules[0].paths[0];
    (path.path, path.replace_path) = (rule.trim_start_matches('=').to_owned(), replacement.to_owned());
    path.set_path_type(if rule.starts_with('=') { v1::PathType::Exact } else { v1::PathType::Prefix });
}

/// The settings of a redirect: scheme, host, replacement of the path, and status. Empty or 0 if not set.
type Redirect = (&'static str, &'static str, &'static str, u32);

/// Checks cases of a rule, its redirect, a request, and the expected status and location.
async fn check_redirects(cases: &[(&str, Redirect, &str, &str)]) {
    let world = start().await;
    for &(rule, (scheme, host, replacement, status), request, expected) in cases {
        let redirect = Some(v1::IngressRedirect { scheme: scheme.to_owned(), host: host.to_owned(), status });
        let paths = vec![v1::IngressPath { redirect, ..Default::default() }];
        let rules = vec![v1::IngressRule { host: String::new(), paths }];
        let mut spec = v1::IngressSpec { name: "all".to_owned(), rules, ..Default::default() };
        set_path(&mut spec, rule, replacement);
        world.apply(vec![spec], vec![]).await;
        let (status, head, _) = ask(&world, request, "").await;
        let location = head.lines().find_map(|line| line.strip_prefix("location: ")).unwrap_or_default();
        assert_eq!(format!("{status} {location}"), expected, "{request}");
    }
}

/// Also has the cases of httproute-303-redirect, httproute-307-redirect and httproute-308-redirect.
#[tokio::test(flavor = "multi_thread")]
async fn httproute_redirect_host_and_status() {
    check_redirects(&[
        ("/host", ("", "b.example", "", 0), "GET /host", "302 http://b.example/host"),
        ("/moved", ("", "b.example", "", 301), "GET /moved", "301 http://b.example/moved"),
        ("/form", ("", "", "", 303), "POST /form", "303 http://a.example/form"),
        ("/today", ("", "", "", 307), "GET /today", "307 http://a.example/today"),
        ("/always", ("", "", "", 308), "GET /always", "308 http://a.example/always"),
    ])
    .await;
}

/// The case that replaces the whole path below a prefix is left out: Warren does that only for exact paths.
#[tokio::test(flavor = "multi_thread")]
async fn httproute_redirect_path() {
    check_redirects(&[
        ("/old", ("", "", "/new", 0), "GET /old/page", "302 http://a.example/new/page"),
        ("/host", ("", "b.example", "/new", 0), "GET /host", "302 http://b.example/new"),
        ("/status", ("", "", "/new", 301), "GET /status", "301 http://a.example/new"),
        ("=/full/host", ("", "b.example", "/new", 0), "GET /full/host", "302 http://b.example/new"),
        ("=/full/status", ("", "", "/new", 301), "GET /full/status", "301 http://a.example/new"),
        // Not a case of the Gateway API.
        ("/all", ("https", "b.example", "/new", 301), "GET /all/page?q", "301 https://b.example/new/page?q"),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn httproute_redirect_scheme() {
    check_redirects(&[
        ("/scheme", ("https", "", "", 0), "GET /scheme", "302 https://a.example/scheme"),
        ("/host", ("https", "b.example", "", 0), "GET /host", "302 https://b.example/host"),
        ("/status", ("https", "", "", 301), "GET /status", "301 https://a.example/status"),
        ("/both", ("https", "b.example", "", 302), "GET /both", "302 https://b.example/both"),
    ])
    .await;
}

/// The cases with a port but no host are left out: in Warren, the port is a part of the redirect's host.
#[tokio::test(flavor = "multi_thread")]
async fn httproute_redirect_port() {
    check_redirects(&[
        ("/host", ("", "b.example:8083", "", 0), "GET /host", "302 http://b.example:8083/host"),
        ("/both", ("", "b.example:8083", "", 302), "GET /both", "302 http://b.example:8083/both"),
    ])
    .await;
}

/// Changes of headers: those to set, to add and to remove.
type Changes = (&'static str, &'static str, &'static str);

fn changes((set, add, remove): Changes) -> v1::HeaderChanges {
    let pair = |header: &str| header.split_once(": ").map(|(name, value)| (name.to_owned(), value.to_owned()));
    v1::HeaderChanges {
        set: entries(set).filter_map(pair).collect(),
        add: entries(add).filter_map(pair).collect(),
        remove: entries(remove).map(str::to_owned).collect(),
    }
}

/// Changes, and the headers before and after them.
type Modifier = (Changes, &'static str, &'static str);

const UNCHANGED: Modifier = (("", "", ""), "my-a: old", "my-a: old");
/// Changes of each kind, for names that the message has in another case.
const MIXED: Modifier = (
    ("My-A: new", "My-B: new; My-C: new", "My-D"),
    "my-a: old; my-b: old; my-d: old; my-z: old",
    "my-a: new; my-b: old; my-b: new; my-c: new; my-z: old",
);
/// The cases for both requests and responses.
const MODIFIERS: [Modifier; 7] = [
    (("My-A: new", "", ""), "My-Z: old", "my-a: new; my-z: old"),
    (("My-A: new", "", ""), "My-A: old; My-Z: old", "my-a: new; my-z: old"),
    (("", "My-A: new", ""), "My-Z: old", "my-a: new; my-z: old"),
    (("", "My-A: new", ""), "My-A: old; My-Z: old", "my-a: old; my-a: new; my-z: old"),
    (("", "", "My-A"), "My-A: old", ""),
    (
        ("My-A: 1; My-B: 2", "My-C: 3; My-D: 4; My-E: 5", "My-F; My-G"),
        "My-B: old; My-D: old; My-G: old; My-Z: old",
        "my-a: 1; my-b: 2; my-c: 3; my-d: old; my-d: 4; my-e: 5; my-z: old",
    ),
    MIXED,
];

/// Checks the headers that a container gets for a path. Returns the head of the forwarded request.
async fn forwarded(path: &str, modifier: Modifier, change: impl FnOnce(&mut v1::IngressSpec)) -> String {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 9).await);
    let (settings, before, after) = modifier;
    let change = |spec: &mut v1::IngressSpec| {
        spec.request_headers = Some(changes(settings));
        change(spec);
    };
    world.forward_as(&[server], change).await;
    let (status, _, received) = ask(&world, &format!("GET {path}"), before).await;
    assert_eq!((status, headers(&received, "my-").as_str()), (200, after), "{path}: {settings:?}");
    received
}

/// Warren rewrites the host by setting the header `Host`.
#[tokio::test(flavor = "multi_thread")]
async fn httproute_rewrite_host() {
    for (rule, path, host, modifier) in [
        ("/one", "/one", "one.b.example", UNCHANGED),
        ("/", "/two", "b.example", UNCHANGED),
        ("/headers", "/headers", "c.example", MIXED),
    ] {
        let change = |spec: &mut v1::IngressSpec| {
            set_path(spec, rule, "");
            spec.request_headers.get_or_insert_default().set.insert("Host".to_owned(), host.to_owned());
        };
        let received = forwarded(path, modifier, change).await;
        assert_eq!(received.split(' ').nth(1), Some(path), "{received}");
        assert_eq!(headers(&received, "host:"), format!("host: {host}"));
    }
}

/// The cases that replace the whole path have exact rules: Warren cannot do that below a prefix.
#[tokio::test(flavor = "multi_thread")]
async fn httproute_rewrite_path() {
    for (rule, replacement, path, modifier, expected) in [
        ("/prefix/one", "/one", "/prefix/one/two", UNCHANGED, "/one/two"),
        ("/strip", "/", "/strip/three", UNCHANGED, "/three"),
        ("/strip", "/", "/strip", UNCHANGED, "/"),
        ("=/full/one/two", "/one", "/full/one/two", UNCHANGED, "/one"),
        ("=/full/headers/test", "/test", "/full/headers/test", MIXED, "/test"),
        ("/prefix/headers", "/prefix", "/prefix/headers/one", MIXED, "/prefix/one"),
        // Not a case of the Gateway API.
        ("/strip", "/", "/strip/three?q", UNCHANGED, "/three?q"),
    ] {
        let received = forwarded(path, modifier, |spec| set_path(spec, rule, replacement)).await;
        assert_eq!(received.split(' ').nth(1), Some(expected), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn httproute_request_header_modifier() {
    for modifier in MODIFIERS {
        forwarded("/", modifier, |_| {}).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn httproute_response_header_modifier() {
    let world = start().await;
    for (settings, before, after) in MODIFIERS {
        let answer = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n{}\r\n", lines(before));
        let (server, _) = scripted("127.0.0.1:0", "\r\n\r\n", answer).await;
        world.forward_as(&[server], |spec| spec.response_headers = Some(changes(settings))).await;
        let (status, head, _) = ask(&world, "GET /", "").await;
        assert_eq!((status, headers(&head, "my-").as_str()), (200, after), "{settings:?}");
    }
}

/// Returns the number of finished copies, whatever their result.
async fn copies(world: &World) -> u64 {
    let report = call(&world.control, &v1::IngressControl::default()).await.expect("it answers");
    let count = |series: &v1::Series| match series.value {
        Some(v1::series::Value::Counter(count)) if series.metric == "warren_ingress_mirrored_requests_total" => count,
        _ => 0,
    };
    report.series.iter().map(count).sum()
}

/// The case with a fraction has 50 percent instead: Warren has no fractions.
#[tokio::test(flavor = "multi_thread")]
async fn httproute_request_percentage_mirror() {
    let _alone = MIRRORING.lock().await;
    // Copies are chosen at random. For 500 requests, their number is outside the expected range in less than one of a
    // billion runs.
    for (percent, (settings, before, after), expected) in
        [(20, UNCHANGED, 40..=160), (50, UNCHANGED, 180..=320), (35, MIXED, 105..=245)]
    {
        let (world, (server, _)) = (start().await, echo("127.0.0.1:0", usize::MAX).await);
        let (next, _) = echo("127.0.0.1:0", usize::MAX).await;
        let mut spec = ingress("a.example", "/", server);
        let (service_name, port) = ("next".to_owned(), next.port().into());
        spec.rules[0].paths[0].mirror = Some(v1::IngressMirror { service_name, port, percent: Some(percent) });
        spec.request_headers = Some(changes(settings));
        world.apply(vec![spec], vec![service("web", &[server]), service("next", &[next])]).await;
        for _ in 0..500 {
            let (status, _, received) = ask(&world, "GET /", before).await;
            assert_eq!((status, headers(&received, "my-").as_str()), (200, after));
        }
        until("enough requests are copied", async || copies(&world).await >= *expected.start()).await;
        let count = copies(&world).await;
        assert!(expected.contains(&count), "{count} copies for {percent} %");
    }
}

/// The cases that allow credentials for all origins are left out: Warren rejects these settings.
#[tokio::test(flavor = "multi_thread")]
async fn httproute_cors() {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 99).await);
    let list = |list: &str| entries(list).map(str::to_owned).collect::<Vec<_>>();
    let cors = |origins: &str, methods: &str, headers: &str| v1::Cors {
        allow_origins: list(origins),
        allow_methods: list(methods),
        allow_headers: list(headers),
        ..Default::default()
    };
    let listed = v1::Cors {
        expose_headers: list("x-c; x-d"),
        allow_credentials: true,
        max_age: Some(Duration::from_secs(3600).into()),
        ..cors("https://b.example; https://*.c.example", "GET; OPTIONS", "x-a; x-b")
    };
    let (any_method, any_origin) = (cors("https://b.example", "*", ""), cors("*", "PUT", ""));
    let any = cors("*", "*", "*");
    // All CORS headers of the response, without `access-control-`. `ORIGIN` stands for that of the request.
    let readable = "allow-credentials: true; allow-origin: ORIGIN; expose-headers: x-c, x-d";
    let allowed = "allow-credentials: true; allow-headers: x-a, x-b; allow-methods: GET, OPTIONS; \
                   allow-origin: ORIGIN; expose-headers: x-c, x-d; max-age: 3600";
    let post = "allow-methods: POST; allow-origin: ORIGIN; max-age: 5";
    let put = "allow-methods: PUT; allow-origin: *; max-age: 5";
    let echoed = "allow-headers: x-a, x-b; allow-methods: PUT; allow-origin: *; max-age: 5";
    let announcing =
        |method: &str| format!("access-control-request-method: {method}; access-control-request-headers: x-a, x-b");
    // The container answers all requests with 200.
    for (cors, method, origin, more, expected) in [
        (&listed, "OPTIONS", "https://b.example", announcing("GET"), (204, allowed)),
        (&listed, "OPTIONS", "https://www.c.example", announcing("GET"), (204, allowed)),
        (&listed, "OPTIONS", "https://a.www.c.example", announcing("GET"), (204, allowed)),
        (&listed, "OPTIONS", "https://abc.example", announcing("GET"), (403, "")),
        (&listed, "GET", "https://b.example", announcing("GET"), (200, readable)),
        (&listed, "GET", "https://www.c.example", announcing("GET"), (200, readable)),
        (&listed, "GET", "https://abc.example", announcing("GET"), (200, "")),
        (&any_method, "OPTIONS", "https://b.example", announcing("POST"), (204, post)),
        (&any_origin, "OPTIONS", "https://d.example", announcing("PUT"), (204, put)),
        (&any_origin, "OPTIONS", "https://d.example:12345", announcing("PUT"), (204, put)),
        (&any_origin, "PUT", "https://d.example", String::new(), (200, "allow-origin: *")),
        (&any_origin, "PUT", "https://d.example:12345", String::new(), (200, "allow-origin: *")),
        (&any, "OPTIONS", "https://d.example", announcing("PUT"), (204, echoed)),
        (&any, "GET", "https://d.example", "cookie: a=b".to_owned(), (200, "allow-origin: *")),
    ] {
        world.forward_as(&[server], |spec| spec.cors = Some(cors.clone())).await;
        let (status, head, _) = ask(&world, &format!("{method} /"), &format!("origin: {origin}; {more}")).await;
        let found = headers(&head, "access-control-").replace("access-control-", "").replace(origin, "ORIGIN");
        assert_eq!((status, found.as_str()), expected, "{method} from {origin}: {cors:?}");
        assert_eq!(headers(&head, "vary:") == "vary: Origin", cors.allow_origins != ["*"], "{head}");
    }
}

/// Starts a server that answers its first `failures` requests with `status`, and later ones with 200. The body of a
/// response is the number of its request.
async fn recovering(status: u32, failures: u32) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        for number in 1..=9 {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            head(&mut stream).await.expect("a request");
            let status = if number > failures { 200 } else { status };
            let answer = format!("HTTP/1.1 {status} Status\r\nconnection: close\r\ncontent-length: 1\r\n\r\n{number}");
            stream.write_all(answer.as_bytes()).await.expect("sent");
        }
    });
    address
}

/// The cases with 0 attempts are left out: in Warren, 0 stands for the default, which is 1.
#[tokio::test(flavor = "multi_thread")]
async fn httproute_retry() {
    let world = start().await;
    let (one, all): (&[u32], &[u32]) = (&[500], &[500, 502, 503, 504]);
    // The settings, the container's status and number of failures, and the expected status and number of requests.
    let mut cases = vec![(one, 3, 500, 2, (200, "3")), (one, 3, 500, 4, (500, "4")), (one, 3, 503, 2, (503, "1"))];
    cases.extend(all.iter().flat_map(|&code| [(all, 2, code, 1, (200, "2")), (all, 2, code, 3, (code, "3"))]));
    for (codes, attempts, code, failures, expected) in cases {
        let retry = v1::Retry { codes: codes.to_vec(), attempts, backoff: None };
        world.forward_as(&[recovering(code, failures).await], |spec| spec.retry = Some(retry)).await;
        let (status, _, requests) = ask(&world, "GET /", "").await;
        assert_eq!((status, requests.as_str()), expected, "{failures} times {code}, {attempts} attempts for {codes:?}");
    }
}
