//! HTTP/2 and gRPC, with the programs in `drivers`.

use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use super::*;

#[test]
fn calls_between_grpcio_and_grpc_js_are_counted_and_timed() {
    let observed = Observed::new("requests-grpc");
    // On one CPU, no segment overtakes another.
    let cpu = rustix::thread::sched_getcpu();
    let [python, node] = ["calls.py", "calls.cjs"].map(|file| format!("taskset -c {cpu} {}", driver(file)));
    for (port, server, client) in [(7001, &python, &node), (7002, &node, &python)] {
        let _server = observed.serve(port, &format!("exec {server} serve {port}"));
        let call = |arguments: &str| {
            observed.added("http2", || observed.run(&format!("{client} 127.0.0.1:{port} {arguments}")))
        };
        for (arguments, ok, rejected) in
            [("ok 1000 100", 1000, 0), ("large 40 1", 40, 0), ("fail 40 1", 40, 40), ("fail-late 200 100", 200, 200)]
        {
            assert_eq!(call(arguments), [[ok, 0, 0, 0, rejected]; 2], "{client} {arguments}");
        }
        until("the times are within 10 % of the client's own", || {
            let timed = || ENDS.map(|end| seconds(&observed.world.agent_metrics(), end));
            let before = timed();
            let own: f64 =
                observed.run(&format!("{client} 127.0.0.1:{port} slow 200 100")).trim().parse().expect("seconds");
            timed().iter().zip(before).all(|(after, before)| (after - before - own).abs() < own / 10.0).then_some(())
        });

        // The server knows the deadline too, and may be first to end the call.
        let given_up = || observed.totals("http2").map(|[_, _, unanswered, _, rejected]| unanswered + rejected);
        let expected = given_up().map(|before| before + 100);
        call("hang 100 100");
        until("the calls that hung are counted", || (given_up() == expected).then_some(()));
    }
    assert_eq!(observed.world.agent_metrics().sum("warren_probe_events_lost_total", &["probe=\"requests\""]), 0.0);
}

#[test]
fn calls_of_tonic_are_counted_and_a_subscription_once() {
    let observed = Observed::new("requests-tonic");
    let calls = async {
        let (_reporter, health) = tonic_health::server::health_reporter();
        let incoming = tonic::transport::server::TcpIncoming::bind(([127, 0, 0, 1], 7000).into()).expect("a free port");
        tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(health, incoming));
        let channel = tonic::transport::Channel::from_static("http://127.0.0.1:7000").connect().await;
        let mut client = HealthClient::new(channel.expect("it listens"));
        let mut events = client.watch(HealthCheckRequest::default()).await.expect("accepted").into_inner();
        assert!(events.message().await.expect("open").is_some());
        for service in ["", "missing", ""] {
            let check = async |_| client.clone().check(HealthCheckRequest { service: service.into() }).await.is_ok();
            assert_eq!(futures::future::join_all((0..100).map(check)).await, [service.is_empty(); 100]);
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let added = observed.added("http2", || observed.workload.run(|| runtime.block_on(calls)));
    assert_eq!(added, [[301, 0, 0, 0, 100]; 2]);
}

#[test]
fn requests_of_h2load_are_counted_by_their_status() {
    const CONFIG: &str = "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
        http { access_log off; keepalive_requests 100000; server { listen 80 http2; root .;
            location /empty { return 200; } location /forbidden { return 403; } location /busy { return 503; }
        } }";
    let observed = Observed::new("requests-h2load");
    fs::write(observed.world.path("nginx.conf"), CONFIG).expect("writable");
    fs::write(observed.world.path("large"), [0; 50_000]).expect("writable");
    let _nginx = observed.serve(80, "exec nginx -c nginx.conf -p $PWD");
    let load = "h2load -n 5000 -c 2 -m 100 http://127.0.0.1/large /empty /missing /forbidden /busy";
    let added = observed.added("http2", || observed.run(load));
    for counts in added {
        let expected = [3000..=4000, 750..=1000, 0..=0, 0..=1000, 1500..=2000];
        assert!(expected.iter().zip(&counts).all(|(range, count)| range.contains(count)), "{added:?}");
    }
    // Even loopback reorders segments, when two CPUs send them.
    until("all are counted or missed", || {
        let counted: u32 = observed.totals("http2").iter().flat_map(|counts| &counts[..4]).sum();
        let missed =
            observed.world.agent_metrics().sum("warren_probe_events_lost_total", &["reason=\"frames_missed\""]);
        (counted + missed as u32 == 2 * 5000).then_some(())
    });
}

#[test]
fn streams_that_hang_or_lose_their_server_are_unanswered() {
    let observed = Observed::new("requests-streams");
    let listener = observed.workload.run(|| TcpListener::bind("127.0.0.1:80").expect("a free port"));
    let client = observed.workload.run(|| TcpStream::connect("127.0.0.1:80").expect("it listens"));
    let (server, _) = listener.accept().expect("a client");
    pass(&client, &server, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    let get = [0, 0, 1, 1, 5, 0, 0, 0, 1, 0x82];
    let call = |id| [0, 0, 1, 1, 4, 0, 0, 0, id, 0x83, 0, 0, 5, 0, 1, 0, 0, 0, id, 0, 0, 0, 0, 0];
    let refusal = [0, 0, 4, 3, 0, 0, 0, 0, 3, 0, 0, 0, 7];
    pass(&client, &server, &get);
    pass(&client, &server, &call(3));
    until("both are overdue", || {
        (observed.world.agent_metrics().sum("warren_tcp_requests_overdue", &[]) == 2.0).then_some(())
    });
    assert_eq!(observed.totals("http2"), [[0, 0, 1, 0, 0]; 2], "the call may be a subscription");
    pass(&server, &client, &refusal);
    pass(&client, &server, &call(5));
    drop(server);
    assert_eq!((&client).read(&mut [0]).expect("closed"), 0);
    drop(client);
    until("the call is cut off", || (observed.totals("http2") == [[0, 0, 2, 0, 0]; 2]).then_some(()));
}
