//! Cross-origin resource sharing (CORS): other sites whose scripts may send requests and read responses
//! (<https://fetch.spec.whatwg.org/#http-cors-protocol>).

use std::time::Duration;

use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode,
    header::{
        ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
        ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
        ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
    },
};
use warren_proto::v1;

use crate::{
    body::{Body, empty, text},
    headers::has_word,
};

/// How long browsers may keep the response to a preflight request, if it is not set; the default of the Gateway API.
const MAX_AGE: Duration = Duration::from_secs(5);

/// Methods or headers that requests may have.
#[derive(Debug)]
enum Allowed {
    All,
    /// The value of the response's header; `None` if it is left out.
    Listed(Option<HeaderValue>),
}

impl Allowed {
    fn new(list: &[String]) -> Self {
        if list.iter().any(|entry| entry == "*") { Self::All } else { Self::Listed(joined(list)) }
    }

    /// Returns the value of the response's header. To allow all, it echoes what was requested: `*` does not apply to
    /// requests with credentials, and never covers the header `Authorization`.
    fn value(&self, requested: Option<&HeaderValue>) -> Option<HeaderValue> {
        match self {
            Self::All => requested.cloned(),
            Self::Listed(list) => list.clone(),
        }
    }
}

fn joined(list: &[String]) -> Option<HeaderValue> {
    // Managers have validated the entries.
    list.join(", ").parse().ok().filter(|_| !list.is_empty())
}

/// The settings of an ingress.
#[derive(Debug)]
pub(crate) struct Cors {
    origins: Vec<String>,
    /// Whether all origins are allowed.
    is_public: bool,
    has_credentials: bool,
    methods: Allowed,
    headers: Allowed,
    exposed: Option<HeaderValue>,
    max_age: Duration,
}

impl Cors {
    pub(crate) fn new(wire: &v1::Cors) -> Self {
        let is_public = wire.allow_origins.iter().any(|origin| origin == "*");
        Self {
            origins: wire.allow_origins.clone(),
            is_public,
            // Managers do not accept both: any site could act as a user who is logged in.
            has_credentials: wire.allow_credentials && !is_public,
            methods: Allowed::new(&wire.allow_methods),
            headers: Allowed::new(&wire.allow_headers),
            exposed: joined(&wire.expose_headers),
            max_age: wire.max_age.and_then(|age| Duration::try_from(age).ok()).unwrap_or(MAX_AGE),
        }
    }

    fn allows(&self, origin: &HeaderValue) -> bool {
        let includes = |origin: &str| self.origins.iter().any(|known| warren_routing::includes_origin(known, origin));
        origin.to_str().is_ok_and(includes)
    }

    /// Returns the response to a preflight request, without the headers that [`Self::apply`] adds.
    pub(crate) fn preflight(&self, request: &HeaderMap) -> Response<Body> {
        if !request.get(ORIGIN).is_some_and(|origin| self.allows(origin)) {
            return text(StatusCode::FORBIDDEN, "this origin is not allowed");
        }
        let mut response = Response::new(empty());
        *response.status_mut() = StatusCode::NO_CONTENT;
        let headers = response.headers_mut();
        if let Some(methods) = self.methods.value(request.get(ACCESS_CONTROL_REQUEST_METHOD)) {
            headers.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
        }
        if let Some(names) = self.headers.value(request.get(ACCESS_CONTROL_REQUEST_HEADERS)) {
            headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, names);
        }
        headers.insert(ACCESS_CONTROL_MAX_AGE, self.max_age.as_secs().into());
        response
    }

    /// Adds the headers for a request from `origin` to its response, also to errors, so that scripts can read them.
    /// Replaces those of the container.
    pub(crate) fn apply(&self, origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
        for name in [ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_EXPOSE_HEADERS] {
            headers.remove(name);
        }
        // Also without an origin: a cache must not use the response for a request with one.
        if !self.is_public && !has_word(headers, &VARY, "origin") {
            headers.append(VARY, HeaderValue::from_static("Origin"));
        }
        let Some(origin) = origin.filter(|origin| self.allows(origin)) else { return };
        let allowed = if self.is_public { HeaderValue::from_static("*") } else { origin.clone() };
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
        if self.has_credentials {
            headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        }
        if let Some(exposed) = &self.exposed {
            headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, exposed.clone());
        }
    }
}

/// Whether this is a preflight request: a browser asks whether a script may send another request.
fn is_preflight(method: &Method, headers: &HeaderMap) -> bool {
    method == Method::OPTIONS && headers.contains_key(ORIGIN) && headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

/// Returns the request that a preflight request announces, as far as it is known. `None` for other requests.
pub(crate) fn announced<T>(request: &Request<T>) -> Option<Request<()>> {
    let headers = request.headers();
    let method = headers.get(ACCESS_CONTROL_REQUEST_METHOD).filter(|_| is_preflight(request.method(), headers))?;
    let mut announced = Request::new(());
    *announced.method_mut() = Method::from_bytes(method.as_bytes()).ok()?;
    *announced.uri_mut() = request.uri().clone();
    *announced.headers_mut() = headers.clone();
    Some(announced)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the headers of a response for an origin, sorted.
    fn applied(cors: &Cors, origin: &'static str) -> Vec<String> {
        let own = [(ACCESS_CONTROL_ALLOW_ORIGIN, "*"), (ACCESS_CONTROL_ALLOW_CREDENTIALS, "true")];
        let mut headers: HeaderMap =
            own.into_iter().map(|(name, value)| (name, HeaderValue::from_static(value))).collect();
        cors.apply(Some(&HeaderValue::from_static(origin)), &mut headers);
        let mut lines: Vec<_> =
            headers.iter().map(|(name, value)| format!("{name}: {}", value.to_str().expect("text"))).collect();
        lines.sort_unstable();
        lines
    }

    #[test]
    fn only_allowed_origins_can_read_responses() {
        let wire = v1::Cors {
            allow_origins: vec!["https://*.a.example".to_owned()],
            expose_headers: vec!["ETag".to_owned(), "Link".to_owned()],
            allow_credentials: true,
            ..Default::default()
        };
        let cors = Cors::new(&wire);
        let expected = [
            "access-control-allow-credentials: true",
            "access-control-allow-origin: https://b.a.example",
            "access-control-expose-headers: ETag, Link",
            "vary: Origin",
        ];
        assert_eq!(applied(&cors, "https://b.a.example"), expected);
        assert_eq!(applied(&cors, "https://b.example"), ["vary: Origin"]);
        // Managers reject these settings.
        let public = Cors::new(&v1::Cors { allow_origins: vec!["*".to_owned()], ..wire });
        let expected = ["access-control-allow-origin: *", "access-control-expose-headers: ETag, Link"];
        assert_eq!(applied(&public, "https://b.example"), expected, "credentials are never allowed for all origins");
    }
}
