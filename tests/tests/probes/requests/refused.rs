//! A kernel that refuses the reader of HTTP/2.

use super::*;
use crate::probes::reload::with_refused;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Returns a frame HEADERS that ends its stream, with one field from the static table of HPACK.
fn headers(stream: u8, field: u8) -> [u8; 10] {
    [0, 0, 1, 1, 0x05, 0, 0, 0, stream, 0x80 | field]
}

#[test]
fn without_the_reader_of_http2_other_protocols_count_exactly_and_http2_by_turns() {
    const METHOD_GET: u8 = 2;
    const STATUS_200: u8 = 8;
    let mut observed = Observed::new("requests-refused");
    let listener = observed.workload.run(|| TcpListener::bind("127.0.0.1:80").expect("a free port"));
    let [http, http2] = [(); 2].map(|()| {
        let client = observed.workload.run(|| TcpStream::connect("127.0.0.1:80").expect("it listens"));
        (client, listener.accept().expect("a client").0)
    });
    pass(&http2.0, &http2.1, PREFACE);
    let exchange = |stream| {
        pass(&http.0, &http.1, GET);
        pass(&http.1, &http.0, b"HTTP/1.1 500 \r\n\r\n");
        pass(&http2.0, &http2.1, &headers(stream, METHOD_GET));
        pass(&http2.1, &http2.0, &headers(stream, STATUS_200));
    };
    let restart = |world: &mut World, is_refused: bool| {
        assert!(world.agent.take().expect("it runs").terminate().success());
        let mut command = world.observer_command();
        command.args(["--dns-cgroup", &world.cgroup_parent()]);
        world.start_observer_as(if is_refused { with_refused(world, &["read_frame"], &command) } else { command });
        let metrics = world.agent_metrics();
        ["requests", "http2"].map(|name| metrics.get(&format!("warren_probe_up{{node=\"node-1\",probe=\"{name}\"}}")))
    };
    exchange(1);

    // The second start finds the substitutes attached.
    for stream in [3, 5] {
        assert_eq!(restart(&mut observed.world, true), [Some(1.0), Some(0.0)]);
        let log = observed.world.agent.as_ref().expect("it runs").log();
        assert!(log.contains("probe=\"http2\"") && log.contains("R9 !read_ok"), "{log}");
        exchange(stream);
    }
    assert_eq!(observed.totals("http"), [[0, 3, 0, 0, 0]; 2]);
    assert_eq!(observed.totals("http2"), [[1, 0, 0, 2, 0]; 2]);

    // The agent still finds requests that get no response. Without streams, it cannot say that of HTTP/2.
    pass(&http2.0, &http2.1, &headers(7, METHOD_GET));
    pass(&http.0, &http.1, GET);
    until("a request is overdue", || (observed.totals("http") == [[0, 3, 1, 0, 0]; 2]).then_some(()));
    assert_eq!(observed.totals("http2"), [[1, 0, 0, 2, 0]; 2]);

    assert_eq!(restart(&mut observed.world, false), [Some(1.0); 2]);
    exchange(9);
    assert_eq!(observed.totals("http2"), [[2, 0, 0, 2, 0]; 2]);
}
