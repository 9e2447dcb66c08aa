//! The `Forwarded` header of trusted proxies (RFC 7239).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use http::{HeaderMap, HeaderValue, header::FORWARDED};

use crate::headers::{FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PROTO};

/// Returns a function that finds `separator` outside quoted strings. It must get all characters in order, from either
/// end.
fn unquoted(separator: char) -> impl FnMut(char) -> bool {
    let mut is_quoted = false;
    move |character| {
        is_quoted ^= character == '"';
        character == separator && !is_quoted
    }
}

/// Returns a parameter of an element, without quotes; `None` if it is missing, empty or ambiguous.
fn parameter<'a>(element: &'a str, name: &str) -> Option<&'a str> {
    let pairs = element.split(unquoted(';')).filter_map(|pair| pair.trim().split_once('='));
    let mut values = pairs.filter(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value);
    let value = values.next()?.trim_matches('"');
    (!value.is_empty() && values.next().is_none()).then_some(value)
}

/// Parses a client's address (a "node" in RFC 7239), which may have a port. `None` for `unknown` and names like
/// `_proxy1`, and for IPv6 addresses without brackets, whose end could be a port.
fn address(node: &str) -> Option<IpAddr> {
    match node.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?.0.parse::<Ipv6Addr>().ok().map(IpAddr::V6),
        None => node.split(':').next()?.parse::<Ipv4Addr>().ok().map(IpAddr::V4),
    }
}

/// Converts the `Forwarded` header of a trusted proxy to `X-Forwarded-*` headers, unless it sends `X-Forwarded-For`.
///
/// Each proxy appends an element about its own client. They are read from the end, up to the first client that is not a
/// trusted proxy: it could have sent the rest itself, even with a quote that does not end.
pub(crate) fn convert(headers: &mut HeaderMap, trusts: impl Fn(IpAddr) -> bool) {
    if headers.contains_key(FORWARDED_FOR) {
        return;
    }
    let lines: Vec<_> = headers.get_all(FORWARDED).iter().map(HeaderValue::as_bytes).collect();
    let chain = String::from_utf8_lossy(&lines.join(&b", "[..])).into_owned();
    let (mut addresses, mut first) = (Vec::new(), "");
    for element in chain.rsplit(unquoted(',')).filter(|element| !element.trim().is_empty()) {
        first = element;
        let Some(address) = parameter(element, "for").and_then(address) else { break };
        addresses.push(address.to_string());
        if !trusts(address) {
            break;
        }
    }
    addresses.reverse();
    let addresses = addresses.join(", ");
    for (name, value) in [
        (FORWARDED_FOR, Some(addresses.as_str()).filter(|addresses| !addresses.is_empty())),
        (FORWARDED_PROTO, parameter(first, "proto")),
        (FORWARDED_HOST, parameter(first, "host").filter(|host| warren_routing::is_authority(host))),
    ] {
        if let Some(Ok(value)) = value.map(HeaderValue::from_str) {
            headers.insert(name, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `X-Forwarded-For`, `X-Forwarded-Proto` and `X-Forwarded-Host` for a request that has one `Forwarded`
    /// header per line of `forwarded`. Proxies in 10.0.0.0/8 are trusted.
    fn converted(forwarded: &str) -> [String; 3] {
        let mut headers = HeaderMap::new();
        for line in forwarded.lines() {
            headers.append(FORWARDED, HeaderValue::from_str(line).expect("valid"));
        }
        convert(&mut headers, |address| matches!(address, IpAddr::V4(it) if it.octets()[0] == 10));
        [FORWARDED_FOR, FORWARDED_PROTO, FORWARDED_HOST]
            .map(|name| headers.get(name).map(|value| value.to_str().expect("text").to_owned()).unwrap_or_default())
    }

    #[test]
    fn the_last_untrusted_address_is_the_client() {
        for (forwarded, expected) in [
            ("for=198.51.100.7;proto=https;host=a.example", ["198.51.100.7", "https", "a.example"]),
            ("For=\"198.51.100.7:4711\" ; PROTO=\"http\";by=_x", ["198.51.100.7", "http", ""]),
            ("for=\"198.51.100.7:_port\";host=\"a.example:8080\"", ["198.51.100.7", "", "a.example:8080"]),
            ("for=\"[2001:db8::1]:443\";proto=https, for=10.0.0.2;proto=ws", ["2001:db8::1, 10.0.0.2", "https", ""]),
            ("for=203.0.113.5;proto=http\nfor=198.51.100.7\nfor=10.0.0.2", ["198.51.100.7, 10.0.0.2", "", ""]),
            ("for=198.51.100.7, ,\n\n", ["198.51.100.7", "", ""]),
            ("", ["", "", ""]),
        ] {
            assert_eq!(converted(forwarded), expected, "{forwarded}");
        }
    }

    #[test]
    fn nodes_without_an_address_end_the_chain() {
        for (line, expected) in [
            ("for=203.0.113.5, for=unknown;proto=https", ["", "https", ""]),
            ("for=203.0.113.5, for=\"_hidden:80\", for=10.0.0.2", ["10.0.0.2", "", ""]),
            ("for=203.0.113.5, proto=https;host=a", ["", "https", "a"]),
            ("for=\"2001:db8::1:8080\"", ["", "", ""]),
            ("for=203.0.113.5;for=198.51.100.7", ["", "", ""]),
        ] {
            assert_eq!(converted(line), expected, "{line}");
        }
    }

    #[test]
    fn clients_cannot_hide_elements_in_quotes() {
        for line in [
            "for=203.0.113.5;by=\", for=198.51.100.7",
            "for=203.0.113.5;by=\", for=\"198.51.100.7:80\"",
            "for=198.51.100.7;by=\"a, for=203.0.113.5;for=203.0.113.6\"",
        ] {
            assert_eq!(converted(line), ["198.51.100.7", "", ""], "{line}");
        }
        assert_eq!(converted("for=198.51.100.7;host=\"a.example/<b>\""), ["198.51.100.7", "", ""]);
    }

    #[test]
    fn x_forwarded_for_has_priority() {
        let mut headers = HeaderMap::new();
        headers.insert(FORWARDED_FOR, HeaderValue::from_static("198.51.100.7"));
        headers.insert(FORWARDED, HeaderValue::from_static("for=203.0.113.5;proto=https"));
        let before = headers.clone();
        convert(&mut headers, |_| false);
        assert_eq!(headers, before);
    }

    #[test]
    fn arbitrary_input_is_parsed_or_rejected() {
        let good = "for=\"[2001:db8::1]:443\";proto=https;host=\"a.example\", for=10.0.0.2;by=_x";
        warren_fuzz::fuzz(&[good.as_bytes()], |input| {
            let Ok(value) = HeaderValue::from_bytes(input) else { return };
            let mut headers = HeaderMap::from_iter([(FORWARDED, value)]);
            convert(&mut headers, |address| address.is_ipv4());
            if let Some(chain) = headers.get(FORWARDED_FOR) {
                let chain = chain.to_str().expect("text");
                assert!(chain.split(", ").all(|address| address.parse::<IpAddr>().is_ok()), "{chain}");
            }
        });
    }
}
