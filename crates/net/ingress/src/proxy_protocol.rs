//! The PROXY protocol, versions 1 and 2: a load balancer that forwards TCP sends the client's address in a header
//! before the client's data (<https://www.haproxy.org/download/3.2/doc/proxy-protocol.txt>). The ingress can send one
//! with connections that it forwards as they are.

use std::net::{IpAddr, SocketAddr};

use proxy_header::{Error, ParseConfig, ProxiedAddress, ProxyHeader};

/// Maximum length of a header in bytes. The addresses need 52; load balancers may add some hundred bytes of extensions,
/// which are ignored.
pub(crate) const MAX_LENGTH: usize = 4096;
/// First bytes of a header of version 1.
const TEXT: &[u8] = b"PROXY ";
/// First bytes of a header of version 2.
const BINARY: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// Both ends of a client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Addresses {
    pub(crate) client: SocketAddr,
    /// The address that the client has connected to.
    pub(crate) destination: SocketAddr,
}

/// What a connection begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// The client's data, without a header.
    Data,
    /// A part of a header.
    Incomplete,
    Header {
        /// In bytes.
        length: usize,
        /// `None` if the load balancer itself opened the connection, for example for a health check, or does not know
        /// the address.
        addresses: Option<Addresses>,
    },
    /// A malformed header.
    Invalid,
}

/// Reads the first bytes of a connection.
pub(crate) fn read(first: &[u8]) -> Start {
    let begins_with = |signature: &[u8]| first.iter().zip(signature).all(|(byte, expected)| byte == expected);
    if !begins_with(TEXT) && !begins_with(BINARY) {
        return Start::Data;
    }
    // The parser would go on waiting for the fields that a line lacks.
    let is_whole_line = first.starts_with(TEXT) && first.contains(&b'\n');
    let may_go_on = !is_whole_line && first.len() < MAX_LENGTH;
    match ProxyHeader::parse(first, ParseConfig::default()) {
        Ok((header, length)) if length <= MAX_LENGTH => {
            let addresses = header.proxied_address();
            let addresses = addresses.map(|ends| Addresses { client: ends.source, destination: ends.destination });
            Start::Header { length, addresses }
        }
        Err(Error::BufferTooShort) if may_go_on => Start::Incomplete,
        _ => Start::Invalid,
    }
}

/// Returns a header of version 2.
pub(crate) fn write(Addresses { client, destination }: Addresses) -> Vec<u8> {
    // Both addresses must be of one family.
    let is_v4 = client.ip().to_canonical().is_ipv4() && destination.ip().to_canonical().is_ipv4();
    let in_family = |address: SocketAddr| match address.ip().to_canonical() {
        IpAddr::V4(ip) if !is_v4 => SocketAddr::from((ip.to_ipv6_mapped(), address.port())),
        ip => SocketAddr::from((ip, address.port())),
    };
    let header = ProxyHeader::with_address(ProxiedAddress::stream(in_family(client), in_family(destination)));
    let mut bytes = Vec::new();
    header.encode_v2(&mut bytes).expect("the addresses are of one family");
    bytes
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    /// Maximum length of a header of version 1 in bytes.
    const MAX_LINE: usize = 107;

    /// Returns a header of version 2, followed by data.
    fn binary(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = u16::try_from(rest.len()).expect("short").to_be_bytes();
        [BINARY, &[command, family], &length, rest, b"GET /"].concat()
    }

    /// `addresses` are those of the client and of its destination, if there are any.
    fn header(length: usize, addresses: &str) -> Start {
        Start::Header { length, addresses: addresses.split_once(' ').map(|(client, to)| parse(client, to)) }
    }

    fn parse(client: &str, to: &str) -> Addresses {
        Addresses { client: client.parse().expect("an address"), destination: to.parse().expect("an address") }
    }

    const V4: [u8; 12] = [203, 0, 113, 7, 192, 0, 2, 1, 0x12, 0x67, 0, 80];

    #[test]
    fn headers_are_read_and_other_data_is_left() {
        // The longest lines are from the specification.
        let address = ["ffff"; 8].join(":");
        let longest = format!("PROXY UNKNOWN {address} {address} 65535 65535\r\n");
        let v6 = [&Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).octets()[..], &[0; 20]].concat();
        let extended = [&V4[..], &[4, 0, 1, 0]].concat();
        for (first, expected) in [
            (
                b"PROXY TCP4 255.255.255.255 255.255.255.255 65535 65535\r\n".to_vec(),
                header(56, "255.255.255.255:65535 255.255.255.255:65535"),
            ),
            (
                b"PROXY TCP4 203.0.113.7 192.0.2.1 4711 80\r\nGET /".to_vec(),
                header(42, "203.0.113.7:4711 192.0.2.1:80"),
            ),
            (b"PROXY TCP6 2001:db8::1 ::1 4711 80\r\n".to_vec(), header(36, "[2001:db8::1]:4711 [::1]:80")),
            (b"PROXY UNKNOWN\r\n".to_vec(), header(15, "")),
            (longest.into_bytes(), header(MAX_LINE, "")),
            (b"PROXY TCP4 203.0.113.7 192.0.2.1 4711 80\r".to_vec(), Start::Incomplete),
            (b"PRO".to_vec(), Start::Incomplete),
            (vec![], Start::Incomplete),
            (b"PROXY TCP4 2001:db8::1 ::1 4711 80\r\n".to_vec(), Start::Invalid),
            (b"PROXY TCP4 203.0.113.7\r\n".to_vec(), Start::Invalid),
            (b"PROXY TCP4 203.0.113.7 192.0.2.1 a 80\r\n".to_vec(), Start::Invalid),
            (b"PROXY \r\n".to_vec(), Start::Invalid),
            ([TEXT, &[b'a'; MAX_LINE]].concat(), Start::Invalid),
            (binary(0x21, 0x11, &V4), header(28, "203.0.113.7:4711 192.0.2.1:80")),
            (binary(0x21, 0x11, &extended), header(32, "203.0.113.7:4711 192.0.2.1:80")),
            (binary(0x21, 0x21, &v6), header(52, "[2001:db8::1]:0 [::]:0")),
            (binary(0x20, 0x11, &V4), header(28, "")),
            (binary(0x20, 0, &[]), header(16, "")),
            (binary(0x21, 0x31, &[0; 216]), header(232, "")),
            (binary(0x21, 0x11, &V4)[..27].to_vec(), Start::Incomplete),
            (BINARY.to_vec(), Start::Incomplete),
            (binary(0x21, 0x11, &V4[..8]), Start::Invalid),
            (binary(0x11, 0x11, &V4), Start::Invalid),
            (binary(0x21, 0x11, &[0; MAX_LENGTH]), Start::Invalid),
            (b"PROPFIND / HTTP/1.1\r\n".to_vec(), Start::Data),
            (b"PRI * HTTP/2.0\r\n".to_vec(), Start::Data),
            (b"\x16\x03\x01".to_vec(), Start::Data),
        ] {
            assert_eq!(read(&first), expected, "{}", first.escape_ascii());
        }
    }

    #[test]
    fn written_headers_can_be_read() {
        let ingress = "[::ffff:192.0.2.1]:443";
        for (client, to, expected) in [
            ("203.0.113.7:4711", "192.0.2.1:80", header(28, "203.0.113.7:4711 192.0.2.1:80")),
            ("[::ffff:203.0.113.7]:4711", ingress, header(28, "203.0.113.7:4711 192.0.2.1:443")),
            ("[2001:db8::1]:4711", "[2001:db8::2]:443", header(52, "[2001:db8::1]:4711 [2001:db8::2]:443")),
            ("[2001:db8::1]:4711", ingress, header(52, "[2001:db8::1]:4711 [::ffff:192.0.2.1]:443")),
        ] {
            let written = write(parse(client, to));
            assert_eq!(read(&written), expected, "{client} {to}");
        }
        let written = write(parse("203.0.113.7:4711", "192.0.2.1:80"));
        assert_eq!(written, [BINARY, &[0x21, 0x11, 0, 12], &V4].concat());
    }

    #[test]
    fn arbitrary_input_is_parsed_or_rejected() {
        let good = [b"PROXY TCP4 203.0.113.7 192.0.2.1 4711 80\r\nGET /".to_vec(), binary(0x21, 0x11, &V4)];
        warren_fuzz::fuzz(&[&good[0], &good[1]], |first| {
            if let Start::Header { length, .. } = read(first) {
                assert!(length <= first.len(), "{length}");
            }
        });
    }
}
