//! Clients of an ingress notice neither restarts and upgrades of the agent, nor updates, scaling and drains of the
//! service. And the settings of an ingress, together in one manifest.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use warren_tests::{
    Cli as _, ExternalHost, Requests, Server, Target, World, find, image_name, start_two_nodes, until, until_within,
};

use crate::ingress::serving::curl;

/// Pause between a client's requests.
const PAUSE: Duration = Duration::from_millis(10);

/// Creates the secret `site` with a certificate for all hosts. Returns the file that clients trust.
fn create_certificate(world: &World) -> String {
    let names = vec!["a.example".to_owned(), "b.example".to_owned()];
    let made = rcgen::generate_simple_self_signed(names).expect("a certificate");
    let (pem, trusted) = (world.path("site.pem"), world.path("ca.pem"));
    fs::write(&trusted, made.cert.pem()).expect("writable");
    fs::write(&pem, made.cert.pem() + &made.signing_key.serialize_pem()).expect("writable");
    let _ = world.warren(&["secret", "create", "site", &pem.display().to_string()]).succeeded();
    trusted.display().to_string()
}

/// Applies objects, each with its kind, name and spec, and waits until the services are ready.
fn apply_objects(world: &World, objects: &[(&str, &str, Value)]) {
    let documents = objects.iter().map(|(kind, name, spec)| {
        json!({"apiVersion": "warren.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}).to_string()
    });
    let _ = world.apply(&documents.collect::<Vec<_>>().join("\n---\n"), &["--wait"]).succeeded();
}

/// Spec of a service that runs `upstream.py`. The image has no Python: it uses that of this machine.
fn upstream() -> Value {
    let libraries = "/machine/lib/x86_64-linux-gnu";
    let loader = format!("{libraries}/ld-linux-x86-64.so.2");
    json!({
        "image": image_name(),
        "command": [loader, "--library-path", libraries, "/machine/bin/python3", "-c", include_str!("upstream.py")],
        "env": {"PYTHONHOME": "/machine"},
        "volumes": ["/usr:/machine:ro"],
        "secrets": ["site"],
        "ports": [{"containerPort": 8000}, {"containerPort": 8443}],
    })
}

/// A WebSocket that the server echoes.
struct WebSocket(TcpStream);

impl WebSocket {
    fn open() -> Self {
        let mut stream = TcpStream::connect("127.0.0.1:80").expect("it listens");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("set");
        // The key, and the answer to it, are the example of RFC 6455, section 1.3.
        let request = "GET /echo HTTP/1.1\r\nHost: a.example\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                       Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
        stream.write_all(request.as_bytes()).expect("sent");
        let (mut head, mut byte) = (Vec::new(), [0]);
        while !head.ends_with(b"\r\n\r\n") {
            stream.read_exact(&mut byte).expect("an answer");
            head.push(byte[0]);
        }
        let head = String::from_utf8_lossy(&head);
        assert!(head.starts_with("HTTP/1.1 101") && head.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="), "{head}");
        Self(stream)
    }

    /// Sends a text of up to 125 bytes, and waits for its echo.
    fn echo(&mut self, text: &str) {
        const MASK: [u8; 4] = [1, 2, 3, 4];
        let length = u8::try_from(text.len()).expect("a short text");
        let mut frame = vec![0x81, 0x80 | length];
        frame.extend(MASK);
        frame.extend(text.bytes().zip(MASK.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        self.0.write_all(&frame).unwrap_or_else(|error| panic!("{text}: {error}"));
        let mut answer = vec![0; 2 + text.len()];
        self.0.read_exact(&mut answer).unwrap_or_else(|error| panic!("{text}: {error}"));
        assert_eq!(String::from_utf8_lossy(&answer[2..]), text);
    }
}

/// Waits until these clients have got more answers.
fn wait_for_answers(requests: &Requests) {
    let before = requests.answered();
    until("requests are answered", || (requests.answered() >= before + 10).then_some(()));
}

/// Starts the agent, and waits until it has found or started the ingress.
fn start_agent(world: &mut World) {
    world.start_agent(&[]);
    world.wait_ready();
    until("the agent has metrics of the ingress", || {
        (world.agent_metrics().sum("warren_ingress_requests_total", &[]) > 0.0).then_some(())
    });
}

#[test]
fn a_new_address_applies_at_the_next_start_of_the_agent() {
    let mut world = World::with_warren("traffic-address");
    create_certificate(&world);
    let paths = json!([{"path": "/", "serviceName": "web", "servicePort": 8000}]);
    apply_objects(&world, &[("Service", "web", upstream()), ("Ingress", "all", json!({"rules": [{"paths": paths}]}))]);
    let listens = |port| TcpStream::connect(("127.0.0.1", port)).is_ok();
    until("it listens", || listens(80).then_some(()));
    let _ = world.agent.take().expect("it runs").terminate();
    world.start_agent(&["--ingress-http-addr", "127.0.0.1:8081"]);
    until("it has moved", || (listens(8081) && !listens(80)).then_some(()));
}

#[test]
fn connections_outlive_the_agent_and_upgrades() {
    let mut world = World::with_warren("traffic-lasting");
    let trusted = create_certificate(&world);
    let paths = json!([{"path": "/", "serviceName": "web", "servicePort": 8000}]);
    let tls = json!({"secretName": "site", "allowHttp": true});
    let objects = [
        ("Service", "web", upstream()),
        ("Ingress", "site", json!({"rules": [{"host": "a.example", "paths": paths}], "tls": tls})),
        ("Ingress", "all", json!({"rules": [{"paths": paths}]})),
        ("Ingress", "tcp", json!({"tcp": {"port": 81, "backends": [{"service": "web", "port": 8000}]}})),
    ];
    apply_objects(&world, &objects);
    let has_begun = |count: usize| {
        let shown = curl(&["--cacert", &trusted, "https://a.example/"]).stdout;
        shown.starts_with(&format!("{count} downloads")).then_some(())
    };
    until("it answers", || has_begun(0));

    // Two downloads over HTTP/1.1 and HTTP/2 that last for at least a minute, a WebSocket, and requests on kept and new
    // connections, also to a TCP ingress.
    let downloads = ["http", "https"].map(|scheme| {
        let (trusted, url) = (trusted.clone(), format!("{scheme}://a.example/download"));
        thread::spawn(move || curl(&["--max-time", "150", "--cacert", &trusted, &url]))
    });
    until("both downloads have begun", || has_begun(2));
    let began = Instant::now();
    let mut socket = WebSocket::open();
    let target = Target::Address(SocketAddr::from(([127, 0, 0, 1], 80)));
    let [kept, new] = [true, false].map(|keep| Requests::start(&target, keep, 1, PAUSE));
    until("the TCP port is open", || TcpStream::connect("127.0.0.1:81").ok());
    let tcp = Requests::start(&Target::Address(SocketAddr::from(([127, 0, 0, 1], 81))), false, 1, PAUSE);
    wait_for_answers(&kept);

    let process = world.ingress_processes();
    world.agent.take().expect("it runs").kill();
    socket.echo("the agent has crashed");
    wait_for_answers(&kept);
    start_agent(&mut world);
    socket.echo("another agent runs");
    let _ = world.agent.take().expect("it runs").terminate();
    socket.echo("the agent is being upgraded");
    wait_for_answers(&kept);
    start_agent(&mut world);
    wait_for_answers(&kept);
    assert_eq!(world.ingress_processes(), process, "it is the same process");
    let outcome = kept.stop();
    assert!(outcome.failed.is_empty() && outcome.repeated == 0, "its connection is never closed: {outcome:?}");

    // An upgrade that also replaces the ingress: the name of its socket stands for its version.
    let kept = Requests::start(&target, true, 1, PAUSE);
    let _ = world.agent.take().expect("it runs").terminate();
    let sockets = world.path("netns-ingress");
    let current = fs::read_dir(&sockets).expect("a directory").flatten().next().expect("a socket").path();
    fs::rename(current, sockets.join("0.0.1.sock")).expect("renamed");
    start_agent(&mut world);
    assert_eq!(world.ingress_processes().len(), 2, "the old one still serves its connections");
    socket.echo("the ingress has been replaced");
    for requests in [&kept, &new, &tcp] {
        wait_for_answers(requests);
    }
    // A process that drains must not end long requests after a short timeout.
    thread::sleep(Duration::from_secs(60).saturating_sub(began.elapsed()));
    assert!(!downloads.iter().any(JoinHandle::is_finished), "they last until now");
    let _ = curl(&["http://a.example/finish"]).succeeded();
    for download in downloads {
        let text = download.join().expect("no panic").succeeded();
        let mut lines: Vec<_> = text.lines().collect();
        assert_eq!(lines.pop(), Some("end"));
        assert!(lines.iter().enumerate().all(|(i, line)| *line == i.to_string()), "a part is missing: {text}");
    }
    for requests in [kept, new, tcp] {
        let outcome = requests.stop();
        assert!(outcome.failed.is_empty(), "{outcome:?}");
    }
    socket.echo("only this connection is left");
    drop(socket);
    until("the old process ends", || (world.ingress_processes().len() == 1).then_some(()));
}

/// Arguments of h2load for each protocol.
const PROTOCOLS: [(&str, &[&str]); 3] = [
    ("HTTP/1.1", &["--h1", "--connect-to=127.0.0.1:80", "http://a.example/"]),
    ("HTTP/1.1 with TLS", &["--h1", "--connect-to=127.0.0.1:443", "https://a.example/"]),
    ("HTTP/2 with TLS", &["--connect-to=127.0.0.1:443", "https://a.example/"]),
];

/// Clients that send requests over all [`PROTOCOLS`], each on a few connections, until they are stopped.
struct Clients {
    end: Arc<AtomicBool>,
    /// Number of requests that were answered.
    answered: Arc<AtomicUsize>,
    protocols: Vec<JoinHandle<()>>,
}

impl Clients {
    fn start() -> Self {
        let (end, answered) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let start = |(protocol, arguments): (&'static str, &'static [&'static str])| {
            let (end, answered) = (Arc::clone(&end), Arc::clone(&answered));
            thread::spawn(move || {
                let mut count = 0;
                while !end.load(Ordering::Relaxed) {
                    // For about two seconds.
                    let mut command = Command::new(find("h2load"));
                    command.args(["--clients=4", "--requests=800", "--rps=100"]).args(arguments);
                    let report = World::run(&mut command).succeeded();
                    let is_complete = report.contains(" 800 succeeded, 0 failed, 0 errored, 0 timeout");
                    assert!(is_complete, "{protocol}: requests were lost after {count}: {report}");
                    count += 800;
                    answered.fetch_add(800, Ordering::Relaxed);
                }
                eprintln!("{protocol}: {count} requests");
            })
        };
        let protocols = PROTOCOLS.into_iter().map(start).collect();
        Self { end, answered, protocols }
    }

    /// Stops the clients once they have sent 50,000 requests together; panics if one was lost.
    fn stop_without_loss(mut self) {
        until_within(Duration::from_secs(300), "enough requests are sent", || {
            let has_failed = self.protocols.iter().any(JoinHandle::is_finished);
            (has_failed || self.answered.load(Ordering::Relaxed) >= 50_000).then_some(())
        });
        self.end.store(true, Ordering::Relaxed);
        for protocol in self.protocols.drain(..) {
            protocol.join().expect("no request is lost");
        }
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.end.store(true, Ordering::Relaxed);
    }
}

/// Checks that, for each path, both nodes choose the same container of the service `api`, which has several.
fn check_hashing(world: &World) {
    let rule = json!({"host": "b.example", "paths": [{"path": "/", "serviceName": "api", "servicePort": 8000}]});
    let hashed = json!({"rules": [rule], "balancing": "hash", "hashKey": {"path": true}});
    apply_objects(world, &[("Ingress", "hashed", hashed)]);
    let container = |node: &str, path: i32| {
        let answer = curl(&["--include", "--header", "Host: b.example", &format!("http://{node}/{path}")]).stdout;
        answer.lines().find_map(|line| line.strip_prefix("hostname: ").map(str::to_owned))
    };
    let choose = |node: &str| (0..8).map(|path| container(node, path)).collect::<Option<Vec<_>>>();
    let nodes = ["127.0.0.1", ExternalHost::THERE];
    for node in nodes {
        until("the node sends requests to several containers", || {
            choose(node)?.windows(2).any(|pair| pair[0] != pair[1]).then_some(())
        });
    }
    let [here, there] = nodes.map(choose);
    assert!(here.is_some() && here == there, "{here:?} {there:?}");
}

#[test]
fn no_request_is_lost_over_any_protocol() {
    let (mut world, _other, _second) = start_two_nodes("traffic-moving", &[]);
    let trusted = create_certificate(&world);
    let mut server = Server { delay_ms: 500, ..Server::new(2) };
    let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();
    let rule = json!({"host": "a.example", "paths": [{"path": "/", "serviceName": "api", "servicePort": 8000}]});
    let tls = json!({"secretName": "site", "allowHttp": true});
    apply_objects(&world, &[("Ingress", "site", json!({"rules": [rule], "tls": tls}))]);
    let answer = || curl(&["--cacert", &trusted, "https://a.example/"]).stdout;
    until("it answers", || (answer() == "version=1\n").then_some(()));
    check_hashing(&world);

    let clients = Clients::start();
    server.version = 2;
    let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();
    world.agent.take().expect("it runs").kill();
    world.start_agent(&["--advertise-addr", ExternalHost::HERE]);
    world.wait_ready();
    let _ = world.warren(&["service", "scale", "api", "1", "--wait"]).succeeded();
    let is_left = |it: &Value| it["desiredState"] == "CONTAINER_STATE_RUNNING";
    let container = world.container_when("api", "one is left", is_left);
    let node = container["nodeId"].as_str().expect("a node");
    let _ = world.warren(&["node", "drain", node, "--wait", "--timeout", "180"]).succeeded();
    assert_eq!(answer(), "version=2\n");
    clients.stop_without_loss();
}

#[test]
fn an_ingress_applies_all_its_settings() {
    let world = World::with_warren("traffic-settings");
    let trusted = create_certificate(&world);
    let site = json!({
        "rules": [{"host": "a.example", "paths": [
            {"path": "/robots.txt", "pathType": "Exact", "respond": {"body": "Disallow: /\n"}},
            {"path": r"/api/\w+", "pathType": "RegularExpression", "serviceName": "web", "servicePort": 8000},
            {"path": "/copied", "serviceName": "web", "servicePort": 8000, "mirror": {"service": "web", "port": 8000}},
            {"path": "/", "respond": {"status": 410, "body": "it has moved\n"}},
        ]}],
        "cors": {"allowOrigins": ["https://*.example.org"], "allowMethods": ["PUT"], "maxAge": "1h"},
        "deniedClients": ["127.0.0.2"],
        "maxConcurrentRequests": 1,
        "requestHeaders": {"add": {"X-Team": "shop"}},
        "retry": {"codes": [503], "attempts": 1},
        "errorPages": [{"codes": [502, 503, 504], "body": "<p>Sorry</p>"}],
        "timeouts": {"request": "4s", "backendRequest": "2s"},
    });
    let passed = json!({
        "rules": [{"host": "b.example", "paths": [{"serviceName": "web", "servicePort": 8443}]}],
        "tls": {"passthrough": true},
    });
    apply_objects(&world, &[("Service", "web", upstream()), ("Ingress", "site", site), ("Ingress", "passed", passed)]);
    let ask = |arguments: &[&str], path: &str| {
        curl(&[arguments, &["--write-out", "%{http_code}", &format!("http://a.example{path}")]].concat()).stdout
    };
    until("it answers", || ask(&[], "/api/headers").ends_with("200").then_some(()));

    assert_eq!(ask(&[], "/robots.txt"), "Disallow: /\n200");
    assert_eq!(ask(&[], "/api/headers/more"), "it has moved\n410", "the expression matches whole paths");
    assert!(ask(&["--interface", "127.0.0.2"], "/robots.txt").ends_with("403"));
    let headers = ask(&["--header", "X-Team: garden"], "/api/headers").to_lowercase();
    assert!(headers.contains("x-team: garden\nx-team: shop\n"), "{headers}");
    let preflight = |origin: &str| {
        let announced = ["--header", "Access-Control-Request-Method: PUT", "--header", origin];
        ask(&[&["--include", "--request", "OPTIONS"][..], &announced].concat(), "/api/headers")
    };
    let allowed = preflight("Origin: https://shop.example.org");
    for line in ["allow-origin: https://shop.example.org", "allow-methods: PUT", "max-age: 3600"] {
        assert!(allowed.contains(&format!("access-control-{line}\r\n")), "no {line} in {allowed}");
    }
    assert!(allowed.ends_with("204") && preflight("Origin: https://example.com").ends_with("403"), "{allowed}");
    assert!(ask(&[], "/api/fail").ends_with("200"), "its first response, with status 503, is not used");
    assert!(ask(&[], "/api/slow").ends_with("504"));
    assert!(ask(&[], "/copied").ends_with("200"));

    // The container terminates the TLS of `b.example`, and gets the request as the client has sent it.
    let passed = || curl(&["--cacert", &trusted, "https://b.example/headers"]).stdout;
    let answer = passed();
    assert!(answer.contains("Host: b.example\n") && !answer.to_lowercase().contains("x-forwarded"), "{answer}");
    let redirect = ["--output", "/dev/null", "--write-out", "%{http_code} %{redirect_url}", "http://b.example/x"];
    assert_eq!(curl(&redirect).stdout, "308 https://b.example/x");

    // This download never ends by itself.
    let download = thread::spawn(|| curl(&["--max-time", "30", "http://a.example/api/download"]));
    until("it has begun", || passed().starts_with("1 downloads").then_some(()));
    let busy = ask(&["--include"], "/api/headers");
    assert!(busy.contains("retry-after: 1\r\n") && busy.ends_with("<p>Sorry</p>503"), "{busy}");
    let download = download.join().expect("no panic");
    assert!(![0, 28].contains(&download.code) && download.stdout.starts_with("0\n1\n"), "it is cut off: {download:?}");
    until("the container is free", || ask(&[], "/api/headers").ends_with("200").then_some(()));

    let _ = world.warren(&["ingress", "pause", "site"]).succeeded();
    until("requests wait", || (curl(&["--max-time", "1", "http://a.example/api/headers"]).code == 28).then_some(()));
    let waiting = thread::spawn(|| curl(&["--max-time", "60", "http://a.example/api/headers"]));
    assert!(world.warren(&["ingress", "ls"]).succeeded().contains("it is paused"));
    assert!(!waiting.is_finished());
    let _ = world.warren(&["ingress", "resume", "site"]).succeeded();
    let answer = waiting.join().expect("no panic").succeeded().to_lowercase();
    assert!(answer.contains("host: a.example\n"), "{answer}");

    let test =
        |url: &str| world.warren(&["ingress", "test", "--header", "origin:https://shop.example.org", url]).succeeded();
    let shown = test("http://a.example/api/headers");
    for part in [
        r"a.example/api/\w+ (regular expression)",
        "all except 127.0.0.2",
        "1 per container and node",
        "up to 1 after status 503",
        "https://shop.example.org is allowed",
    ] {
        assert!(shown.contains(part), "no {part:?} in {shown}");
    }
    assert!(test("http://a.example/old").contains("status 410"));
    let shown = world.warren(&["ingress", "test", "a.example/copied", "--format", "json"]).succeeded();
    let shown: Value = serde_json::from_str(&shown).expect("JSON");
    assert_eq!((&shown["backends"][0]["ready"], shown["alsoMatches"].as_array().map(Vec::len)), (&json!(1), Some(1)));
    assert!(test("http://a.example/copied").contains("web:8000 (100% of the requests)"));
    assert!(test("https://b.example/").contains("passed through"));
    until("the retry is counted", || {
        (world.agent_metrics().sum("warren_ingress_retries_total", &["backend=\"web\""]) >= 1.0).then_some(())
    });
    until("the mirror has answered", || {
        let answered = ["backend=\"web\"", "result=\"200\""];
        (world.agent_metrics().sum("warren_ingress_mirrored_requests_total", &answered) >= 1.0).then_some(())
    });
}
