//! Forward authentication: asks a service whether a request may be forwarded.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Response,
    header::{
        ACCEPT_ENCODING, CONTENT_LENGTH, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE,
        InvalidHeaderValue, RANGE, TE,
    },
    uri::Authority,
};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use tokio::time::{Instant, timeout_at};
use warren_spec::CLIENT_WAIT;

use crate::{
    body::{Body, empty, whole},
    client::Client,
    config::{Affinity, Current, ForwardAuth},
    endpoint::Reuse,
    headers,
    policy::Selection,
    waiting::{Waiter, Waiting},
};

/// Timeout for the service's response, in total for all attempts. A wait for a container does not count.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of attempts.
const ATTEMPTS: usize = 3;
/// Maximum length of a response's body in bytes. A longer body is replaced by an empty one.
const MAX_BODY: usize = 64 << 10;

const FORWARDED_METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");

/// Headers of a request that concern its body, or that could change the status of the service's response.
const OMITTED: [HeaderName; 9] = [
    ACCEPT_ENCODING,
    CONTENT_LENGTH,
    IF_MATCH,
    IF_MODIFIED_SINCE,
    IF_NONE_MATCH,
    IF_RANGE,
    IF_UNMODIFIED_SINCE,
    RANGE,
    TE,
];

/// Headers in which proxies describe a request to the service. Those of the client are removed.
const REPLACED: [&str; 4] = ["x-forwarded-method", "x-forwarded-uri", "x-original-method", "x-original-uri"];

/// Why a request is not forwarded.
#[derive(Debug)]
pub(crate) enum Denial {
    /// The service's response, which is for the client.
    Answered(Box<Response<Body>>),
    /// No container has answered; the last one that was tried, and why it has not.
    Failed { container: Option<SocketAddr>, why: String },
}

/// Returns the headers that describe a client's request to the service. `uri` is its path and query. Host and address
/// are those that this ingress uses, also behind trusted proxies: many of them pass on the client's `X-Forwarded-Host`,
/// so the service could authorize the request for another host than the one it is routed to.
///
/// # Errors
///
/// If `uri` cannot be sent in a header.
pub(crate) fn describe<T>(
    request: &Request<T>,
    uri: &str,
    authority: &str,
    client: &Client,
) -> Result<HeaderMap, InvalidHeaderValue> {
    // As the rules compare it: the service must not take `A.example.` for another host than `a.example`.
    let host = warren_routing::host(authority);
    let authority = match authority.parse::<Authority>().ok().and_then(|authority| authority.port_u16()) {
        Some(port) => format!("{host}:{port}"),
        None => host,
    };
    let mut described = request.headers().clone();
    headers::for_container(&mut described, &authority, client, None);
    for name in &OMITTED {
        described.remove(name);
    }
    headers::remove(&mut described, &REPLACED);
    described.insert(FORWARDED_METHOD, HeaderValue::from_str(request.method().as_str())?);
    described.insert(FORWARDED_URI, HeaderValue::from_bytes(uri.as_bytes())?);
    Ok(described)
}

/// Asks the service about a request with these headers. Returns those that its response adds to the request.
///
/// # Errors
///
/// If the request must not be forwarded.
pub(crate) async fn check(
    auth: &ForwardAuth,
    headers: &HeaderMap,
    waiting: &Waiting,
    config: &Current,
) -> Result<HeaderMap, Denial> {
    let (target, selection, affinity) = (&*auth.target, Selection::default(), Affinity::default());
    let (mut end, waits_until) = (Instant::now() + TIMEOUT, std::time::Instant::now() + CLIENT_WAIT);
    let (mut tried, mut reuse) = (Vec::new(), Reuse::Any);
    let mut denial = Denial::Failed { container: None, why: "there is no ready container".to_owned() };
    for _ in 0..ATTEMPTS {
        let endpoint = match target.pick(selection, &tried, affinity) {
            Some(endpoint) => Arc::clone(endpoint),
            None => {
                let (waiter, began) =
                    (Waiter { target, selection, affinity, tried: &tried, end: waits_until }, Instant::now());
                let Ok(found) = waiting.for_container(config, waiter).await else { break };
                end += began.elapsed();
                found.endpoint
            }
        };
        let container = Some(endpoint.address());
        let mut request = Request::new(empty());
        (*request.uri_mut(), *request.headers_mut()) = (auth.path.clone(), headers.clone());
        let Ok(sent) = timeout_at(end, endpoint.send(request, reuse)).await else {
            target.note_timeout(&endpoint);
            return Err(Denial::Failed { container, why: "no response in time".to_owned() });
        };
        let failure = match sent {
            Ok((response, _)) if response.status().is_informational() => {
                return Err(Denial::Failed { container, why: format!("its status is {}", response.status()) });
            }
            Ok((response, _)) if response.status().is_success() => return Ok(copied(auth, response.headers())),
            Ok((response, _)) => return Err(Denial::Answered(Box::new(for_client(response, end).await))),
            Err(failure) => failure,
        };
        // The container may have closed an unused connection at the same moment.
        if !failure.is_reused {
            tried.push(endpoint.address());
        }
        denial = Denial::Failed { container, why: failure.error.to_string() };
        reuse = Reuse::Never;
    }
    Err(denial)
}

/// Returns the headers of a response that are added to the request.
fn copied(auth: &ForwardAuth, response: &HeaderMap) -> HeaderMap {
    let mut copied = HeaderMap::new();
    for name in &auth.response_headers {
        for value in response.get_all(name) {
            copied.append(name, value.clone());
        }
    }
    copied
}

/// Converts the service's response to that for the client. Its body is left out if it is too long or late.
async fn for_client(response: Response<Incoming>, end: Instant) -> Response<Body> {
    let (mut parts, body) = response.into_parts();
    let body = match timeout_at(end, Limited::new(body, MAX_BODY).collect()).await {
        Ok(Ok(body)) => body.to_bytes(),
        _ => Bytes::new(),
    };
    headers::strip(&mut parts.headers);
    parts.headers.remove(CONTENT_LENGTH);
    let mut response = Response::new(whole(body));
    (*response.status_mut(), *response.headers_mut()) = (parts.status, parts.headers);
    response
}
