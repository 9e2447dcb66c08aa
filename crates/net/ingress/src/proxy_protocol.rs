//! The PROXY protocol, versions 1 and 2: a load balancer that forwards TCP sends the client's address in a header
//! before the client's data (<https://www.haproxy.org/download/3.2/doc/proxy-protocol.txt>). The ingress can send one
//! with connections that it forwards as they are.

use std::net::{IpAddr, SocketAddr};

/// Maximum length of a header in bytes. The addresses need 52; load balancers may add some hundred bytes of extensions,
/// which are ignored.
pub(crate) const MAX_LENGTH: usize = 4096;
/// Maximum length of a header of version 1 in bytes.
const MAX_LINE: usize = 107;
/// First bytes of a header of version 1.
const TEXT: &[u8] = b"PROXY ";
/// First bytes of a header of version 2.
const BINARY: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// Version 2, and whose connection it is: the load balancer's own one, or that of a client.
const LOCAL: u8 = 0x20;
const PROXIED: u8 = 0x21;
/// Protocol and address family.
const TCP4: u8 = 0x11;
const TCP6: u8 = 0x21;
/// Length of a header of version 2 without addresses and extensions.
const FIXED: usize = 16;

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
    if begins_with(TEXT) {
        read_text(first)
    } else if begins_with(BINARY) {
        read_binary(first)
    } else {
        Start::Data
    }
}

/// Reads a header of version 1, like `PROXY TCP4 203.0.113.7 192.0.2.1 4711 80`.
fn read_text(first: &[u8]) -> Start {
    let line = &first[..first.len().min(MAX_LINE)];
    let Some(end) = line.windows(2).position(|end| end == b"\r\n") else {
        return if line.len() < MAX_LINE { Start::Incomplete } else { Start::Invalid };
    };
    let length = end + 2;
    let text = String::from_utf8_lossy(&line[..end]);
    let words: Vec<&str> = text.split(' ').collect();
    let addresses = match words[..] {
        ["PROXY", "UNKNOWN", ..] => return Start::Header { length, addresses: None },
        ["PROXY", family @ ("TCP4" | "TCP6"), client, destination, client_port, port] => {
            let address = |ip: &str, port: &str| {
                let ip = ip.parse::<IpAddr>().ok().filter(|ip| ip.is_ipv4() == (family == "TCP4"));
                ip.zip(port.parse().ok()).map(SocketAddr::from)
            };
            address(client, client_port).zip(address(destination, port))
        }
        _ => None,
    };
    header(length, addresses)
}

/// Returns a header with the addresses of the client and of its destination; invalid without them.
fn header(length: usize, addresses: Option<(SocketAddr, SocketAddr)>) -> Start {
    match addresses {
        Some((client, destination)) => Start::Header { length, addresses: Some(Addresses { client, destination }) },
        None => Start::Invalid,
    }
}

/// Reads a header of version 2.
fn read_binary(first: &[u8]) -> Start {
    let Some(&[command, family, high, low]) = first.get(BINARY.len()..FIXED) else { return Start::Incomplete };
    let length = FIXED + usize::from(u16::from_be_bytes([high, low]));
    if length > MAX_LENGTH {
        return Start::Invalid;
    }
    let Some(rest) = first.get(FIXED..length) else { return Start::Incomplete };
    match (command, family) {
        (PROXIED, TCP4) => header(length, addresses::<4>(rest)),
        (PROXIED, TCP6) => header(length, addresses::<16>(rest)),
        // A connection of the load balancer itself, or of a client without an IP address.
        (LOCAL | PROXIED, _) => Start::Header { length, addresses: None },
        _ => Start::Invalid,
    }
}

/// Reads the IP addresses of the client and of its destination, which have `N` bytes each, and then their ports.
fn addresses<const N: usize>(bytes: &[u8]) -> Option<(SocketAddr, SocketAddr)>
where
    IpAddr: From<[u8; N]>,
{
    let (client, rest) = bytes.split_first_chunk::<N>()?;
    let (destination, rest) = rest.split_first_chunk::<N>()?;
    let (client_port, rest) = rest.split_first_chunk()?;
    let address = |ip: &[u8; N], port: &[u8; 2]| SocketAddr::new(IpAddr::from(*ip), u16::from_be_bytes(*port));
    Some((address(client, client_port), address(destination, rest.first_chunk()?)))
}

/// Returns a header of version 2.
pub(crate) fn write(Addresses { client, destination: to }: Addresses) -> Vec<u8> {
    let (family, addresses) = match (client.ip().to_canonical(), to.ip().to_canonical()) {
        (IpAddr::V4(client), IpAddr::V4(to)) => (TCP4, [client.octets(), to.octets()].concat()),
        (client, to) => (TCP6, [client, to].map(octets).concat()),
    };
    let ports = [client.port().to_be_bytes(), to.port().to_be_bytes()].concat();
    // Both addresses and ports need at most 36 bytes.
    let length = (addresses.len() + ports.len()) as u16;
    [BINARY, &[PROXIED, family], &length.to_be_bytes(), &addresses, &ports].concat()
}

/// Returns an address as an IPv6 address.
fn octets(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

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
