//! Headers of forwarded requests and responses: removes hop-by-hop headers (RFC 9110, section 7.6.1), and those with
//! which clients could forge their address.

use std::net::{IpAddr, SocketAddr};

use cookie::Cookie;
use http::{
    HeaderMap, HeaderValue,
    header::{CONNECTION, COOKIE, HOST, HeaderName, LOCATION, SET_COOKIE, TE, TRAILER, TRANSFER_ENCODING, UPGRADE},
};
use siphasher::sip::SipHasher13;
use warren_routing::Rewrite;

use crate::client::Client;

const HOP_BY_HOP: [&str; 8] = [
    "connection",
    "http2-settings",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];

pub(crate) const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(crate) const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(crate) const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
pub(crate) const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Headers in which proxies report the client's address and request.
const CLIENT_HEADERS: [&str; 15] = [
    "front-end-https",
    "true-client-ip",
    "x-client-ip",
    "x-cluster-client-ip",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-ssl",
    "x-original-url",
    "x-real-ip",
    "x-rewrite-url",
];

/// The client's certificate (RFC 9440).
const CLIENT_CERT: HeaderName = HeaderName::from_static("client-cert");

/// Headers that are not forwarded, not even from trusted proxies: only this ingress may set those of certificates, and
/// many proxies pass on the client's `Forwarded`.
const REMOVED: [&str; 3] = ["client-cert", "client-cert-chain", "forwarded"];

/// Headers with a checksum of the body (RFC 9530, and the older ones that it replaces).
pub(crate) const CHECKSUMS: [&str; 4] = ["content-digest", "content-md5", "digest", "repr-digest"];

/// Fields that a server needs before the body, and that are therefore never trailers (RFC 9110, section 6.5.1).
const ONLY_HEADERS: [&str; 22] = [
    "authorization",
    "cache-control",
    "content-encoding",
    "content-length",
    "content-range",
    "content-type",
    "cookie",
    "expect",
    "host",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "max-forwards",
    "origin",
    "proxy",
    "range",
    "traceparent",
    "tracestate",
    "trailer",
    "x-http-method-override",
];
/// Maximum number of trailers of a request that are forwarded.
pub(crate) const MAX_TRAILERS: usize = 16;

/// Whether a header with a comma-separated list contains `word`.
pub(crate) fn has_word(headers: &HeaderMap, name: &HeaderName, word: &str) -> bool {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|known| known.trim().eq_ignore_ascii_case(word))
}

/// Whether a message has no transfer coding, or only `chunked`, which is the only one that the ingress decodes.
pub(crate) fn has_known_coding(headers: &HeaderMap) -> bool {
    let mut codings = headers.get_all(TRANSFER_ENCODING).iter();
    codings.next().is_none_or(|coding| coding.as_bytes().eq_ignore_ascii_case(b"chunked")) && codings.next().is_none()
}

/// Returns the protocol of an upgrade request, for example `websocket`. Upgrades to HTTP itself, like `h2c`, are
/// ignored: requests in the tunnel would bypass the rules.
pub(crate) fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let is_http = |protocol: &HeaderValue| {
        let protocol = protocol.to_str().unwrap_or_default().to_ascii_lowercase();
        protocol.split(',').any(|protocol| protocol.trim().starts_with("h2") || protocol.trim().starts_with("http"))
    };
    headers.get(UPGRADE).filter(|to| has_word(headers, &CONNECTION, "upgrade") && !is_http(to)).cloned()
}

/// Beginning of the names of the cookies for sticky sessions.
const STICKY: &str = "warren-container-";

/// Returns all cookies that have a name and a value. Browsers send any bytes that a site has set, not only UTF-8.
fn cookies(headers: &HeaderMap) -> impl Iterator<Item = Cookie<'_>> {
    let lines = headers.get_all(COOKIE).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
    lines.flat_map(Cookie::split_parse).flatten()
}

/// Returns all cookies with this name.
pub(crate) fn cookies_named<'a>(headers: &'a HeaderMap, name: &str) -> impl Iterator<Item = Cookie<'a>> {
    cookies(headers).filter(move |cookie| cookie.name() == name)
}

/// Returns the client's cookies for sticky sessions, including those for other services on the same host.
pub(crate) fn sticky(headers: &HeaderMap) -> impl Iterator<Item = Cookie<'_>> {
    cookies(headers).filter(|cookie| cookie.name().starts_with(STICKY))
}

/// Adds the cookie for sticky sessions to a response. It lasts as long as the browser's session. `target` is the
/// service and port, like `web:80`: each has its own cookie, because services that share a host would overwrite a
/// common one.
pub(crate) fn set_sticky(headers: &mut HeaderMap, target: &str, value: &str, is_tls: bool) {
    let secure = if is_tls { "; Secure" } else { "" };
    // The same on all nodes.
    let name = format!("{STICKY}{:016x}", SipHasher13::new().hash(target.as_bytes()));
    if let Ok(cookie) = HeaderValue::from_str(&format!("{name}={value}; Path=/; HttpOnly; SameSite=Lax{secure}")) {
        headers.append(SET_COOKIE, cookie);
    }
}

/// Removes hop-by-hop headers.
pub(crate) fn strip(headers: &mut HeaderMap) {
    let mut listed = Vec::new();
    // The usual value names a header that is hop-by-hop anyway.
    for value in headers.get_all(CONNECTION).iter().filter(|value| *value != "keep-alive") {
        let names = value.to_str().unwrap_or_default().split(',');
        listed.extend(names.filter_map(|name| name.trim().parse::<HeaderName>().ok()));
    }
    // Comparing the few names that are there is faster than looking for all that could be.
    remove_if(headers, |name| HOP_BY_HOP.contains(&name) || listed.iter().any(|known| known.as_str() == name));
}

/// Whether servers may treat both names, in lower case, as the same. CGI and PHP turn punctuation into `_`, so that
/// `X_Real_Ip` and `X.Real.Ip` can replace `X-Real-Ip`.
fn is_alias(name: &str, known: &str) -> bool {
    let dashed = |byte: u8| if byte.is_ascii_alphanumeric() { byte } else { b'-' };
    name.len() == known.len() && name.bytes().map(dashed).eq(known.bytes().map(dashed))
}

/// Removes headers by their names in lower case, and their aliases.
pub(crate) fn remove(headers: &mut HeaderMap, names: &[impl AsRef<str>]) {
    if !names.is_empty() {
        remove_if(headers, |name| names.iter().any(|known| is_alias(name, known.as_ref())));
    }
}

fn remove_if(headers: &mut HeaderMap, is_listed: impl Fn(&str) -> bool) {
    let found: Vec<_> = headers.keys().filter(|name| is_listed(name.as_str())).cloned().collect();
    for name in found {
        headers.remove(name);
    }
}

/// Reads an address from `X-Forwarded-For`, which may have a port.
fn address(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    let with_port = || text.parse::<SocketAddr>().ok().map(|address| address.ip());
    text.trim_matches(['[', ']']).parse().ok().or_else(with_port)
}

/// Returns the `X-Forwarded-For` of a trusted proxy, extended by its address, and the client: the last address in it
/// that is not a trusted proxy. Clients can only forge earlier ones.
pub(crate) fn origin(
    headers: &HeaderMap,
    proxy: Client,
    trusts: impl Fn(IpAddr) -> bool,
) -> (Option<HeaderValue>, Client) {
    let lines = headers.get_all(FORWARDED_FOR).iter().map(HeaderValue::as_bytes);
    let chain = lines.collect::<Vec<_>>().join(&b", "[..]);
    let text = String::from_utf8_lossy(&chain);
    let own = proxy.header().clone();
    let (mut client, mut last) = (proxy, None);
    for address in text.rsplit(',').map_while(address) {
        last = Some(address);
        if !trusts(address) {
            break;
        }
    }
    if let Some(address) = last {
        client.set_address(address);
    }
    // With several proxies this is a list, the client's connection first. Traefik sends `wss` for WebSockets.
    if let Some(schemes) = headers.get(FORWARDED_PROTO).and_then(|schemes| schemes.to_str().ok()) {
        let scheme = schemes.split(',').next().unwrap_or_default().trim();
        client.is_tls = ["https", "wss"].iter().any(|secure| scheme.eq_ignore_ascii_case(secure));
    }
    let all = [&chain[..], if chain.is_empty() { b"" } else { b", " }, own.as_bytes()].concat();
    (HeaderValue::from_bytes(&all).ok(), client)
}

/// Converts a client's headers to those for the container. `forwarded_for` is the value from trusted proxies, whose
/// other headers about the client are then kept.
pub(crate) fn for_container(
    headers: &mut HeaderMap,
    authority: &str,
    client: &Client,
    forwarded_for: Option<&HeaderValue>,
) {
    let has_trailers = has_word(headers, &TE, "trailers");
    strip(headers);
    let original = forwarded_for.and_then(|_| headers.get(FORWARDED_HOST).cloned());
    // Trusted proxies overwrite only the standard spellings: an alias like `X_Real_Ip` still comes from the client.
    let is_trusted = |name: &str| forwarded_for.is_some() && CLIENT_HEADERS.contains(&name);
    let is_forged = |name: &str| CLIENT_HEADERS.iter().chain(&REMOVED).any(|known| is_alias(name, known));
    // `Expect` is removed because the ingress itself sends `100 Continue`, when it begins to forward the body;
    // `Trailer` because not all trailers are forwarded.
    remove_if(headers, |name| matches!(name, "expect" | "trailer") || is_forged(name) && !is_trusted(name));
    if let Some(certificate) = &client.certificate {
        headers.insert(CLIENT_CERT, certificate.header.clone());
    }
    if has_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    // HTTP/2 clients may send several `Cookie` headers, which HTTP/1.1 does not allow (RFC 9113, section 8.2.3).
    let cookies = headers.get_all(COOKIE);
    if cookies.iter().nth(1).is_some()
        && let Ok(together) =
            HeaderValue::from_bytes(&Vec::from_iter(cookies.iter().map(HeaderValue::as_bytes)).join(&b"; "[..]))
    {
        headers.insert(COOKIE, together);
    }
    // Usually the client's own value, which is not copied.
    let host = headers.get(HOST).filter(|host| host.as_bytes() == authority.as_bytes()).cloned();
    let replaced = || HeaderValue::from_str(authority).ok().inspect(|host| drop(headers.insert(HOST, host.clone())));
    if let Some(host) = host.or_else(replaced) {
        headers.insert(FORWARDED_HOST, original.unwrap_or(host));
    }
    headers.insert(FORWARDED_FOR, forwarded_for.unwrap_or(client.header()).clone());
    headers.insert(REAL_IP, client.header().clone());
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(if client.is_tls { "https" } else { "http" }));
}

/// Tells the container which prefix was removed from the path, after the one that trusted proxies removed.
pub(crate) fn add_prefix(headers: &mut HeaderMap, prefix: &str) {
    let outer = headers.get(FORWARDED_PREFIX).and_then(|outer| outer.to_str().ok()).unwrap_or_default();
    if let Ok(both) = HeaderValue::try_from([outer.trim_end_matches('/'), prefix].concat()) {
        headers.insert(FORWARDED_PREFIX, both);
    }
}

/// Undoes a rule's change of the path in the `Location` of the response to a request to `authority`.
pub(crate) fn map_location(headers: &mut HeaderMap, rewrite: &Rewrite, authority: &str) {
    let location = headers.get(LOCATION).and_then(|location| str::from_utf8(location.as_bytes()).ok());
    let mapped = location.and_then(|location| rewrite.location(location, authority));
    if let Some(Ok(mapped)) = mapped.map(HeaderValue::try_from) {
        headers.insert(LOCATION, mapped);
    }
}

/// Returns the trailers that a request announces, except hop-by-hop ones.
pub(crate) fn announced_trailers(headers: &HeaderMap) -> Vec<HeaderName> {
    let values = headers.get_all(TRAILER).iter().filter_map(|value| value.to_str().ok());
    let mut names: Vec<HeaderName> = values
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .take(MAX_TRAILERS)
        .collect();
    names.retain(|name| !has_word(headers, &CONNECTION, name.as_str()));
    names.sort_by(|a, b| a.as_str().cmp(b.as_str()));
    names.dedup();
    names
}

/// Returns the trailers that a container may get with these final headers, and announces them. Some servers merge
/// trailers into the headers: none may have the name of a header, or one that is `removed` from the headers.
pub(crate) fn allow_trailers(
    headers: &mut HeaderMap,
    mut names: Vec<HeaderName>,
    removed: &[HeaderName],
) -> Vec<HeaderName> {
    names.retain(|name| {
        let known = headers.keys().chain(removed).map(HeaderName::as_str).chain(HOP_BY_HOP);
        !known.chain(CLIENT_HEADERS).chain(REMOVED).chain(ONLY_HEADERS).any(|known| is_alias(name.as_str(), known))
    });
    if !names.is_empty()
        && let Ok(list) = HeaderValue::try_from(names.join(", "))
    {
        headers.insert(TRAILER, list);
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(list: &[(&'static str, &'static str)]) -> HeaderMap {
        list.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn a_cookie_that_is_not_ascii_does_not_hide_others() {
        let line = HeaderValue::from_bytes(b"name=Jos\xe9; session=a=b; warren-container-web=7").expect("valid");
        let headers = HeaderMap::from_iter([(COOKIE, line)]);
        assert_eq!(cookies_named(&headers, "name").count(), 1);
        assert_eq!(cookies_named(&headers, "session").collect::<Vec<_>>(), [Cookie::new("session", "a=b")]);
        assert_eq!(sticky(&headers).collect::<Vec<_>>(), [Cookie::new("warren-container-web", "7")]);
    }

    #[test]
    fn hop_by_hop_headers_are_not_forwarded() {
        let mut changed = headers(&[
            ("connection", "keep-alive, X-Secret, x-forwarded-host"),
            ("x-secret", "1"),
            ("transfer-encoding", "chunked"),
            ("te", "trailers, deflate"),
            ("x-forwarded-for", "10.0.0.1"),
            ("x-real-ip", "10.0.0.1"),
            ("x_forwarded_for", "10.0.0.1"),
            ("x.forwarded.for", "10.0.0.1"),
            ("client_cert", ":MAA=:"),
            ("client.cert", ":MAA=:"),
            ("accept", "*/*"),
        ]);
        changed.append(COOKIE, HeaderValue::from_static("a=1"));
        changed.append(COOKIE, HeaderValue::from_static("b=2"));
        let client = Client::tls(IpAddr::from([192, 0, 2, 7]), None, None);
        for_container(&mut changed, "a.example:8080", &client, None);
        let expected = headers(&[
            ("te", "trailers"),
            ("accept", "*/*"),
            ("cookie", "a=1; b=2"),
            ("host", "a.example:8080"),
            ("x-forwarded-host", "a.example:8080"),
            ("x-forwarded-for", "192.0.2.7"),
            ("x-forwarded-proto", "https"),
            ("x-real-ip", "192.0.2.7"),
        ]);
        assert_eq!(changed, expected);
    }

    #[test]
    fn clients_cannot_add_headers_that_trusted_proxies_pass_on() {
        let chain = HeaderValue::from_static("192.0.2.7, 10.0.0.1");
        let mut changed = headers(&[
            ("x-forwarded-for", "192.0.2.7"),
            ("x_forwarded_for", "10.0.0.1"),
            ("x_real_ip", "10.0.0.1"),
            ("x-forwarded-port", "443"),
            ("x_forwarded_port", "80"),
            ("forwarded", "for=10.0.0.1"),
        ]);
        let client = Client::tls(IpAddr::from([192, 0, 2, 7]), None, None);
        for_container(&mut changed, "a.example", &client, Some(&chain));
        let expected = headers(&[
            ("host", "a.example"),
            ("x-forwarded-for", "192.0.2.7, 10.0.0.1"),
            ("x-forwarded-host", "a.example"),
            ("x-forwarded-port", "443"),
            ("x-forwarded-proto", "https"),
            ("x-real-ip", "192.0.2.7"),
        ]);
        assert_eq!(changed, expected);
    }

    #[test]
    fn only_trusted_proxies_can_set_the_client_address() {
        let proxy = || Client::plain(IpAddr::from([10, 0, 0, 1]));
        let trusts = |address: IpAddr| matches!(address, IpAddr::V4(it) if it.octets()[0] == 10);
        for (chain, expected) in [
            ("203.0.113.5, 198.51.100.7, 10.0.0.2", "198.51.100.7"),
            ("198.51.100.7:4711", "198.51.100.7"),
            ("[2001:db8::1]:443, 10.0.0.2", "2001:db8::1"),
            ("198.51.100.7, unknown", "10.0.0.1"),
            ("10.0.0.3", "10.0.0.3"),
        ] {
            let headers = headers(&[("x-forwarded-for", chain), ("x-forwarded-proto", "https")]);
            let (forwarded, client) = origin(&headers, proxy(), trusts);
            assert_eq!((client.address().to_string().as_str(), client.is_tls), (expected, true), "{chain}");
            assert_eq!(forwarded.expect("it is kept"), format!("{chain}, 10.0.0.1"));
        }
        for (scheme, is_tls) in [("https, http", true), ("wss", true), ("http,https", false), ("ws", false)] {
            let (_, client) = origin(&headers(&[("x-forwarded-proto", scheme)]), proxy(), trusts);
            assert_eq!(client.is_tls, is_tls, "{scheme}");
        }
    }

    #[test]
    fn upgrades_require_connection_and_upgrade_headers() {
        assert!(upgrade(&headers(&[("connection", "keep-alive, Upgrade"), ("upgrade", "websocket")])).is_some());
        assert!(upgrade(&headers(&[("upgrade", "websocket")])).is_none());
        assert!(upgrade(&headers(&[("connection", "upgrade")])).is_none());
        assert!(upgrade(&headers(&[("connection", "upgrade, http2-settings"), ("upgrade", "x, H2c")])).is_none());
    }
}
