//! Traffic during deployments: weights, switches, and the counts by container.

use super::*;

/// Returns the service `web` with the containers `old` and `new`, of which the latter has this weight.
fn deploying(old: SocketAddr, new: SocketAddr, weight: u32) -> Vec<v1::ServiceEntry> {
    let mut web = service("web", &[old, new]);
    for (endpoint, (id, revision, weight)) in
        web.endpoints.iter_mut().zip([("old", 1, 100 - weight), ("new", 2, weight)])
    {
        (endpoint.container_id, endpoint.slot, endpoint.revision) = (id.to_owned(), 1, revision);
        (endpoint.weight, endpoint.healthy) = (Some(weight), weight > 0);
    }
    vec![web]
}

fn response(status: &str, body: &str) -> String {
    format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// Returns a container's numbers of requests, failures and latencies.
async fn counts(world: &World, container: &str) -> [u64; 3] {
    let request = v1::IngressControl { sample_services: vec!["web".to_owned()], ..Default::default() };
    let samples = call(&world.control, &request).await.expect("it answers").samples;
    let sample = samples.iter().find(|sample| sample.container_id == container).expect("a sample");
    let requests = sample.requests.expect("counted");
    [requests.count, requests.failures, sample.latency_buckets.values().sum()]
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_count_across_changes_of_the_weight() {
    // The old container closes each connection unannounced, which is no failure.
    let (world, (old, _)) = (start().await, echo("127.0.0.1:0", 1).await);
    let (new, _) = scripted(&format!("127.0.0.2:{}", old.port()), "\r\n\r\n", response("500 Error", "")).await;
    let retry = Some(v1::Retry { codes: vec![500], attempts: 1, ..Default::default() });
    let spec = v1::IngressSpec { retry, ..ingress("a.example", "/", old) };
    for weight in [2, 0, 3] {
        world.apply(vec![spec.clone()], deploying(old, new, weight)).await;
        for _ in 0..100 {
            assert!(world.send(GET).await.starts_with("HTTP/1.1 200"), "retries hide the failures from clients");
        }
    }
    assert_eq!(counts(&world, "old").await, [300, 0, 300]);
    // An attempt on a closed connection takes a turn, too.
    let [requests, failures, _] = counts(&world, "new").await;
    assert!((5..=10).contains(&requests) && failures == requests, "{failures} of {requests}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_connection_and_an_abandoned_request_are_failures() {
    let (world, (old, received)) = (start().await, scripted("127.0.0.1:0", "never", String::new()).await);
    let (new, spec) = (SocketAddr::from(([127, 0, 0, 2], old.port())), ingress("a.example", "/", old));
    world.apply(vec![spec.clone()], deploying(old, new, 100)).await;
    assert!(world.send(GET).await.starts_with("HTTP/1.1 503"), "no retry goes to a container of weight 0");
    assert_eq!(counts(&world, "new").await, [1, 1, 0]);
    world.apply(vec![spec], deploying(old, new, 0)).await;
    let mut client = TcpStream::connect(world.http).await.expect("it listens");
    client.write_all(GET.as_bytes()).await.expect("sent");
    until("the request arrives", async || !received.lock().expect("no panic").is_empty()).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    drop(client);
    until("it is counted", async || counts(&world, "old").await == [1, 1, 0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_switch_moves_sessions_and_lets_requests_in_flight_finish() {
    let world = start().await;
    let (old, received) = scripted("127.0.0.1:0", "<end>", response("200 OK", "old")).await;
    let (new, _) = scripted(&format!("127.0.0.2:{}", old.port()), "<end>", response("200 OK", "new")).await;
    let spec = v1::IngressSpec { balancing: v1::Balancing::Cookie.into(), ..ingress("a.example", "/", old) };
    let post = "POST / HTTP/1.1\r\nhost: a.example\r\nconnection: close\r\ncontent-length: 5";
    world.apply(vec![spec.clone()], deploying(old, new, 0)).await;
    let mut client = TcpStream::connect(world.http).await.expect("it listens");
    client.write_all(format!("{post}\r\n\r\n<").as_bytes()).await.expect("sent");
    until("the request arrives", async || !received.lock().expect("no panic").is_empty()).await;

    world.apply(vec![spec], deploying(old, new, 100)).await;
    let mut answer = String::new();
    client.write_all(b"end>").await.expect("sent");
    client.read_to_string(&mut answer).await.expect("read");
    assert!(answer.ends_with("old"), "{answer}");
    let cookie = answer.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
    let next = world.send(&format!("{post}\r\ncookie: {}\r\n\r\n<end>", cookie.expect("a session"))).await;
    assert!(next.ends_with("new") && next.contains("set-cookie"), "{next}");
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_to_a_tcp_port_are_divided_by_weight() {
    let (world, (old, _)) = (start().await, echo("127.0.0.1:0", 1).await);
    let (new, connections) = echo(&format!("127.0.0.2:{}", old.port()), 1).await;
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let backends = vec![v1::IngressBackend { service_name: "web".to_owned(), port: old.port().into(), weight: None }];
    let tcp = Some(v1::IngressTcp { port: address.port().into(), backends, ..Default::default() });
    world.apply(vec![v1::IngressSpec { tcp, ..Default::default() }], deploying(old, new, 20)).await;
    warren_ingress::control::hand_over(&world.control, listener).await.expect("it answers");
    for _ in 0..100 {
        let mut client = TcpStream::connect(address).await.expect("it listens");
        client.write_all(GET.as_bytes()).await.expect("sent");
        head(&mut client).await.expect("a response");
    }
    assert_eq!(connections.load(Ordering::Relaxed), 20);
}
