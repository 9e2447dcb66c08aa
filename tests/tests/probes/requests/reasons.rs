//! Why requests fail or wait, and what `warren-agent why` says of it.

use super::*;

fn until_told(observed: &Observed, words: &str, work: impl Fn()) {
    let address = format!("--metrics-addr=127.0.0.1:{}", observed.world.agent_port);
    until(&format!("it says {words:?}"), || {
        work();
        let told = World::run(World::binary("warren-agent").args(["why", &address])).stdout;
        told.contains(words).then_some(())
    });
}

#[test]
fn a_connection_waits_until_a_process_accepts_it() {
    let observed = Observed::new("requests-queue");
    let wait = || observed.world.agent_metrics().sum("warren_container_accept_wait_seconds", &[]);
    let listener = observed.workload.run(|| TcpListener::bind("127.0.0.1:80").expect("a free port"));
    let began = Instant::now();
    let mut client = observed.workload.run(|| TcpStream::connect("127.0.0.1:80").expect("it listens"));
    client.write_all(GET).expect("open");

    let waited = until("the wait shows while it lasts", || Some(wait()).filter(|wait| *wait >= 1.0));
    assert!(waited <= began.elapsed().as_secs_f64());
    assert_eq!(observed.world.agent_metrics().sum("warren_tcp_connections_open", &[]), 1.0);
    until_told(&observed, " s to be accepted", || ());

    // Its request is still unanswered.
    let _server = listener.accept().expect("a client");
    until("the wait is over", || (wait() == 0.0).then_some(()));
}

#[test]
fn a_request_in_the_queue_is_unanswered_although_its_server_has_long_polls() {
    const POLL: Duration = Duration::from_secs(15);
    let observed = Observed::new("requests-queued-polls");
    let listener = observed.workload.run(|| TcpListener::bind("127.0.0.1:80").expect("a free port"));
    let ask = || {
        let mut client = observed.workload.run(|| TcpStream::connect("127.0.0.1:80").expect("it listens"));
        client.write_all(GET).expect("open");
        client
    };
    let _first = ask();
    let (mut server, _) = listener.accept().expect("a client");
    thread::sleep(POLL);
    server.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").expect("open");

    let unanswered = || ENDS.map(|end| counts(&observed.world.agent_metrics(), end, "http")[2]);
    let [at_client, at_server] = unanswered();

    // If each got twice the time of that poll, the older one would be first.
    let (_poll, _accepted) = (ask(), listener.accept().expect("a client"));
    thread::sleep(Duration::from_secs(3));
    let _queued = ask();
    let later = until("a request is unanswered at the server", || Some(unanswered()).filter(|now| now[1] > at_server));
    assert_eq!(later, [at_client, at_server + 1]);
}

#[test]
fn the_codes_of_errors_are_counted_at_their_client() {
    let observed = Observed::new("requests-reasons");
    let _redis = observed.serve(6379, "exec redis-server --save '' --maxmemory 1");
    observed.run("redis-cli -r 3 SET key value; redis-cli NONSENSE");
    assert_eq!(observed.reasons(), 3.0);
    assert_eq!(observed.errors("OOM"), 3.0);
}

impl Observed {
    /// Returns how many requests have failed with a code.
    pub(super) fn errors(&self, code: &str) -> f64 {
        self.world.agent_metrics().sum("warren_tcp_request_errors_total", &[&format!("code=\"{code}\"")])
    }

    fn reasons(&self) -> f64 {
        self.world.agent_metrics().sum("warren_tcp_request_errors_total", &[])
    }
}
