//! Where HTTP messages begin and end, and what is in them, for clients and containers of the ingress.

use std::{
    fmt::Debug,
    fs,
    io::{self, BufRead, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    process::Command,
    thread,
    time::Duration,
};

use regex::Regex;
use warren_tests::{Ingress, Process, World, find, free_port, until};

use crate::ingress::suites::{certificate, nginx};

/// varnishtest is both the client and the server of the ingress.
#[test]
fn messages_arrive_as_http_demands() {
    let world = World::empty("framing");
    let scripts = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/framing")).expect("a directory");
    for script in scripts.map(|script| script.expect("readable").path()) {
        // Each script gets a new ingress, so that no connections to the server of an earlier script remain.
        let server = free_port();
        let ingress = Ingress::start(&world, server, &certificate());
        let mut varnishtest = Command::new(find("varnishtest"));
        varnishtest.arg("-D").arg(format!("ingress=127.0.0.1:{}", ingress.ports[0]));
        varnishtest.arg("-D").arg(format!("backend=127.0.0.1:{server}"));
        let _ = World::run(varnishtest.args(["-t", "60"]).arg(script)).succeeded();
    }
}

/// HAProxy's tests that apply to other proxies: the file, its server (none if HAProxy itself responds), how many of the
/// server's first connections are left out, and the clients. The others test rules of its configuration, or expect its
/// choice of status codes and HTTP/2 frames.
const OF_HAPROXY: [(&str, &str, usize, &str); 17] = [
    ("h1_host_normalization", "", 0, "c2 c3 c4 c12 c13 c20 c21 c22 c23 c24 c25 c26 c27 c28 c29 c30 c31"),
    ("h1_to_h1", "s1", 0, "c1h1 c2h1 c3h1"),
    ("h2_desync_attacks", "s1", 0, "c3-path"),
    ("http_msg_full_on_eom", "s1", 0, "c1"),
    ("http_request_buffer", "s1", 0, "c2"),
    ("http_request_buffer", "s1", 1, "c3"),
    ("http_splicing", "s1", 0, "c1"),
    ("http_splicing", "s2", 0, "c2"),
    ("http_transfer_encoding", "s1", 0, "c1"),
    ("http_transfer_encoding", "s1", 3, "c4"),
    ("http_transfer_encoding", "s1", 4, "c5"),
    ("http_transfer_encoding", "s2", 0, "c8 c9 c11"),
    ("http_wait_for_body", "s1", 0, "c2"),
    ("http_wait_for_body", "s2", 1, "c4"),
    ("protocol_upgrade", "srv_h1", 0, "c1_h1_h2 c4_h1"),
    ("scheme_based_normalize", "", 0, "c1 c2 c3 c4"),
    ("websocket", "s1", 0, "c1"),
];

/// Regular expressions that are replaced in HAProxy's clients.
const CLIENT_EDITS: [(&str, &str); 2] = [
    // Otherwise, the ingress's WINDOW_UPDATE may come before or after its acknowledgment of the settings.
    (r"txsettings\s+rxsettings\s+txsettings -ack", "rxsettings\nrxwinup\ntxsettings\ntxsettings -ack"),
    // HAProxy accepts requests without a host, and two spaces before the version.
    (r" +HTTP/1\.1\\r\\n", r" HTTP/1.1\r\nHost: a\r\n"),
];

#[test]
fn tests_of_haproxy_pass() {
    let world = World::empty("reg-tests");
    let edits = CLIENT_EDITS.map(|(from, to)| (Regex::new(from).expect("valid"), to));
    for (name, server, skipped, clients) in OF_HAPROXY {
        let file = format!("{}/../target/tools/haproxy/http-messaging/{name}.vtc", env!("CARGO_MANIFEST_DIR"));
        let text = fs::read_to_string(file).expect("run `cargo xtask setup --tests`");
        // Returns what follows the opening brace of a server or client, and how it is started.
        let block = |kind: &str, name: &str| {
            let pattern = Regex::new(&format!(r"(?ms)^{kind} {name} [^\n]*?\{{\n(.*?^\}} [^\n]*)")).expect("valid");
            pattern.captures(&text).unwrap_or_else(|| panic!("there is no {kind} {name}"))[1].to_owned()
        };
        let port = free_port();
        let ingress = Ingress::start(&world, port, &certificate());
        let server = if server.is_empty() { "rxreq\ntxresp\n} -dispatch".to_owned() } else { block("server", server) };
        let server = server.splitn(skipped + 1, "accept\n").last().expect("a part");
        // Only a server with the name s0 can dispatch.
        let mut script = format!("varnishtest {name}\nserver s0 -listen 127.0.0.1:{port} {{\n{server}\n");
        for client in clients.split(' ') {
            let edit = |steps: String, (from, to): &(Regex, &str)| from.replace_all(&steps, *to).into_owned();
            let steps = edits.iter().fold(block("client", client), edit);
            script += &format!("client {client} -connect 127.0.0.1:{} {{\n{steps}\n", ingress.ports[0]);
        }
        fs::write(world.path("test.vtc"), script).expect("writable");
        // The default size of its log is too small for long bodies.
        let mut varnishtest = Command::new(find("varnishtest"));
        let _ = World::run(varnishtest.args(["-b", "8M", "-t", "60"]).arg(world.path("test.vtc"))).succeeded();
    }
}

/// Headers and body of requests that begin with [`POST`].
const BODIES: [(&str, &str); 38] = [
    ("Content-Length: 5", "hello"),
    ("Content-Length: 005", "hello"),
    ("Content-Length: 5\r\nContent-Length: 5", "hello"),
    ("Content-Length: 5\r\nContent-Length: 0", "hello"),
    ("Content-Length: 0\r\nContent-Length: 5", "hello"),
    ("Content-Length: 5, 5", "hello"),
    ("Content-Length: 0, 5", "hello"),
    ("Content-Length: +5", "hello"),
    ("Content-Length: -5", "hello"),
    ("Content-Length: 0x5", "hello"),
    ("Content-Length: 5 5", "hello"),
    ("Content-Length:", "hello"),
    ("Content-Length: 18446744073709551621", "hello"),
    ("Content-Length : 5", "hello"),
    ("Content-Length: 3\r\nTransfer-Encoding: chunked", "0\r\n\r\n"),
    ("Transfer-Encoding: chunked\r\nContent-Length: 3", "0\r\n\r\n"),
    ("Transfer-Encoding: chunked", "5\r\nhello\r\n0\r\n\r\n"),
    ("Transfer-Encoding: Chunked", "5\r\nhello\r\n0\r\n\r\n"),
    ("Transfer-Encoding: \x0bchunked", "0\r\n\r\n"),
    ("Transfer-Encoding: xchunked", "0\r\n\r\n"),
    ("Transfer-Encoding: \"chunked\"", "0\r\n\r\n"),
    ("Transfer-Encoding: chunked;q=1", "0\r\n\r\n"),
    ("Transfer-Encoding: identity", "0\r\n\r\n"),
    ("Transfer-Encoding: chunked, identity", "0\r\n\r\n"),
    ("Transfer-Encoding: identity, chunked", "0\r\n\r\n"),
    ("Transfer-Encoding: chunked, chunked", "0\r\n\r\n"),
    ("Transfer-Encoding: chunked\r\nTransfer-Encoding: identity", "0\r\n\r\n"),
    ("Transfer-Encoding: identity\r\nTransfer-Encoding: chunked", "0\r\n\r\n"),
    ("Transfer-Encoding : chunked", "0\r\n\r\n"),
    ("Transfer-Encoding:\r\n chunked", "0\r\n\r\n"),
    ("X: 1\r\n Transfer-Encoding: chunked", ""),
    ("X: 1\nTransfer-Encoding: chunked", "0\r\n\r\n"),
    ("X: 1\rTransfer-Encoding: chunked", "0\r\n\r\n"),
    ("Connection: Content-Length\r\nContent-Length: 5", "hello"),
    ("Connection: Transfer-Encoding\r\nTransfer-Encoding: chunked", "5\r\nhello\r\n0\r\n\r\n"),
    ("Expect: 100-continue\r\nContent-Length: 5", "hello"),
    ("Connection: Upgrade\r\nUpgrade: websocket\r\nContent-Length: 5", "hello"),
    ("Connection: Upgrade\r\nUpgrade: h2c\r\nContent-Length: 5", "hello"),
];

/// Bodies of requests that begin with [`POST`], with `Transfer-Encoding: chunked`.
const CHUNKS: [&str; 15] = [
    "5;name=value\r\nhello\r\n0\r\n\r\n",
    "00005\r\nhello\r\n0\r\nX: 1\r\n\r\n",
    "5 \r\nhello\r\n0\r\n\r\n",
    " 5\r\nhello\r\n0\r\n\r\n",
    "+5\r\nhello\r\n0\r\n\r\n",
    "0x5\r\nhello\r\n0\r\n\r\n",
    "10000000000000005\r\nhello\r\n0\r\n\r\n",
    "\r\nhello\r\n0\r\n\r\n",
    "5\nhello\r\n0\r\n\r\n",
    "5;\nhello\r\n0\r\n\r\n",
    "5\rhello\r\n0\r\n\r\n",
    "5\r\nhello0\r\n\r\n",
    "5\r\nhello\n0\r\n\r\n",
    "5\r\nhello!!0\r\n\r\n",
    "5\r\nhello\r\n0\r\nX\r\n\r\n",
];

/// Beginnings of requests; the test appends the header `Host: a` to each.
const HEADS: [&str; 29] = [
    "GET /a?b=c HTTP/1.1",
    "PROPFIND / HTTP/1.1",
    "GET //a HTTP/1.1",
    "GET http://b/ HTTP/1.1",
    "GET  / HTTP/1.1",
    "GET\t/ HTTP/1.1",
    " GET / HTTP/1.1",
    "GET /a b HTTP/1.1",
    "GET / HTTP/1.1 HTTP/1.1",
    "GET / HTTP/1.2",
    "GET / HTTP/3.0",
    "GET / http/1.1",
    "GET / HTTP/1.1\r",
    "G(T / HTTP/1.1",
    "GET /\0 HTTP/1.1",
    "GET a HTTP/1.1",
    "GET / HTTP/1.1\r\n X: 1",
    "GET / HTTP/1.1\r\nX",
    "GET / HTTP/1.1\r\n: 1",
    "GET / HTTP/1.1\r\nX Y: 1",
    "GET / HTTP/1.1\r\nX\0: 1",
    "GET / HTTP/1.1\r\nX: \0",
    "GET / HTTP/1.1\r\nX: \x01",
    "GET / HTTP/1.1\r\nX: 1\r2",
    "GET / HTTP/1.1\r\nX: 1\r\n 2",
    "GET / HTTP/1.1\r\nHost: a",
    "GET / HTTP/1.1\r\nHost: b",
    "GET / HTTP/1.1\r\nHost : b",
    "GET / HTTP/1.1\r\nConnection: Host",
];

/// What only the ingress refuses, and why.
const ONLY_REFUSED_HERE: [(&str, &str); 6] = [
    ("\r\n5\nhello", "a line of a chunk ends with CRLF"),
    ("\r\n5;\nhello", "a line of a chunk ends with CRLF"),
    ("5\r\nhello\n0", "the data of a chunk ends with CRLF"),
    ("GET  /", "there is one space between method and target"),
    ("HTTP/1.2", "this version does not exist"),
    ("X: \x01", "a header has no control characters"),
];

const POST: &str = "POST / HTTP/1.1\r\nHost: a\r\n";

/// Follows each request on the same connection. A proxy that reads beyond the end of that request takes this one for
/// its body.
const LAST: &str = "GET /last HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";

/// Makes the function `serve` stop and return the requests that it has received.
const DONE: &str = "GET /done HTTP/1.1\r\n\r\n";

const TIMEOUT: Duration = Duration::from_secs(10);

/// A request, as a server reads it that accepts nothing ambiguous.
#[derive(Debug, PartialEq)]
struct Received {
    method: String,
    target: String,
    host: String,
    body: String,
}

fn invalid(what: impl Debug) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{what:?}"))
}

/// Reads a line, which must end with CRLF.
fn line(from: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    from.read_line(&mut line)?;
    match line.strip_suffix("\r\n") {
        Some(text) if !text.contains(['\r', '\0']) => Ok(text.to_owned()),
        None if !line.ends_with('\n') => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Err(invalid(&line)),
    }
}

/// Reads a part of a body. `length` has digits of this radix, and no sign.
fn part(from: &mut impl BufRead, length: &str, radix: u32) -> io::Result<String> {
    let is_number = length.chars().all(|digit| digit.is_digit(radix));
    let parsed = usize::from_str_radix(length, radix).ok().filter(|_| is_number);
    let mut part = vec![0; parsed.ok_or_else(|| invalid(length))?];
    from.read_exact(&mut part)?;
    String::from_utf8(part).map_err(invalid)
}

fn chunks(from: &mut impl BufRead) -> io::Result<String> {
    let mut body = String::new();
    loop {
        let length = line(from)?;
        let part = part(from, &length, 16)?;
        if part.is_empty() {
            // Trailers.
            while !line(from)?.is_empty() {}
            return Ok(body);
        }
        body += &part;
        let end = line(from)?;
        if !end.is_empty() {
            return Err(invalid(end));
        }
    }
}

impl Received {
    fn read(from: &mut impl BufRead) -> io::Result<Self> {
        let start = line(from)?;
        let [method, target, _] = start.split(' ').collect::<Vec<_>>()[..] else { return Err(invalid(&start)) };
        let (mut hosts, mut lengths, mut codings) = (Vec::new(), Vec::new(), Vec::new());
        loop {
            let header = line(from)?;
            if header.is_empty() {
                break;
            }
            let Some((name, value)) = header.split_once(':') else { return Err(invalid(header)) };
            if name.is_empty() || name.contains(|letter: char| letter.is_whitespace() || letter.is_control()) {
                return Err(invalid(header));
            }
            let value = value.trim().to_ascii_lowercase();
            match name.to_ascii_lowercase().as_str() {
                "host" => hosts.push(value),
                "content-length" => lengths.push(value),
                "transfer-encoding" => codings.push(value),
                _ => {}
            }
        }
        let body = match (&lengths[..], &codings[..]) {
            ([], []) => String::new(),
            ([length], []) => part(from, length, 10)?,
            ([], [coding]) if coding == "chunked" => chunks(from)?,
            _ => return Err(invalid((&lengths, &codings))),
        };
        if hosts.len() > 1 {
            return Err(invalid(hosts));
        }
        let host = hosts.pop().unwrap_or_default();
        Ok(Self { method: method.to_owned(), target: target.to_owned(), host, body })
    }
}

/// Answers one request on each connection, until it receives [`DONE`]. Returns the others.
fn serve(listener: &TcpListener) -> Vec<io::Result<Received>> {
    let mut all = Vec::new();
    loop {
        let (mut stream, _) = listener.accept().expect("a connection");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        let mut reader = BufReader::new(stream.try_clone().expect("a descriptor"));
        let received = Received::read(&mut reader);
        match &received {
            Ok(request) if request.target == "/done" => return all,
            Ok(_) => {
                // Fails if the proxy has given up.
                let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
                let mut rest = String::new();
                let _ = reader.read_to_string(&mut rest);
                if !rest.is_empty() {
                    all.push(Err(invalid(rest)));
                }
            }
            Err(_) => {}
        }
        all.push(received);
    }
}

/// Sends a request and [`LAST`] to a proxy. Returns what its server receives.
fn forwarded(proxy: u16, server: &TcpListener, request: &str) -> Vec<io::Result<Received>> {
    let mut client = TcpStream::connect(("127.0.0.1", proxy)).expect("it listens");
    client.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    client.write_all(format!("{request}{LAST}").as_bytes()).expect("sent");
    thread::scope(|scope| {
        let serving = scope.spawn(|| serve(server));
        let closed = client.read_to_end(&mut Vec::new());
        let mut last = TcpStream::connect(server.local_addr().expect("an address")).expect("it listens");
        last.write_all(DONE.as_bytes()).expect("sent");
        let received = serving.join().expect("no panic");
        let is_open = closed.is_err_and(|error| error.kind() != io::ErrorKind::ConnectionReset);
        assert!(!is_open, "the connection stays open after {request:?}: {received:?}");
        received
    })
}

/// Returns the requests that arrived whole, without [`LAST`].
fn whole(received: &[io::Result<Received>]) -> Vec<&Received> {
    received.iter().flatten().filter(|request| request.target != "/last").collect()
}

/// Starts HAProxy in front of a server.
fn haproxy(world: &World, port: u16, server: u16) -> Process {
    let file = world.path("haproxy.cfg");
    let text = format!(
        "defaults\n  mode http\n  timeout connect 9s\n  timeout client 9s\n  timeout server 9s\n\
         listen all\n  bind 127.0.0.1:{port}\n  server one 127.0.0.1:{server}\n"
    );
    fs::write(&file, text).expect("writable");
    let mut command = Command::new(find("haproxy"));
    let process = Process::start("haproxy", command.args(["-db", "-f"]).arg(file), world.directory.path());
    until("HAProxy listens", || TcpStream::connect(("127.0.0.1", port)).ok());
    process
}

/// A request that two proxies read differently can hide another one. The ingress therefore refuses it, or forwards
/// exactly one, which is the same as that of nginx and HAProxy, and accepts nothing that both refuse.
#[test]
fn requests_are_the_same_for_other_proxies() {
    let world = World::empty("proxies");
    let servers = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let [first, second, third] = servers.each_ref().map(|server| server.local_addr().expect("an address").port());
    let ingress = Ingress::start(&world, first, &certificate());
    let proxies = [ingress.ports[0], free_port(), free_port()];
    let pass = format!("proxy_pass http://127.0.0.1:{second}; proxy_http_version 1.1; proxy_set_header Host $host;");
    let _nginx = nginx(&world, "proxy", proxies[1], &format!("location / {{ {pass} }}"));
    let _haproxy = haproxy(&world, proxies[2], third);

    let bodies = BODIES.iter().map(|(headers, body)| format!("{POST}{headers}\r\n\r\n{body}"));
    let chunks = CHUNKS.iter().map(|chunks| format!("{POST}Transfer-Encoding: chunked\r\n\r\n{chunks}"));
    let heads = HEADS.iter().map(|head| format!("{head}\r\nHost: a\r\n\r\n"));
    for request in bodies.chain(chunks).chain(heads) {
        let [own, nginx, haproxy] = [0, 1, 2].map(|i| forwarded(proxies[i], &servers[i], &request));
        // A body may turn out to be invalid when its beginning has been forwarded.
        let is_cut = |error: &io::Error| error.kind() == io::ErrorKind::UnexpectedEof;
        assert!(own.iter().filter_map(|received| received.as_ref().err()).all(is_cut), "{request:?}: {own:?}");
        let others = [whole(&nginx), whole(&haproxy)].concat();
        match whole(&own)[..] {
            [] => {
                let is_known = ONLY_REFUSED_HERE.iter().any(|(part, _)| request.contains(part));
                assert!(others.len() < 2 || is_known, "only the ingress refuses {request:?}");
            }
            [accepted] => {
                assert!(!others.is_empty(), "only the ingress accepts {request:?}");
                assert!(others.iter().all(|other| *other == accepted), "{request:?}: {accepted:?}, {others:?}");
            }
            _ => panic!("{request:?} became several requests: {own:?}"),
        }
    }
}
