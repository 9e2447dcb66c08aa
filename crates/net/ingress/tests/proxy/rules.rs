//! Which rule a request gets, and responses of the ingress itself.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn preflight_requests_have_the_rule_of_the_announced_request() {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 9).await);
    let backend = v1::IngressBackend { service_name: "web".to_owned(), port: server.port().into(), weight: None };
    let ingress = |name: &str, methods: Vec<String>| {
        let path =
            v1::IngressPath { path: "/".to_owned(), methods, backend: Some(backend.clone()), ..Default::default() };
        let rule = v1::IngressRule { host: String::new(), paths: vec![path] };
        v1::IngressSpec { name: name.to_owned(), rules: vec![rule], ..Default::default() }
    };
    let cors = v1::Cors { allow_origins: vec!["*".to_owned()], ..Default::default() };
    let api = v1::IngressSpec { cors: Some(cors), ..ingress("api", vec!["PUT".to_owned()]) };
    // By its own method, OPTIONS, the preflight request would match only `site`. `api` must answer it all the same.
    world.apply(vec![api, ingress("site", vec![])], vec![service("web", &[server])]).await;
    for path in ["/a", "/a//b", "/a;b"] {
        let headers = "host: a\r\norigin: https://a.example\r\nconnection: close";
        let asked = format!("OPTIONS {path} HTTP/1.1\r\naccess-control-request-method: PUT\r\n{headers}\r\n\r\n");
        let answer = world.send(&asked).await;
        assert!(answer.starts_with("HTTP/1.1 204"), "{path}: {answer}");
        let answer = world.send(&format!("PUT {path} HTTP/1.1\r\ncontent-length: 0\r\n{headers}\r\n\r\n")).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{path}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ingress_answers_with_fixed_responses() {
    let (world, (server, connections)) = (start().await, echo("127.0.0.1:0", 9).await);
    let path = |path: &str, status, body: &str| v1::IngressPath {
        path: path.to_owned(),
        respond: Some(v1::FixedResponse { status, body: body.to_owned(), content_type: "text/plain".to_owned() }),
        ..Default::default()
    };
    let fixed = [path("/robots.txt", 200, "User-agent: *"), path("/old", 410, "")];
    world.forward_as(&[server], |spec| spec.rules[0].paths.extend(fixed)).await;
    let ask = async |request: &str| {
        let answer = world.send(&format!("{request} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")).await;
        let (head, body) = answer.split_once("\r\n\r\n").expect("a body");
        (head[9..12].to_owned(), head.contains("content-type: text/plain"), body.to_owned())
    };
    let robots = |body: &str| ("200".to_owned(), true, body.to_owned());
    assert_eq!(ask("GET /robots.txt").await, robots("User-agent: *"));
    assert_eq!(ask("HEAD /robots.txt").await, robots(""));
    assert_eq!(ask("GET /old/page").await, ("410".to_owned(), false, String::new()));
    assert_eq!(connections.load(Ordering::Relaxed), 0, "none of them was forwarded");
}

#[tokio::test(flavor = "multi_thread")]
async fn path_encodings_cannot_bypass_other_ingress_rules() {
    let (world, (server, connections)) = (start().await, echo("127.0.0.1:0", 99).await);
    let backend = v1::IngressBackend { service_name: "web".to_owned(), port: server.port().into(), weight: None };
    let ingress = |name: &str, path: &str| {
        let path = v1::IngressPath { path: path.to_owned(), backend: Some(backend.clone()), ..Default::default() };
        let rule = v1::IngressRule { host: String::new(), paths: vec![path] };
        v1::IngressSpec { name: name.to_owned(), rules: vec![rule], ..Default::default() }
    };
    let admin = v1::IngressSpec { basic_auth_secret: "users".to_owned(), ..ingress("admin", "/admin") };
    world.apply(vec![admin, ingress("site", "/")], vec![service("web", &[server])]).await;
    let status = async |path: &str| {
        let answer = world.send(&format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")).await;
        answer[9..12].to_owned()
    };
    assert_eq!(status("/admin/x").await, "401");
    for path in ["//admin/x", "/admin%2Fx", "/admin;a/x", "/%2Fadmin", "/admin%00"] {
        assert_eq!(status(path).await, "400", "{path}");
    }
    assert_eq!(connections.load(Ordering::Relaxed), 0, "none of them was forwarded");
    for path in ["//a", "/a%2Fb", "/a;b"] {
        assert_eq!(status(path).await, "200", "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_matched_by_header_and_method_and_split_by_weight() {
    let world = start().await;
    let answer = |name: &str| format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 1\r\n\r\n{name}");
    let (old, _) = scripted("127.0.0.1:0", "\r\n\r\n", answer("a")).await;
    let (new, _) = scripted("127.0.0.1:0", "\r\n\r\n", answer("b")).await;
    let backend = |name: &str, server: SocketAddr, weight| v1::IngressBackend {
        service_name: name.to_owned(),
        port: server.port().into(),
        weight,
    };
    let split = v1::IngressPath {
        path: "/".to_owned(),
        backends: vec![backend("old", old, Some(3)), backend("new", new, None), backend("none", new, Some(0))],
        ..Default::default()
    };
    let canary = v1::IngressPath {
        path: "/".to_owned(),
        headers: [("x-canary".to_owned(), "1".to_owned())].into(),
        backend: Some(backend("new", new, None)),
        ..Default::default()
    };
    let form = v1::IngressPath {
        path: "/form".to_owned(),
        methods: vec!["POST".to_owned()],
        backend: Some(backend("new", new, None)),
        ..Default::default()
    };
    let rule = |host: &str, paths| v1::IngressRule { host: host.to_owned(), paths };
    let rules = vec![rule("a.example", vec![split, canary]), rule("b.example", vec![form])];
    let spec = v1::IngressSpec { name: "site".to_owned(), rules, ..Default::default() };
    let services = |new: &[SocketAddr]| vec![service("old", &[old]), service("new", new), service("none", new)];
    world.apply(vec![spec.clone()], services(&[new])).await;
    let ask = async |request: &str| {
        let answer = world.send(&format!("{request}\r\nconnection: close\r\n\r\n")).await;
        (answer[9..12].to_owned(), answer.chars().last())
    };
    let of = |name| ("200".to_owned(), Some(name));
    let asked_8_times = async || {
        let mut names = String::new();
        for _ in 0..8 {
            names.extend(ask("GET / HTTP/1.1\r\nhost: a.example").await.1);
        }
        (names.matches('a').count(), names.matches('b').count())
    };
    assert_eq!(asked_8_times().await, (6, 2));
    assert_eq!(ask("GET / HTTP/1.1\r\nhost: a.example\r\nX-Canary: 1").await, of('b'));
    assert_eq!(ask("POST /form HTTP/1.1\r\nhost: b.example\r\ncontent-length: 0").await, of('b'));
    assert_eq!(ask("GET /form HTTP/1.1\r\nhost: b.example").await.0, "404");
    let report = call(&world.control, &v1::IngressControl::default()).await.expect("it answers");
    let requests = |host: &str, service: &str| {
        let is_it = |series: &&v1::Series| {
            let has = |name: &str, value: &str| series.labels.get(name).is_some_and(|known| known == value);
            series.metric == "warren_ingress_requests_total" && has("host", host) && has("backend", service)
        };
        report.series.iter().find(is_it).and_then(|series| series.value.clone())
    };
    assert_eq!(requests("a.example", "old"), Some(v1::series::Value::Counter(6)));
    assert_eq!(requests("a.example", "new"), Some(v1::series::Value::Counter(3)));

    // A service without ready containers gets no requests, nor does one whose only container cannot be reached.
    world.apply(vec![spec.clone()], services(&[])).await;
    assert_eq!(asked_8_times().await, (8, 0));
    world.apply(vec![spec], services(&[SocketAddr::from(([127, 0, 0, 77], new.port()))])).await;
    assert_eq!(asked_8_times().await, (8, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_lead_to_the_right_port() {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 9).await);
    let tls = v1::IngressTls { auto_issue: true, ..Default::default() };
    world.forward_as(&[server], |spec| spec.tls = Some(tls)).await;
    let location = async |host: &str| {
        let answer = world.send(&format!("GET /x HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n")).await;
        answer.lines().find_map(|line| line.strip_prefix("location: ")).expect("a redirect").to_owned()
    };
    let https = format!("https://a.example:{}/x", world.https.port());
    assert_eq!(location(&format!("a.example:{}", world.http.port())).await, https);
    assert_eq!(location("a.example").await, "https://a.example/x", "a load balancer has the usual ports");
    let redirect = v1::IngressRedirect { scheme: "http".to_owned(), ..Default::default() };
    world.forward_as(&[server], |spec| spec.rules[0].paths[0].redirect = Some(redirect)).await;
    assert_eq!(location("a.example:8080").await, "http://a.example:8080/x", "the scheme does not change");
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_are_told_the_stripped_prefix() {
    let (mut world, (server, _)) = (start().await, echo("127.0.0.1:0", 9).await);
    for (trusted, added, expected) in
        [(None, None, "/app"), (Some("127.0.0.1"), None, "/outer/app"), (None, Some("/own"), "/own")]
    {
        world.settings.trusted_proxies = trusted.into_iter().map(str::to_owned).collect();
        let mut spec = ingress("a.example", "/app", server);
        spec.rules[0].paths[0].replace_path = "/".to_owned();
        let added = added.map(|value| ("X-Forwarded-Prefix".to_owned(), value.to_owned()));
        spec.request_headers.get_or_insert_default().add.extend(added);
        world.apply(vec![spec], vec![service("web", &[server])]).await;
        let answer = world.send(&GET.replace("/ HTTP/1.1", "/app/docs HTTP/1.1\r\nx-forwarded-prefix: /outer/")).await;
        let prefixes: Vec<_> = answer.lines().filter_map(|line| line.strip_prefix("x-forwarded-prefix: ")).collect();
        assert_eq!(prefixes, [expected], "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_awaits_its_certificate_is_not_served_over_http() {
    let (mut world, (server, _)) = (start().await, echo("127.0.0.1:0", 9).await);
    let made = rcgen::generate_simple_self_signed(vec!["a.example".to_owned()]).expect("a certificate");
    world.settings.secrets.insert("site".to_owned(), (made.cert.pem() + &made.signing_key.serialize_pem()).into());
    for host in ["a.example", "b.example"] {
        let tls = Some(v1::IngressTls { secret_name: "site".to_owned(), auto_issue: true, ..Default::default() });
        let spec = v1::IngressSpec { tls, ..ingress(host, "/", server) };
        world.apply(vec![spec], vec![service("web", &[server])]).await;
        let answer = world.send(&GET.replace("a.example", host)).await;
        assert!(answer.starts_with("HTTP/1.1 308"), "{host}: {answer}");
    }
}
