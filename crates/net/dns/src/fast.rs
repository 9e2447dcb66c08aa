//! Fast path for the most frequent query, the addresses of a service: answers it on raw bytes. All other requests are
//! left to the general path, which gives the same answer to this query as well.

use std::net::IpAddr;

use hickory_server::proto::rr::RecordType;
use rand::seq::SliceRandom as _;
use warren_spec::Stack;

use crate::zone::{TTL, Zone};

const HEADER: usize = 12;
const MAX_LABEL: usize = 63;
const MAX_NAME: usize = 255;
/// Most labels before the domain, as in `vip.SERVICE.STACK`. Longer aliases take the general path.
const MAX_HOST_LABELS: usize = 3;
/// Header flags that rule out a plain query: response (QR), an opcode other than QUERY, truncated (TC).
const NOT_PLAIN: u16 = 0b1111_1010_0000_0000;
const RESPONSE: u16 = 1 << 15;
const AUTHORITATIVE: u16 = 1 << 10;
const RECURSION_DESIRED: u16 = 1 << 8;
const RECURSION_AVAILABLE: u16 = 1 << 7;
const CHECKING_DISABLED: u16 = 1 << 4;
const CLASS_IN: u16 = 1;
/// Compression pointer to the name in the question.
const SAME_NAME: [u8; 2] = [0xc0, HEADER as u8];
const OPT: u16 = 41;
/// Maximum size of an answer in bytes without EDNS.
const MIN_PAYLOAD: u16 = 512;

/// A plain A or AAAA query.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Question<'a> {
    /// Header and question section, as received.
    message: &'a [u8],
    name: &'a [u8],
    pub(crate) kind: RecordType,
    /// The client's EDNS payload size, if it uses EDNS.
    payload: Option<u16>,
}

fn word(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

fn split_label(name: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = name.split_first()?;
    rest.split_at_checked(usize::from(*length))
}

/// Returns what precedes the address in an A or AAAA record for the name in the question.
#[must_use]
pub fn record_header(kind: RecordType) -> [u8; 12] {
    let length: u16 = if kind == RecordType::A { 4 } else { 16 };
    let mut header = [0; 12];
    header[..2].copy_from_slice(&SAME_NAME);
    header[2..4].copy_from_slice(&u16::from(kind).to_be_bytes());
    header[4..6].copy_from_slice(&CLASS_IN.to_be_bytes());
    header[6..10].copy_from_slice(&TTL.to_be_bytes());
    header[10..].copy_from_slice(&length.to_be_bytes());
    header
}

impl<'a> Question<'a> {
    /// Parses a request. Returns `None` if it needs the general path.
    pub(crate) fn read(bytes: &'a [u8]) -> Option<Self> {
        let counts = [word(bytes, 4)?, word(bytes, 6)?, word(bytes, 8)?, word(bytes, 10)?];
        let [1, 0, 0, additional @ (0 | 1)] = counts else { return None };
        if word(bytes, 2)? & NOT_PLAIN != 0 {
            return None;
        }
        let mut end = HEADER;
        // Compressed names are left to the general path.
        loop {
            match usize::from(*bytes.get(end)?) {
                0 => break,
                length @ 1..=MAX_LABEL => end += 1 + length,
                _ => return None,
            }
        }
        end += 1;
        if end - HEADER > MAX_NAME {
            return None;
        }
        let kind = match word(bytes, end)? {
            1 => RecordType::A,
            28 => RecordType::AAAA,
            _ => return None,
        };
        let name = &bytes[HEADER..end];
        end += 4;
        if word(bytes, end - 2)? != CLASS_IN {
            return None;
        }
        let payload = match additional {
            0 if bytes.len() == end => None,
            // An OPT record: root name, type, payload size, extended code and version, flags, and options, which are
            // ignored.
            1 if bytes.get(end)? == &0
                && word(bytes, end + 1)? == OPT
                && bytes.get(end + 6)? == &0
                && bytes.len() == end + 11 + usize::from(word(bytes, end + 9)?) =>
            {
                Some(word(bytes, end + 3)?)
            }
            _ => return None,
        };
        Some(Self { message: &bytes[..end], name, kind, payload })
    }

    /// Writes the answer to `out`. Returns false if the general path must answer. `scratch` is a reusable buffer.
    pub(crate) fn answer(
        &self,
        zone: &Zone,
        client: &Stack,
        max_payload: u16,
        scratch: &mut Vec<IpAddr>,
        out: &mut Vec<u8>,
    ) -> bool {
        scratch.clear();
        if self.look_up(zone, client, scratch).is_none() {
            return false;
        }
        scratch.retain(|address| address.is_ipv4() == (self.kind == RecordType::A));
        scratch.shuffle(&mut rand::rng());
        self.write(zone, scratch, max_payload, out)
    }

    /// Appends the name's addresses to `into`. Returns `None` if no service or container has that name.
    fn look_up(&self, zone: &Zone, client: &Stack, into: &mut Vec<IpAddr>) -> Option<()> {
        let mut lower = [0; MAX_NAME];
        let lower = &mut lower[..self.name.len()];
        lower.copy_from_slice(self.name);
        lower.make_ascii_lowercase();
        let (mut labels, mut count, mut rest) = ([""; MAX_HOST_LABELS], 0, &*lower);
        let is_domain = |rest: &[u8]| rest.eq_ignore_ascii_case(zone.domain_bytes());
        while rest != [0] && !is_domain(rest) {
            let (label, after) = split_label(rest)?;
            *labels.get_mut(count)? = std::str::from_utf8(label).ok()?;
            (count, rest) = (count + 1, after);
        }
        let (stack, host) = zone.locate(client, &labels[..count], is_domain(rest))?;
        zone.addresses(stack, host, into).then_some(())
    }

    fn write(&self, zone: &Zone, addresses: &[IpAddr], max_payload: u16, out: &mut Vec<u8>) -> bool {
        out.clear();
        out.extend_from_slice(self.message);
        let asked = u16::from_be_bytes([self.message[2], self.message[3]]);
        let flags = RESPONSE | AUTHORITATIVE | RECURSION_AVAILABLE | asked & (RECURSION_DESIRED | CHECKING_DISABLED);
        out[2..4].copy_from_slice(&flags.to_be_bytes());
        out[6..8].copy_from_slice(&(addresses.len() as u16).to_be_bytes());
        let header = record_header(self.kind);
        for address in addresses {
            out.extend_from_slice(&header);
            match address {
                IpAddr::V4(v4) => out.extend_from_slice(&v4.octets()),
                IpAddr::V6(v6) => out.extend_from_slice(&v6.octets()),
            }
        }
        if addresses.is_empty() {
            out[8..10].copy_from_slice(&1_u16.to_be_bytes());
            out.extend_from_slice(zone.soa_bytes());
        }
        let payload = self.payload.map(|payload| payload.clamp(MIN_PAYLOAD, max_payload));
        if let Some(payload) = payload {
            out.push(0);
            out.extend_from_slice(&OPT.to_be_bytes());
            out.extend_from_slice(&payload.to_be_bytes());
            // Extended code, version, flags and options are all zero.
            out.extend_from_slice(&[0; 6]);
        } else {
            out[10..12].copy_from_slice(&[0, 0]);
        }
        // A longer answer has to be truncated, which the general path does.
        out.len() <= usize::from(payload.unwrap_or(MIN_PAYLOAD))
    }
}

#[cfg(test)]
mod tests {
    use hickory_server::{
        net::xfer::Protocol,
        proto::{
            op::{DnsResponse, Edns, Message, MessageType, OpCode, Query, ResponseCode},
            rr::{LowerName, Name},
        },
        server::Request,
    };
    use proptest::prelude::*;
    use warren_proto::v1;

    use super::*;
    use crate::zone::Answer;

    const MAX: u16 = 1232;

    fn zone(endpoints: u8) -> Zone {
        let addresses = |i: u8| vec![format!("10.128.0.{i}"), format!("fd00::{i:x}")];
        let endpoint =
            |i| v1::Endpoint { slot: u32::from(i), addresses: addresses(i), healthy: true, ..Default::default() };
        let service = |id: &str, name: &str, mode: v1::EndpointMode| v1::ServiceEntry {
            id: id.to_owned(),
            name: name.to_owned(),
            virtual_addresses: vec!["10.127.0.1".to_owned()],
            endpoint_mode: mode.into(),
            endpoints: (1..=endpoints).map(endpoint).collect(),
            ..Default::default()
        };
        let mut zone = Zone::new("Warren.example", &[]).expect("a zone");
        let services = [service("1", "web", v1::EndpointMode::Dnsrr), service("2", "db", v1::EndpointMode::Vip)];
        zone.update(&[], services.iter());
        zone
    }

    fn request(name: &str, kind: RecordType, edns: Option<u16>) -> Vec<u8> {
        let mut message = Message::new(7, MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.add_query(Query::query(Name::from_ascii(name).expect("a name"), kind));
        if let Some(payload) = edns {
            let mut edns = Edns::new();
            edns.set_max_payload(payload);
            message.set_edns(edns);
        }
        message.to_vec().expect("encodable")
    }

    fn answered(zone: &Zone, request: &[u8]) -> Option<Message> {
        let mut out = Vec::new();
        let answered = Question::read(request)?.answer(zone, &Stack::DEFAULT, MAX, &mut Vec::new(), &mut out);
        answered.then(|| DnsResponse::from_buffer(out).expect("a message").into_message())
    }

    #[test]
    fn arbitrary_input_is_parsed_or_rejected() {
        let zone = zone(3);
        let good = [
            request("web.warren.example.", RecordType::A, Some(4096)),
            request("db.", RecordType::AAAA, None),
            request("x.y.z.example.", RecordType::TXT, Some(100)),
        ];
        let good: Vec<_> = good.iter().map(Vec::as_slice).collect();
        let (mut scratch, mut out) = (Vec::new(), Vec::new());
        warren_fuzz::fuzz(&good, |bytes| {
            out.clear();
            if let Some(question) = Question::read(bytes) {
                let _ = question.answer(&zone, &Stack::DEFAULT, MAX, &mut scratch, &mut out);
                assert!(out.len() <= usize::from(MAX), "{} bytes", out.len());
            }
        });
    }

    #[test]
    fn plain_queries_are_answered() {
        let zone = zone(3);
        for name in ["web.warren.example.", "WEB.Warren.EXAMPLE.", "web."] {
            for edns in [None, Some(100), Some(4096)] {
                let request = request(name, RecordType::A, edns);
                let answer = answered(&zone, &request).expect("an answer");
                assert_eq!((answer.metadata.id, answer.metadata.response_code), (7, ResponseCode::NoError));
                assert_eq!(answer.metadata.message_type, MessageType::Response);
                assert!(answer.metadata.authoritative && answer.metadata.recursion_available);
                assert!(answer.metadata.recursion_desired && !answer.metadata.truncation);
                // The name's case is preserved.
                assert_eq!(answer.queries[0].name().to_ascii(), name);
                let mut addresses: Vec<_> = answer.answers.iter().map(|record| record.data.to_string()).collect();
                addresses.sort();
                assert_eq!(addresses, ["10.128.0.1", "10.128.0.2", "10.128.0.3"]);
                assert!(
                    answer.answers.iter().all(|record| record.ttl == TTL && record.name == *answer.queries[0].name())
                );
                assert_eq!(answer.edns.map(|edns| edns.max_payload()), edns.map(|payload| payload.clamp(512, MAX)));
            }
        }
        let of = |name: &str, kind| {
            answered(&zone, &request(name, kind, None)).map(|answer| answer.answers[0].data.to_string())
        };
        assert_eq!(of("web-2.", RecordType::AAAA).as_deref(), Some("fd00::2"));
        assert_eq!(of("db.warren.example.", RecordType::A).as_deref(), Some("10.127.0.1"));
        assert_eq!(of("VIP.web.", RecordType::A).as_deref(), Some("10.127.0.1"));
        assert_eq!(of("vip.web.Default.warren.example.", RecordType::A).as_deref(), Some("10.127.0.1"));
        let no_data = answered(&zone, &request("db.", RecordType::AAAA, Some(4096))).expect("an answer");
        assert_eq!((no_data.answers, no_data.authorities), (Vec::new(), vec![zone.soa().clone()]));
        // NXDOMAIN, and queries for the general path.
        for (name, kind) in [
            ("none.", RecordType::A),
            ("web.example.", RecordType::A),
            ("web.default.", RecordType::A),
            ("www.web.", RecordType::A),
            ("web.", RecordType::SRV),
            (".", RecordType::A),
        ] {
            assert_eq!(of(name, kind), None, "{name}");
        }
    }

    #[test]
    fn oversized_answers_are_left_to_the_general_path() {
        let zone = zone(60);
        assert_eq!(answered(&zone, &request("web.", RecordType::A, None)), None, "60 addresses in 512 bytes");
        let answer = answered(&zone, &request("web.", RecordType::A, Some(4096))).expect("an answer");
        assert_eq!(answer.answers.len(), 60);
        assert_eq!(answered(&zone, &request("web.", RecordType::AAAA, Some(4096))), None, "more than {MAX} bytes");
    }

    #[test]
    fn unusual_queries_are_left_to_the_general_path() {
        let plain = request("web.", RecordType::A, None);
        assert!(Question::read(&plain).is_some());
        let changed = |at: usize, value: u8| {
            let mut bytes = plain.clone();
            bytes[at] = value;
            bytes
        };
        for (what, bytes) in [
            ("a response", changed(2, 0x81)),
            ("a notification", changed(2, 0x21)),
            ("cut short", changed(2, 0x03)),
            ("two questions", changed(5, 2)),
            ("an answer", changed(7, 1)),
            ("another class", changed(plain.len() - 1, 3)),
            ("a pointer", changed(HEADER, 0xc0)),
            ("something behind", [plain.clone(), vec![0]].concat()),
            ("an empty message", Vec::new()),
        ] {
            assert_eq!(Question::read(&bytes), None, "{what}");
        }
        for length in 0..plain.len() {
            assert_eq!(Question::read(&plain[..length]), None, "{length} bytes of it");
        }
    }

    proptest! {
        /// The fast path never gives another answer than the general path.
        #[test]
        fn the_fast_path_agrees_with_the_general_path(
            mut bytes in prop_oneof![
                Just(request("web.", RecordType::A, None)),
                Just(request("web-1.warren.example.", RecordType::AAAA, Some(1000))),
            ],
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
            cut in any::<prop::sample::Index>(),
            whole in any::<bool>(),
        ) {
            for (at, value) in changes {
                let at = at.index(bytes.len());
                bytes[at] = value;
            }
            if !whole {
                bytes.truncate(cut.index(bytes.len()));
            }
            let zone = zone(3);
            if let Some(answer) = answered(&zone, &bytes) {
                let request = Request::from_bytes(bytes, ([127, 0, 0, 1], 1).into(), Protocol::Udp).expect("it is one");
                let info = request.request_info().expect("a question");
                let name: &LowerName = info.query.name();
                let general = zone.answer(&Stack::DEFAULT, name, info.query.query_type());
                let Some(Answer::Found { mut records, .. }) = general else {
                    panic!("answered {name}");
                };
                let mut answers = answer.answers.clone();
                let key = |record: &hickory_server::proto::rr::Record| record.data.to_string();
                records.sort_by_key(key);
                answers.sort_by_key(key);
                let data = |records: &[hickory_server::proto::rr::Record]| records.iter().map(key).collect::<Vec<_>>();
                prop_assert_eq!(data(&records), data(&answers));
            }
        }
    }
}
