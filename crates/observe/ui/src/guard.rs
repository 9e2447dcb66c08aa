//! Keeps other web sites out: checks on every request, and headers on every response.

use axum::{
    extract::Request,
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use cookie::Cookie;
use http::{HeaderMap, HeaderValue, StatusCode, header};

/// The port in the browser's address bar. Behind `ssh -L`, it need not be the gateway's.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BrowserPort(pub(crate) u16);

/// The header with the half of a session that the page stores. The other half is a cookie.
pub(crate) const KEY_HEADER: &str = "warren-session-key";

pub(crate) const FOREIGN_ORIGIN: &str = "the Origin header must match the Host header\n";

/// Names that no DNS server controls. A site could make any other name resolve to loopback, and then be of the same
/// origin as the gateway.
const LOOPBACK_NAMES: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

/// Headers of each response that does not set them itself.
const RESPONSE_HEADERS: [(&str, &str); 7] = [
    ("cache-control", "no-store"),
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
         trusted-types 'none'",
    ),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    // With `no-referrer`, browsers may send `Origin: null` for the page's own requests.
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

/// Middleware that refuses foreign requests, and adds a [`BrowserPort`] to the others.
pub(crate) async fn protect(mut request: Request, next: Next) -> Response {
    let mut response = match admit(&request) {
        Ok(port) => {
            request.extensions_mut().insert(port);
            next.run(request).await
        }
        Err(why) => (StatusCode::FORBIDDEN, why).into_response(),
    };
    add_headers(&mut response);
    response
}

pub(crate) fn add_headers(response: &mut Response) {
    for (name, value) in RESPONSE_HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
}

/// Whether a request is of a page at `origin`, or changes nothing and is of no other origin's script.
pub(crate) fn is_same_origin<B>(request: &http::Request<B>, origin: &str) -> bool {
    request.headers().get(header::ORIGIN).map_or(request.method().is_safe(), |sent| sent == origin)
}

/// Returns the values of all cookies with this name. Those of other servers on the host need not be ASCII, and may have the
/// same name.
pub(crate) fn cookies(request: &HeaderMap, name: &str) -> Vec<String> {
    let lines = request.get_all(header::COOKIE).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
    let all = lines.flat_map(Cookie::split_parse).flatten();
    all.filter(|cookie| cookie.name() == name).map(|cookie| cookie.value().to_owned()).collect()
}

fn admit(request: &Request) -> Result<BrowserPort, &'static str> {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let port = loopback_port(host).ok_or("the Host header must name 127.0.0.1, localhost or [::1]\n")?;
    is_same_origin(request, &format!("http://{host}")).then_some(BrowserPort(port)).ok_or(FOREIGN_ORIGIN)
}

fn loopback_port(host: &str) -> Option<u16> {
    match LOOPBACK_NAMES.iter().find_map(|name| host.strip_prefix(name))? {
        "" => Some(80),
        rest => rest.strip_prefix(':')?.parse().ok(),
    }
}
