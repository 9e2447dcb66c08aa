use std::{collections::BTreeMap, format, string::String, vec::Vec};

use super::{
    Side::{Client, Server},
    *,
};
use crate::conversation::tests::{Bytes, words};

#[derive(Default)]
struct Table {
    open: BTreeMap<u32, Stream>,
    missed: u32,
}

impl Streams for Table {
    fn insert(&mut self, id: u32, stream: Stream) -> bool {
        self.open.insert(id, stream).is_none()
    }

    fn get(&mut self, id: u32) -> Option<&mut Stream> {
        self.open.get_mut(&id)
    }

    fn remove(&mut self, id: u32) -> bool {
        self.open.remove(&id).is_some()
    }

    fn count_missed(&mut self, count: u32) {
        self.missed += count;
    }
}

#[derive(Default)]
struct Connection {
    session: Session,
    table: Table,
    sequences: [u32; 2],
    now: u64,
    counted: Vec<String>,
}

impl Connection {
    fn new() -> Self {
        let new = Self { sequences: [u32::MAX - 30; 2], now: MILLISECOND, ..Self::default() };
        new.send(Client, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").send(Server, &frame(4, 0, 0, &[]))
    }

    /// Each segment is retransmitted.
    fn send(mut self, from: Side, bytes: &[u8]) -> Self {
        let payload = Bytes(bytes, self.now);
        let sequence = self.sequences[from as usize];
        for _ in 0..2 {
            loop {
                self.counted.extend(words(self.session.read(from, &payload, sequence, self.now, &mut self.table)));
                if !self.session.has_more(from, &payload, sequence) {
                    break;
                }
            }
        }
        self.lose(from, bytes)
    }

    fn lose(mut self, from: Side, bytes: &[u8]) -> Self {
        self.sequences[from as usize] = self.sequences[from as usize].wrapping_add(bytes.len() as u32);
        self
    }

    fn wait(self, milliseconds: u64) -> Self {
        Self { now: self.now + milliseconds * MILLISECOND, ..self }
    }

    fn sweep(mut self) -> Self {
        for id in Vec::from_iter(self.table.open.keys().copied()) {
            self.counted.extend(self.session.expire(id, &mut self.table).into_iter().flat_map(words));
        }
        self
    }

    fn close(mut self, by: Side) -> String {
        assert_eq!(self.session.has_streams(), !self.table.open.is_empty());
        self.session.leave(by, self.now);
        self.session.is_closed = 1;
        let Self { mut counted, table, .. } = self.sweep();
        counted.extend((table.missed > 0).then(|| format!("missed {}", table.missed)));
        counted.join(" ")
    }
}

fn frame(kind: u8, flags: u8, id: u32, content: &[u8]) -> Vec<u8> {
    [&(content.len() as u32).to_be_bytes()[1..], &[kind, flags], &id.to_be_bytes(), content].concat()
}

fn call(id: u32) -> Vec<u8> {
    [frame(HEADERS, 4, id, &[0x83]), frame(DATA, 1, id, &[0; 5])].concat()
}

fn success(id: u32) -> Vec<u8> {
    [frame(HEADERS, 4, id, &[0x88]), frame(DATA, 0, id, &[0; 5]), frame(HEADERS, 5, id, &[0xbe])].concat()
}

fn reset(id: u32, code: u8) -> Vec<u8> {
    frame(RST_STREAM, 0, id, &[0, 0, 0, code])
}

fn called() -> Connection {
    Connection::new().send(Client, &call(1))
}

#[test]
fn frames_may_be_split_anywhere() {
    let calls = [call(1), call(0x0102_0305)].concat();
    let failure = [frame(HEADERS, 4, 1, &[0x88]), frame(HEADERS, 5, 1, &[0xbe])].concat();
    let responses = [success(0x0102_0305), failure].concat();
    for size in 1..responses.len() {
        let asked = calls.chunks(size).fold(Connection::new(), |connection, part| connection.send(Client, part));
        let answered = responses.chunks(size).fold(asked.wait(5), |connection, part| connection.send(Server, part));
        assert_eq!(answered.close(Client), "Ok 5 Rejected 5", "{size}");
    }
}

#[test]
fn a_status_from_the_dynamic_table_is_known_while_all_there_are_of_one_class() {
    // 200 after a resize; 503 in Huffman's code, and again; 404; 201 in ASCII; either of the two.
    let blocks: [&[u8]; 6] =
        [&[0x3f, 0xe1, 0x1f, 0x88], &[0x4e, 0x83, 0x6c, 0x0c, 0xff], &[0xbe], &[0x8d], b"\x48\x03201", &[0xbf]];
    let connection = (1..).step_by(2).zip(blocks).fold(Connection::new(), |connection, (id, block)| {
        connection.send(Client, &frame(HEADERS, 5, id, &[0x82])).send(Server, &frame(HEADERS, 5, id, block))
    });
    assert_eq!(connection.close(Client), "Ok Failed Failed Rejected Ok Answered");
}

#[test]
fn deadlines_are_unanswered_and_hedged_or_repeated_calls_are_not() {
    assert_eq!(called().wait(995).send(Client, &reset(1, 8)).close(Client), "Unanswered");
    let both = called().send(Client, &call(3)).wait(2000).send(Client, &reset(1, 8));
    assert_eq!(both.send(Server, &frame(HEADERS, 5, 3, &[0x88])).close(Client), "Unanswered Unanswered");
    let impatient =
        |connection: Connection, id| connection.send(Client, &call(id)).wait(500).send(Client, &reset(id, 8));
    assert_eq!([1, 3, 5].into_iter().fold(Connection::new(), impatient).close(Client), "500 Unanswered Unanswered");
    assert_eq!(impatient(impatient(called(), 3).send(Server, &success(1)), 5).close(Client), "500 Ok 500 500");
    assert_eq!(called().send(Client, &call(3)).wait(500).close(Client), "500 500", "they are cancelled together");

    assert_eq!(called().send(Server, &reset(1, 7)).close(Server), "");
    let going_away = called().send(Client, &call(3)).send(Server, &frame(GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0]));
    assert_eq!(going_away.close(Server), "Unanswered");
}

#[test]
fn long_streams_are_neither_slow_nor_unanswered() {
    let response = success(1);
    let (message, trailers) = response.split_at(24);
    let late = || called().wait(30_000).sweep().send(Server, message);
    assert_eq!(late().wait(5000).send(Server, trailers).close(Server), "Ok");
    assert_eq!(late().close(Server), "Ok");
    assert_eq!(late().send(Server, trailers).close(Server), "Ok 30000", "a slow call");
    assert_eq!(called().wait(20_000).sweep().close(Server), "");
    assert_eq!(called().send(Server, &frame(HEADERS, 4, 1, &[0x88])).wait(5000).close(Client), "Answered");
    let two_way = Connection::new().send(Client, &frame(HEADERS, 4, 1, &[0x83]));
    assert_eq!(two_way.wait(5000).sweep().send(Server, &success(1)).close(Client), "Ok");
}

#[test]
fn the_streams_of_missed_segments_are_counted_as_missed() {
    let gap = called().wait(1).lose(Server, &success(1)).lose(Client, &[call(3), call(5)].concat());
    let after = gap.send(Client, &[0xaa; 20]).send(Client, &call(7)).send(Server, &[success(7), success(3)].concat());
    assert_eq!(after.wait(5000).close(Server), "Ok missed 3");
    assert_eq!(Connection::default().wait(1).send(Client, &call(901)).send(Server, &success(901)).close(Client), "Ok");
}
