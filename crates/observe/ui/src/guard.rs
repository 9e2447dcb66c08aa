//! Keeps other web sites out: checks on every request, and headers on every response.

use axum::{
    extract::Request,
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use http::{HeaderValue, StatusCode, header};

/// The port in the browser's address bar. Behind `ssh -L`, it need not be the gateway's.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BrowserPort(pub(crate) u16);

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
    for (name, value) in RESPONSE_HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

fn admit(request: &Request) -> Result<BrowserPort, &'static str> {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let port = loopback_port(host).ok_or("the Host header must name 127.0.0.1, localhost or [::1]\n")?;
    let is_own = match request.headers().get(header::ORIGIN) {
        Some(origin) => origin.as_bytes().strip_prefix(b"http://") == Some(host.as_bytes()),
        None => request.method().is_safe(),
    };
    is_own.then_some(BrowserPort(port)).ok_or("the Origin header must match the Host header\n")
}

fn loopback_port(host: &str) -> Option<u16> {
    match LOOPBACK_NAMES.iter().find_map(|name| host.strip_prefix(name))? {
        "" => Some(80),
        rest => rest.strip_prefix(':')?.parse().ok(),
    }
}
