//! Which container gets a request.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn requests_above_the_limit_of_a_container_go_to_another_one() {
    let world = start().await;
    let (busy, received) = scripted("127.0.0.1:0", "never", String::new()).await;
    let limited = |spec: &mut v1::IngressSpec| spec.max_concurrent_requests = 1;
    world.forward_as(&[busy], limited).await;
    let mut waiting = TcpStream::connect(world.http).await.expect("it listens");
    waiting.write_all(GET.as_bytes()).await.expect("sent");
    until("the first request arrives", async || !received.lock().expect("no panic").is_empty()).await;
    let answer = world.send(GET).await;
    assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("retry-after: 1\r\n"), "{answer}");

    let (idle, _) = echo(&format!("127.0.0.2:{}", busy.port()), 99).await;
    world.forward_as(&[busy, idle], limited).await;
    for _ in 0..4 {
        assert!(world.send(GET).await.starts_with("HTTP/1.1 200"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sticky_sessions_keep_their_container_while_it_exists() {
    let world = start().await;
    let answer = |name: &str| format!("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{name}");
    let (first, _) = scripted("127.0.0.1:0", "\r\n\r\n", answer("a")).await;
    let (second, _) = scripted(&format!("127.0.0.2:{}", first.port()), "\r\n\r\n", answer("b")).await;
    let sticky = |spec: &mut v1::IngressSpec| spec.set_balancing(v1::Balancing::Cookie);
    world.forward_as(&[first, second], sticky).await;
    let ask = async |cookie: &str| {
        let request = format!("GET / HTTP/1.1\r\nhost: a\r\ncookie: x=1; {cookie}\r\nconnection: close\r\n\r\n");
        let answer = world.send(&request).await;
        let set = answer.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
        (answer.chars().last().expect("a body"), set.map(str::to_owned))
    };
    let (own, cookie) = ask("y=2").await;
    let cookie = cookie.expect("a new session gets a cookie");
    for _ in 0..6 {
        assert_eq!(ask(&cookie).await, (own, None));
    }
    let other = if own == 'a' { second } else { first };
    world.forward_as(&[other], sticky).await;
    let (now, next) = ask(&cookie).await;
    assert!(now != own && next.is_some_and(|next| next != cookie), "it has another one");
}

#[tokio::test(flavor = "multi_thread")]
async fn services_that_share_a_host_keep_their_sticky_sessions() {
    let (world, (web, _), (api, _)) = (start().await, echo("127.0.0.1:0", 9).await, echo("127.0.0.1:0", 9).await);
    let path = |path: &str, name: &str, server: SocketAddr| v1::IngressPath {
        path: path.to_owned(),
        backend: Some(v1::IngressBackend { service_name: name.to_owned(), port: server.port().into(), weight: None }),
        ..Default::default()
    };
    let rule = v1::IngressRule { host: String::new(), paths: vec![path("/", "web", web), path("/api", "api", api)] };
    let mut spec = v1::IngressSpec { name: "site".to_owned(), rules: vec![rule], ..Default::default() };
    spec.set_balancing(v1::Balancing::Cookie);
    world.apply(vec![spec], vec![service("web", &[web]), service("api", &[api])]).await;
    // A browser replaces cookies by their name.
    let mut cookies = BTreeMap::<String, String>::new();
    for (path, is_new) in [("/", true), ("/api", true), ("/", false), ("/api", false)] {
        let sent: Vec<_> = cookies.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let headers = format!("host: a\r\ncookie: {}\r\nconnection: close", sent.join("; "));
        let answer = world.send(&format!("GET {path} HTTP/1.1\r\n{headers}\r\n\r\n")).await;
        let set = answer.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next()?.split_once('='));
        assert_eq!(set.is_some(), is_new, "{path}: {answer}");
        cookies.extend(set.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sticky_sessions_outlive_a_request_that_another_container_gets() {
    let world = start().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let own = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        for status in ["200 OK", "503 Service Unavailable", "200 OK"] {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            head(&mut stream).await.expect("a request");
            let answer = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 3\r\n\r\nown");
            stream.write_all(answer.as_bytes()).await.expect("sent");
        }
    });
    let (other, _) = echo(&format!("127.0.0.2:{}", own.port()), 9).await;
    let change = |spec: &mut v1::IngressSpec| {
        spec.set_balancing(v1::Balancing::Cookie);
        spec.retry = Some(v1::Retry { codes: vec![503], attempts: 1, ..Default::default() });
    };
    world.forward_as(&[own], change).await;
    let answer = world.send(GET).await;
    let cookie = answer.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
    let cookie = cookie.expect("a new session gets a cookie");
    let request = format!("GET / HTTP/1.1\r\nhost: a\r\ncookie: {cookie}\r\nconnection: close\r\n\r\n");
    world.forward_as(&[own, other], change).await;
    let answer = world.send(&request).await;
    assert!(answer.starts_with("HTTP/1.1 200") && !answer.ends_with("own"), "{answer}");
    assert!(!answer.contains("set-cookie"), "{answer}");
    let answer = world.send(&request).await;
    assert!(answer.ends_with("own"), "{answer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_container_gets_fewer_requests() {
    let world = start().await;
    let (busy, received) = scripted("127.0.0.1:0", "never", String::new()).await;
    let (idle, _) = echo(&format!("127.0.0.2:{}", busy.port()), 99).await;
    let least = |spec: &mut v1::IngressSpec| spec.set_balancing(v1::Balancing::LeastRequests);
    world.forward_as(&[busy, idle], least).await;
    // Requests follow each other until one waits for the busy container, which does not respond.
    let _waiting = loop {
        let mut stream = TcpStream::connect(world.http).await.expect("it listens");
        stream.write_all(GET.as_bytes()).await.expect("sent");
        let _ = tokio::time::timeout(Duration::from_secs(1), head(&mut stream)).await;
        if !received.lock().expect("no panic").is_empty() {
            break stream;
        }
    };
    for _ in 0..6 {
        assert!(world.send(GET).await.starts_with("HTTP/1.1 200"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_prefer_its_own_containers() {
    let (mut world, (here, local)) = (start().await, echo("127.0.0.1:0", 1).await);
    let (there, remote) = echo(&format!("127.0.0.2:{}", here.port()), 1).await;
    world.settings.node_id = "own".to_owned();
    let mut web = service("web", &[here, there]);
    web.endpoints[0].node_id = "own".to_owned();
    let spec = v1::IngressSpec { prefer_same_node: true, ..ingress("a.example", "/", here) };
    world.apply(vec![spec.clone()], vec![web.clone()]).await;
    for _ in 0..4 {
        assert!(world.send(GET).await.starts_with("HTTP/1.1 200"));
    }
    assert_eq!([&local, &remote].map(|connections| connections.load(Ordering::Relaxed)), [4, 0]);
    web.endpoints[0].healthy = false;
    world.apply(vec![spec], vec![web]).await;
    assert!(world.send(GET).await.starts_with("HTTP/1.1 200"));
    assert_eq!(remote.load(Ordering::Relaxed), 1);
}
