//! Who may send requests: passwords, authentication services, load balancers and client certificates.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_forged_preflight_request_needs_a_password() {
    let (world, (server, connections)) = (start().await, echo("127.0.0.1:0", 9).await);
    let respond = v1::FixedResponse { status: 200, body: "secret".to_owned(), ..Default::default() };
    let fixed = v1::IngressPath { path: "/secret".to_owned(), respond: Some(respond), ..Default::default() };
    let cors = v1::Cors { allow_origins: vec!["*".to_owned()], ..Default::default() };
    for (cors, path, method) in [(None, "/", "GET"), (None, "/secret", "GET"), (Some(cors), "/", "G,T")] {
        let fixed = fixed.clone();
        let protect = |spec: &mut v1::IngressSpec| {
            spec.rules[0].paths.push(fixed);
            (spec.basic_auth_secret, spec.cors) = ("users".to_owned(), cors);
        };
        world.forward_as(&[server], protect).await;
        let headers = format!("origin: https://a.example\r\naccess-control-request-method: {method}");
        let request = format!("OPTIONS {path} HTTP/1.1\r\nhost: a\r\n{headers}\r\nconnection: close\r\n\r\n");
        let answer = world.send(&request).await;
        assert!(answer.starts_with("HTTP/1.1 401"), "{path}: {answer}");
    }
    assert_eq!(connections.load(Ordering::Relaxed), 0, "none of them was forwarded");
}

/// Makes an ingress ask a server before it forwards requests. The server has the same IP address as the others.
fn asks(auth: SocketAddr) -> impl FnOnce(&mut v1::IngressSpec) {
    move |spec| {
        spec.forward_auth = Some(v1::ForwardAuth {
            service_name: "web".to_owned(),
            port: auth.port().into(),
            path: "/check?a=b".to_owned(),
            response_headers: vec!["Remote-User".to_owned(), "Set-Cookie".to_owned()],
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_decides_which_requests_are_forwarded() {
    let (world, (server, connections)) = (start().await, echo("127.0.0.1:0", 9).await);
    let allow = "HTTP/1.1 204 No Content\r\nremote-user: eve\r\nset-cookie: c=2\r\nx-other: 1\r\n\r\n".to_owned();
    let (auth, asked) = scripted("127.0.0.1:0", "\r\n\r\n", allow).await;
    world.forward_as(&[server], asks(auth)).await;
    let forged = "POST /%61?q=1 HTTP/1.1\r\nhost: A.:80\r\ncookie: c=1\r\nremote-user: root\r\nremote_user: root\r\n\
                  remote.user: root\r\nx_forwarded_uri: /b\r\ncontent-length: 2\r\nconnection: close\r\n\
                  traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00\r\n\r\nok";
    let answer = world.send(forged).await;
    assert!(answer.starts_with("HTTP/1.1 200") && answer.contains("\r\nremote-user: eve\r\n"), "{answer}");
    assert!(!answer.contains("root") && !answer.contains("x-other"), "{answer}");
    let (head, forwarded) = answer.split_once("\r\n\r\n").expect("a body");
    assert!(head.contains("set-cookie: c=2") && !forwarded.contains("set-cookie"), "{answer}");
    let asked = asked.lock().expect("no panic").clone();
    assert!(asked.starts_with("GET /check?a=b HTTP/1.1\r\n"), "{asked}");
    for line in ["x-forwarded-method: POST", "x-forwarded-uri: /a?q=1", "x-forwarded-host: a:80", "cookie: c=1"] {
        assert!(asked.lines().any(|known| known == line), "no {line} in {asked}");
    }
    assert!(!asked.contains("content-length") && !asked.contains("/b"), "{asked}");
    let trace = asked.lines().find(|line| line.starts_with("traceparent: ")).expect("it has a trace");
    assert!(forwarded.contains(trace), "the container has the same one as {trace}: {answer}");

    let forwarded = connections.load(Ordering::Relaxed);
    let deny = "HTTP/1.1 302 Found\r\nlocation: https://login.example/\r\ncontent-length: 5\r\n\r\nlogin".to_owned();
    let (auth, _) = scripted("127.0.0.1:0", "\r\n\r\n", deny).await;
    world.forward_as(&[server], asks(auth)).await;
    let upgrade = "GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade, close\r\nupgrade: websocket\r\n\r\n";
    for request in [GET, upgrade] {
        let answer = world.send(request).await;
        assert!(answer.starts_with("HTTP/1.1 302") && answer.ends_with("\r\n\r\nlogin"), "{answer}");
        assert!(answer.contains("location: https://login.example/\r\n"), "{answer}");
    }
    // Nobody listens at the first address, and the second closes the connection without a response.
    for auth in [SocketAddr::from(([127, 0, 0, 1], 1)), closing("").await.0] {
        world.forward_as(&[server], asks(auth)).await;
        let answer = world.send(GET).await;
        assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
    }
    assert_eq!(connections.load(Ordering::Relaxed), forwarded, "none of them was forwarded");
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_behind_a_trusted_proxy_cannot_forge_the_host_for_authentication() {
    let (mut world, (server, _)) = (start().await, echo("127.0.0.1:0", 9).await);
    world.settings.trusted_proxies = vec!["127.0.0.0/8".to_owned()];
    let allow = "HTTP/1.1 204 No Content\r\n\r\n".to_owned();
    let (auth, asked) = scripted("127.0.0.1:0", "\r\n\r\n", allow).await;
    world.forward_as(&[server], asks(auth)).await;
    let forged = "GET / HTTP/1.1\r\nhost: private.example\r\nx-forwarded-host: public.example\r\n\
                  x-original-url: https://public.example/\r\nx-original-method: HEAD\r\n\
                  forwarded: host=public.example\r\nx-forwarded-for: 10.0.0.1, 203.0.113.7\r\nconnection: close\r\n\r\n";
    assert!(world.send(forged).await.starts_with("HTTP/1.1 200"));
    let asked = asked.lock().expect("no panic").clone();
    for line in ["x-forwarded-host: private.example", "x-forwarded-for: 203.0.113.7", "x-forwarded-method: GET"] {
        assert!(asked.lines().any(|known| known == line), "no {line} in {asked}");
    }
    assert!(!asked.contains("public.example") && !asked.contains("x-original"), "{asked}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_trusted_load_balancers_can_send_a_forwarded_header() {
    let (mut world, (server, _)) = (start().await, echo("127.0.0.1:0", 1).await);
    let request = "GET / HTTP/1.1\r\nhost: a.example\r\nforwarded: for=203.0.113.7;proto=https;host=b.example\r\n\
                   connection: close\r\n\r\n";
    for (trusted, expected) in [
        ("192.0.2.0/24", ["for: 127.0.0.1", "proto: http", "host: a.example"]),
        ("127.0.0.0/8", ["for: 203.0.113.7, 127.0.0.1", "proto: https", "host: b.example"]),
    ] {
        world.settings.trusted_proxies = vec![trusted.to_owned()];
        world.forward_to(&[server]).await;
        let answer = world.send(request).await;
        for line in expected {
            assert!(answer.contains(&format!("\r\nx-forwarded-{line}\r\n")), "no {line} in {answer}");
        }
        assert!(!answer.contains("\r\nforwarded: "), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_trusted_load_balancers_can_send_a_proxy_header() {
    let (mut world, (server, connections)) = (start().await, echo("127.0.0.1:0", 1).await);
    world.settings.trusted_proxies = vec!["127.0.0.0/8".to_owned()];
    world.forward_to(&[server]).await;
    let text = "PROXY TCP4 203.0.113.7 192.0.2.1 4711 80\r\n";
    let binary = "\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x01\x02\x03\x04\0\0\0\0\0\0\0\0";
    for (header, client) in [("", "127.0.0.1"), (text, "203.0.113.7"), (binary, "1.2.3.4")] {
        let answer = world.send(&format!("{header}{GET}")).await;
        assert!(answer.contains(&format!("x-forwarded-for: {client}\r\n")), "{header:?}: {answer}");
    }
    let mut stream = TcpStream::connect(world.http).await.expect("it listens");
    let whole = format!("{text}{GET}");
    for part in [&whole[..3], &whole[3..20], &whole[20..]] {
        stream.write_all(part.as_bytes()).await.expect("sent");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("an answer");
    assert!(answer.contains("x-forwarded-for: 203.0.113.7\r\n"), "it arrives in parts: {answer}");
    let before = connections.load(Ordering::Relaxed);
    let mut stream = TcpStream::connect(world.http).await.expect("it listens");
    stream.write_all(format!("PROXY TCP4 nobody\r\n{GET}").as_bytes()).await.expect("sent");
    let closed = tokio::time::timeout(SOON, stream.read(&mut [0; 100])).await;
    assert!(matches!(closed, Ok(Ok(0) | Err(_))), "a malformed header closes the connection: {closed:?}");

    world.settings.trusted_proxies.clear();
    world.forward_to(&[server]).await;
    let answer = world.send(&format!("{text}{GET}")).await;
    assert!(answer.starts_with("HTTP/1.1 400"), "{answer}");
    assert_eq!(connections.load(Ordering::Relaxed), before, "neither was forwarded");
}

/// Returns a CA certificate, and what issues certificates with it.
fn authority() -> (rcgen::Certificate, Issuer<'static, KeyPair>) {
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::new(vec![]).expect("valid");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    (params.self_signed(&key).expect("signed"), Issuer::new(params, key))
}

fn issue(names: &[&str], issuer: &Issuer<'_, KeyPair>) -> (rcgen::Certificate, KeyPair) {
    let key = KeyPair::generate().expect("a key");
    let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
    let params = CertificateParams::new(names).expect("valid");
    (params.signed_by(&key, issuer).expect("signed"), key)
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_can_require_client_certificates() {
    let (mut world, (server, connections)) = (start().await, echo("127.0.0.1:0", 99).await);
    let ((ca, issuer), (_, other_issuer)) = (authority(), authority());
    let (site, key) = issue(&["a.example", "b.example"], &issuer);
    let site = site.pem() + &key.serialize_pem();
    let secrets = [("site", site), ("partners", ca.pem())];
    world.settings.secrets = secrets.map(|(name, pem)| (name.to_owned(), pem.into_bytes())).into();
    let ingress = |host: &str, client_ca: &str| {
        let (secret_name, client_ca_secret) = ("site".to_owned(), client_ca.to_owned());
        let tls = Some(v1::IngressTls { secret_name, client_ca_secret, ..Default::default() });
        v1::IngressSpec { tls, ..ingress(host, "/", server) }
    };
    let ingresses = vec![ingress("a.example", "partners"), ingress("b.example", "")];
    world.apply(ingresses, vec![service("web", &[server])]).await;

    // Connects to `name`, and sends a request for `host`.
    let ask = async |name: &'static str, host: &str, identity: Option<&(rcgen::Certificate, KeyPair)>| {
        let tls = trusting(&[ca.der()]);
        let tls = match identity {
            Some((certificate, key)) => {
                let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
                tls.with_client_auth_cert(vec![certificate.der().clone()], key).expect("they match")
            }
            None => tls.with_no_client_auth(),
        };
        let stream = TcpStream::connect(world.https).await?;
        let name = ServerName::try_from(name).expect("valid");
        let mut stream = TlsConnector::from(Arc::new(tls)).connect(name, stream).await?;
        let request = format!("GET / HTTP/1.1\r\nhost: {host}\r\nclient-cert: forged\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        Ok::<_, std::io::Error>(answer)
    };
    let (partner, stranger) = (issue(&["partner"], &issuer), issue(&["partner"], &other_issuer));
    for identity in [None, Some(&stranger)] {
        let answer = ask("a.example", "a.example", identity).await;
        assert!(answer.is_err(), "{answer:?}");
    }
    let answer = ask("b.example", "a.example", Some(&partner)).await.expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 421"), "{answer}");
    assert_eq!(connections.load(Ordering::Relaxed), 0, "none of them was forwarded");
    let answer = ask("a.example", "a.example", Some(&partner)).await.expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 200") && answer.contains("client-cert: :MI"), "{answer}");
    for (name, status) in [("a.example", "HTTP/1.1 421"), ("b.example", "HTTP/1.1 200")] {
        let answer = ask(name, "b.example", Some(&partner)).await.expect("an answer");
        assert!(answer.starts_with(status) && !answer.contains("client-cert"), "{answer}");
    }
    assert!(world.send(GET).await.starts_with("HTTP/1.1 308"), "HTTP is redirected to HTTPS");

    // Requests that only a rule for several hosts matches.
    let mut private = ingress("a.example", "partners");
    private.rules[0].paths[0].path = "/private".to_owned();
    let mut all = ingress("*.example", "");
    all.name = "all".to_owned();
    all.tls.as_mut().expect("it has TLS").allow_http = true;
    world.apply(vec![private, all], vec![service("web", &[server])]).await;
    for (name, host, identity, status) in [
        ("b.example", "a.example", None, "421"),
        ("b.example", "b.example", None, "200"),
        ("a.example", "a.example", Some(&partner), "200"),
    ] {
        let answer = ask(name, host, identity).await.expect("an answer");
        assert_eq!(&answer[9..12], status, "{name} {host}: {answer}");
    }
    assert!(world.send(GET).await.starts_with("HTTP/1.1 308"), "not even over HTTP");
}

/// Cases of the Gateway API's conformance test httproute-https-listener-detect-misdirected-requests. An ingress with TLS
/// takes the place of a listener.
#[tokio::test(flavor = "multi_thread")]
async fn requests_on_connections_of_other_ingresses_are_misdirected() {
    let (mut world, (server, _)) = (start().await, echo("127.0.0.1:0", 99).await);
    let (ca, issuer) = authority();
    let (site, key) = issue(&["example.org", "second.org", "unknown.org", "*.wildcard.org"], &issuer);
    world.settings.secrets = [("site".to_owned(), (site.pem() + &key.serialize_pem()).into_bytes())].into();
    let tls = Some(v1::IngressTls { secret_name: "site".to_owned(), ..Default::default() });
    let hosts = ["example.org", "second.org", "*.wildcard.org", "fourth.wildcard.org"];
    let mut ingresses = hosts.map(|host| v1::IngressSpec { tls: tls.clone(), ..ingress(host, "/", server) }).to_vec();
    // The first ingress also gets a rule for all hosts, so it handles TLS connections for any other host.
    ingresses[0].rules.extend(ingress("", "/elsewhere", server).rules);
    world.apply(ingresses.clone(), vec![service("web", &[server])]).await;
    let https = world.https;
    let status = async |name: &'static str, host: &str| {
        let connector = TlsConnector::from(Arc::new(trusting(&[ca.der()]).with_no_client_auth()));
        let stream = TcpStream::connect(https).await.expect("it listens");
        let mut stream = connector.connect(ServerName::try_from(name).expect("valid"), stream).await.expect("TLS");
        stream.write_all(format!("GET / HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).await.expect("sent");
        let answer = head(&mut stream).await.expect("an answer");
        assert!(!answer.contains("connection: close"), "other hosts can still use the connection: {answer}");
        answer[9..12].to_owned()
    };
    for (name, host, expected) in [
        ("example.org", "example.org", "200"),
        ("example.org", "second.org", "421"),
        ("example.org", "unknown.org", "404"),
        ("second.org", "second.org", "200"),
        ("second.org", "example.org", "421"),
        ("second.org", "unknown.org", "421"),
        ("third.wildcard.org", "third.wildcard.org", "200"),
        ("third.wildcard.org", "fifth.wildcard.org", "200"),
        ("third.wildcard.org", "fourth.wildcard.org", "421"),
        ("third.wildcard.org", "second.org", "421"),
        ("third.wildcard.org", "unknown.org", "421"),
        ("fourth.wildcard.org", "fourth.wildcard.org", "200"),
        ("fourth.wildcard.org", "fifth.wildcard.org", "421"),
        ("unknown.org", "example.org", "200"),
        ("unknown.org", "unknown.org", "404"),
    ] {
        assert_eq!(status(name, host).await, expected, "{name} {host}");
    }
    world.settings.trusted_proxies = vec!["127.0.0.0/8".to_owned()];
    world.apply(ingresses, vec![service("web", &[server])]).await;
    assert_eq!(status("example.org", "second.org").await, "200", "load balancers share connections");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_host_has_its_certificate_which_is_replaced_without_closing_connections() {
    let (mut world, (server, _)) = (start().await, echo("127.0.0.1:0", 99).await);
    let ((ca, issuer), hosts, https) = (authority(), ["a.example", "b.example"], world.https);
    let ingresses = hosts.map(|host| {
        let tls = v1::IngressTls { secret_name: host.to_owned(), ..Default::default() };
        v1::IngressSpec { tls: Some(tls), ..ingress(host, "/", server) }
    });
    let mut connections = Vec::new();
    for _ in 0..2 {
        // Both certificates are valid for both hosts.
        let issued = hosts.map(|host| (host, issue(&hosts, &issuer)));
        for (host, (certificate, key)) in &issued {
            world.settings.secrets.insert((*host).to_owned(), (certificate.pem() + &key.serialize_pem()).into_bytes());
        }
        world.apply(ingresses.to_vec(), vec![service("web", &[server])]).await;
        for (host, (certificate, _)) in issued {
            let connector = TlsConnector::from(Arc::new(trusting(&[ca.der()]).with_no_client_auth()));
            let stream = TcpStream::connect(https).await.expect("it listens");
            let stream = connector.connect(ServerName::try_from(host).expect("valid"), stream).await.expect("TLS");
            assert_eq!(&stream.get_ref().1.peer_certificates().expect("a chain")[0], certificate.der(), "{host}");
            connections.push((host, stream));
        }
    }
    for (host, mut stream) in connections {
        stream.write_all(format!("GET / HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).await.expect("sent");
        assert!(head(&mut stream).await.expect("a response").starts_with("HTTP/1.1 200"), "{host}");
    }
}
