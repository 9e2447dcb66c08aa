use std::{format, string::String, vec, vec::Vec};

use super::*;

const GET: &[u8] = b"GET / HTTP/1.1\r\n\r\n";
const OK: &[u8] = b"HTTP/1.1 200 OK\r\n\r\n";
const STARTUP: &[u8] = b"\0\0\0\x09\0\x03\0\0\0";
const HELLO: &[u8] = &[22, 3, 1, 0, 1, 1];

pub(super) struct Bytes<'a>(pub(super) &'a [u8], pub(super) u64);

impl Payload for Bytes<'_> {
    fn size(&self) -> u32 {
        self.0.len() as u32
    }

    fn load(&self, offset: u32) -> u64 {
        u64::from_le_bytes(core::array::from_fn(|index| self.0.get(offset as usize + index).copied().unwrap_or(0)))
    }

    fn time_ns(&self) -> u64 {
        self.1
    }
}

#[derive(Clone, Copy)]
enum Step<'a> {
    Client(&'a [u8]),
    Server(&'a [u8]),
    /// Milliseconds.
    Wait(u64),
    Fin,
    Sweep,
}
use Step::{Client, Fin, Server, Sweep, Wait};

/// Returns the protocol of a connection, and the endings and milliseconds that are counted until it is closed.
fn counted(steps: &[Step<'_>]) -> String {
    let mut now = MILLISECOND;
    let mut conversation = Conversation::new(now);
    let mut observations = Vec::new();
    for step in steps {
        match *step {
            Client(bytes) => observations.push(conversation.client_sent(&Bytes(bytes, now))),
            Server(bytes) => observations.push(conversation.server_sent(&Bytes(bytes, now))),
            Wait(milliseconds) => now += milliseconds * MILLISECOND,
            Fin => observations.push(conversation.client_left(now)),
            Sweep => observations.push(conversation.give_up()),
        }
    }
    observations.push(conversation.closed(now));
    let mut all = vec![protocol::NAMES[usize::from(conversation.protocol)].into()];
    all.extend(observations.into_iter().flat_map(words));
    all.join(" ")
}

pub(super) fn words(Observation { ending, took_ns }: Observation) -> impl Iterator<Item = String> {
    ending
        .map(|ending| format!("{ending:?}"))
        .into_iter()
        .chain((took_ns > 0).then(|| format!("{}", took_ns / MILLISECOND)))
}

fn record(content_type: u8, len: u16) -> Vec<u8> {
    [&[content_type, 3, 3][..], &len.to_be_bytes(), &vec![0xaa; len.into()]].concat()
}

fn fastcgi_record(kind: u8, content: &[u8]) -> Vec<u8> {
    [&[1, kind, 0, 1][..], &(content.len() as u16).to_be_bytes(), &[3, 0], content, &[0; 3]].concat()
}

fn message(letter: u8, body: &str) -> Vec<u8> {
    [&[letter][..], &(body.len() as u32 + 4).to_be_bytes(), body.as_bytes()].concat()
}

#[test]
fn a_request_lasts_from_its_last_byte_to_the_first_of_the_response() {
    let steps =
        [Server(b"220 hello"), Client(b"a"), Wait(9), Client(b"b"), Wait(5), Server(b"c"), Wait(9), Server(b"d")];
    assert_eq!(counted(&steps), "other Answered 5");
}

#[test]
fn http_counts_final_responses() {
    let go_on = b"HTTP/1.1 100 Continue\r\n\r\n";
    assert_eq!(counted(&[Client(GET), Server(go_on), Client(b"body"), Wait(5), Server(OK)]), "http Ok 5");
    assert_eq!(counted(&[Client(GET), Server(&[go_on, &b"HTTP/1.1 503"[..]].concat())]), "http Failed");
    assert_eq!(counted(&[Client(b"PROPFIND /"), Server(b"HTTP/1.0 413"), Client(b"rest"), Sweep]), "http Rejected");
    assert_eq!(counted(&[Wait(5), Server(OK)]), "http Ok 5", "a deferred accept");
}

#[test]
fn an_unanswered_request_counts_once_and_a_cancelled_one_does_not() {
    assert_eq!(counted(&[Client(GET), Wait(5000), Fin, Sweep]), "http Unanswered");
    assert_eq!(counted(&[Client(GET), Sweep, Sweep, Wait(20_000), Server(OK)]), "http Unanswered 20000");
    assert_eq!(counted(&[Client(GET)]), "http Unanswered", "the server has closed the connection");
    assert_eq!(counted(&[Client(GET), Wait(50), Fin, Wait(2000)]), "http");
    assert_eq!(counted(&[Client(GET), Wait(500), Fin, Wait(2000)]), "http 500", "it is timed");
    assert_eq!(counted(&[Client(GET), Fin, Wait(5), Server(OK)]), "http Ok 5");
    assert_eq!(counted(&[Client(b"goodbye")]), "other");
}

#[test]
fn a_request_in_uwsgi_is_known_before_its_response() {
    let request = b"\0\x3f\x01\0\x0c\0QUERY_STRING\0\0";
    assert_eq!(counted(&[Client(request), Client(b"body"), Wait(5), Server(OK)]), "http Ok 5");
    assert_eq!(counted(&[Client(request)]), "http Unanswered");
    assert_eq!(counted(&[Client(b"\x3f\x01\0\0\x0c\0QU")]), "other", "MongoDB, with such an ID by chance");
}

#[test]
fn the_status_of_fastcgi_is_found_among_the_headers_only() {
    let begin = fastcgi_record(1, &[0; 8]);
    for (output, ending) in [
        ("Content-type: text/html\r\n\r\nStatus: 500", "Ok"),
        ("Content-type: text/html\n\nStatus: 500", "Ok"),
        ("X-Cache-Status: 500\r\n\r\n", "Ok"),
        ("Status: 302 Found\r\n", "Ok"),
        ("Status: 404 Not Found\r\n", "Rejected"),
        ("status:503\r\n", "Failed"),
    ] {
        for len in 0..300 {
            let output = format!("A: {}\r\n{output}", "x".repeat(len));
            let steps = [Client(&begin), Server(&fastcgi_record(6, output.as_bytes()))];
            assert_eq!(counted(&steps), format!("fastcgi {ending}"), "{output}");
        }
    }
}

#[test]
fn records_of_fastcgi_before_the_output_are_no_response() {
    let begin = fastcgi_record(1, &[0; 8]);
    let log = fastcgi_record(7, b"Status: 200");
    let error = fastcgi_record(6, b"Status: 500\r\n\r\n");
    let both = [log.as_slice(), &error].concat();
    assert_eq!(counted(&[Client(&begin), Server(&log), Wait(5), Server(&both)]), "fastcgi Failed 5");
    assert_eq!(counted(&[Client(&begin), Server(&log)]), "fastcgi Unanswered");
    assert_eq!(counted(&[Client(&begin), Server(&both[..12]), Server(&both[12..])]), "fastcgi Answered");

    let limits = [Client(&[1, 9, 0, 0, 0, 0, 0, 0]), Server(&[1, 10, 0, 0, 0, 0, 0, 0])];
    assert_eq!(counted(&[&limits[..], &[Client(&begin), Server(&error)]].concat()), "fastcgi Failed");
    let overloaded = fastcgi_record(3, &[0, 0, 0, 0, 2, 0, 0, 0]);
    assert_eq!(counted(&[Client(&begin), Server(&overloaded)]), "fastcgi Failed");
    assert_eq!(counted(&[Client(&begin), Wait(500), Fin, Wait(2000)]), "fastcgi 500", "a cancelled request is timed");
}

#[test]
fn streams_and_blocking_commands_are_never_late() {
    assert_eq!(counted(&[Client(GET), Server(b"HTTP/1.1 101"), Client(b"PING"), Sweep]), "http Ok");
    for command in ["*3\r\n$5\r\nbrpop", "*12\r\n$5\r\nBLPOP", "*4\r\n$10\r\nBRPOPLPUSH", "*11\r\n$10\r\nXREADGROUP"] {
        assert_eq!(counted(&[Client(command.as_bytes()), Wait(9000), Sweep, Server(b"*-1")]), "redis Ok", "{command}");
    }
    let replication = [Client(STARTUP), Server(b"Z"), Client(b"Q"), Server(b"W\0\0\0\x07"), Client(b"d"), Sweep];
    assert_eq!(counted(&replication), "postgresql Ok");
}

#[test]
fn what_follows_a_request_does_not_hide_its_wait() {
    let get = b"*2\r\n$3\r\nGET";
    assert_eq!(counted(&[Client(get), Wait(5000), Client(get), Fin]), "redis Unanswered");
    assert_eq!(counted(&[Client(STARTUP), Wait(5000), Client(&message(b'X', "")), Fin]), "postgresql Unanswered");
}

#[test]
fn errors_of_postgresql_are_found_behind_confirmations_and_in_any_language() {
    for (severity, code, ending) in
        [("ERROR", "53100", "Failed"), ("ERROR", "23505", "Rejected"), ("ОШИБКА", "40001", "Rejected")]
    {
        let error = message(b'E', &format!("S{severity}\0VERROR\0C{code}\0"));
        let response = [message(b'1', ""), message(b'2', ""), message(b'T', "columns"), error].concat();
        let steps = [Client(STARTUP), Server(b"Z"), Client(b"P"), Server(&response)];
        assert_eq!(counted(&steps), format!("postgresql {ending}"));
    }
}

#[test]
fn an_error_of_any_length_is_found_after_rows() {
    for (len, rest_of_row) in (0..480).zip((0..9).cycle()) {
        let text = "x".repeat(len);
        let rest = &[0; 9][..rest_of_row];
        let last =
            [rest, &message(b'E', &format!("SERROR\0VERROR\0C22012\0Mx{text}\0\0")), &message(b'Z', "I")].concat();
        let steps = [Client(STARTUP), Server(b"Z"), Client(b"Q"), Wait(2), Server(b"D\0\0"), Wait(9), Server(&last)];
        assert_eq!(counted(&steps), "postgresql 2 Failed", "{len}");

        let last = [rest, &(len as u16 + 9).to_le_bytes(), b"\0\xff\xff\x9a\x06#22003", text.as_bytes()].concat();
        let steps = [Server(&[1, 0, 0, 0, 10]), Client(&[1, 0, 0, 0, 3]), Server(&[1, 0, 0, 1, 1]), Server(&last)];
        assert_eq!(counted(&steps), "mysql Failed", "{len}");
    }
}

#[test]
fn errors_of_redis_are_found_between_values_but_not_within_them() {
    let long = format!("$12345\r\n{}", "\r\n-ER".repeat(2469));
    for value in ["+QUEUED", "$-1", "$0\r\n", ":1234567", ":123456789012345", "+1234567-ERR", "*1\r\n$4\r\n-ERR", &long]
    {
        for (last, ending) in [("+OK", "Ok"), ("-OOM", "Failed"), ("-MOVED 1", "Rejected"), ("-NOPROTO", "Ok")] {
            let replies = format!("{value}\r\n{value}\r\n{last}\r\n");
            let steps = [Client(b"*2\r\n$3\r\nGET"), Server(replies.as_bytes())];
            assert_eq!(counted(&steps), format!("redis {ending}"), "{value:.20}");
        }
    }
}

#[test]
fn the_rest_of_an_earlier_response_is_no_error() {
    let rows = [Client(STARTUP), Server(b"Z"), Client(b"Q"), Server(b"Wales"), Client(b"Q"), Server(b"England")];
    assert_eq!(counted(&rows), "postgresql Ok Ok");
    assert_eq!(counted(&[Client(b"*2\r\n$3\r\nGET"), Server(b"-4f2a-")]), "redis Ok");
}

#[test]
fn a_mysql_server_may_greet_with_an_error() {
    assert_eq!(counted(&[Server(&[3, 0, 0, 0, 0xff, 0x10, 0x04])]), "mysql Denied");
}

#[test]
fn session_tickets_are_not_responses() {
    let (server_hello, finished) = (record(22, 90), [record(20, 1), record(23, 69)].concat());
    let [request, ticket, response, alert] = [100, 250, 180, 19].map(|len| record(23, len));
    let both = ticket.repeat(2);
    let after_request = |steps: &[Step<'_>]| {
        let handshake = [Client(HELLO), Wait(1), Server(&server_hello), Client(&finished), Client(&request), Wait(1)];
        counted(&[&handshake[..], steps, &[Wait(5000), Client(&alert), Fin]].concat())
    };
    for tickets in [&[][..], &[Server(&ticket)], &[Server(&ticket); 2], &[Server(&both)]] {
        assert_eq!(after_request(&[tickets, &[Wait(49), Server(&response)]].concat()), "tls Answered 50");
    }
    assert_eq!(after_request(&[Server(&both)]), "tls Unanswered");

    let eager = [finished.as_slice(), &request].concat();
    let steps = [Client(HELLO), Server(&server_hello), Client(&eager), Wait(7), Server(&response)];
    assert_eq!(counted(&steps), "tls Answered 7");
}

#[test]
fn protocols_are_recognized_in_the_middle_of_a_connection() {
    let like_postgresql = [&b"Q\0\0\0\x03"[..], &[b' '; 80]].concat();
    let segments =
        [GET, b"Q\0\0\0\x06;\0", &like_postgresql, b"*1\r\n$4\r\nPING\r\n", &[23, 3, 3, 0, 1, 0], b"QUIT\r\n"];
    let names = segments.map(|bytes| protocol::NAMES[usize::from(Conversation::joined(&Bytes(bytes, 0)).protocol)]);
    assert_eq!(names, ["http", "postgresql", "mysql", "redis", "tls", "other"]);
}

#[test]
fn http2_is_recognized_if_its_server_speaks_first() {
    assert_eq!(counted(&[Server(&[0, 0, 0, 4, 0, 0, 0, 0, 0]), Client(b"PRI * HTTP/2.0\r\n"), Wait(5000)]), "http2");
}

#[test]
fn a_replicas_acknowledgements_are_no_requests() {
    let acknowledgement = Client(b"*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$2\r\n14\r\n");
    let ping = Server(b"*1\r\n$4\r\nping\r\n");
    assert_eq!(counted(&[acknowledgement, ping, acknowledgement, Wait(9000), ping]), "redis");
}

#[test]
fn a_handshake_that_either_side_aborts_is_denied() {
    let server_hello = record(22, 90);
    let expired = [21, 3, 3, 0, 2, 2, 45];
    let encrypted = [record(20, 1), record(23, 19)].concat();
    for alert in [&expired[..], &encrypted, &encrypted[6..]] {
        assert_eq!(counted(&[Client(HELLO), Server(&server_hello), Client(alert), Fin]), "tls Denied");
    }
    assert_eq!(counted(&[Client(HELLO), Server(&[21, 3, 1, 0, 2, 2, 70])]), "tls Denied");

    let close_notify = [21, 3, 3, 0, 2, 1, 0];
    assert_eq!(counted(&[Client(HELLO), Server(&server_hello), Client(&close_notify), Fin]), "tls");
}

#[test]
fn errors_are_known_by_their_codes() {
    let too_many = message(b'E', "SFATAL\0VFATAL\0C53300\0Msorry\0\0");
    let no_table = [message(b'1', ""), message(b'E', "SFEHLER\0VERROR\0C42P01\0\0")].concat();
    for (protocol, response, expected) in [
        (protocol::MYSQL, &[3, 0, 0, 0, 0xff, 0x10, 0x04, b'T'][..], Some("1040")),
        (protocol::MYSQL, &[3, 0, 0, 0, 0xff, 0x10, 0x05], None),
        (protocol::POSTGRESQL, &too_many, Some("53300")),
        (protocol::POSTGRESQL, &no_table, Some("42P01")),
        (protocol::REDIS, b"-OOM command not allowed", Some("OOM")),
        (protocol::REDIS, b"-WRONGPASS invalid", Some("WRONGPASS")),
        (protocol::REDIS, b"-WRONGTYPE Operation", None),
        (protocol::HTTP, b"-OOM", None),
    ] {
        let found = Conversation { protocol, ..Conversation::default() }.reason(&Bytes(response, 0));
        assert_eq!(found.map(|index| reason::REASONS[index].code), expected);
    }
}
