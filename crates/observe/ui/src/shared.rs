//! The gateway for a team, which each node's ingress serves (ADR 80).
//!
//! It has no identity, and stores nothing. A sign-in gives it a certificate for one person, which it seals for the browser:
//! the cookie is the sealed half, and the page's storage has the key. Each call brings both, so any node can answer it.

use std::{
    net::IpAddr,
    num::NonZero,
    sync::Arc,
    time::{Duration, SystemTime},
};

use axum::{
    Extension, Json, Router,
    body::Body,
    extract::{Request, State},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use bytes::Bytes;
use futures::{FutureExt as _, future::select_ok};
use governor::{DefaultKeyedRateLimiter, Quota};
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use lru::LruCache;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tonic::{Code, Status, transport::Channel};
use tower::ServiceExt as _;
use warren_pki::{Credentials, Dialer, Envelope};
use warren_proto::v1::{self, complete_sign_in_request::Proof, sign_in_client::SignInClient};

use crate::{assets::Assets, forward, guard, upstream::Upstream};

/// Browsers let only this host set a cookie with this prefix, and send it to no other (RFC 6265bis, 4.1.3.2).
const COOKIE: &str = "__Host-warren-session";

/// How many sessions keep their connection to a manager.
const CONNECTIONS: NonZero<usize> = NonZero::new(256).expect("not zero");

/// Attempts of one client to sign in. A sign-in with a provider takes two, and an office shares an address.
const ATTEMPTS: Quota = Quota::per_minute(NonZero::new(30).expect("not zero"));
/// The number of clients from which those that have not tried lately are forgotten.
const MAX_CLIENTS: usize = 10_000;

/// Answers the requests for the UI's host. Cheap to clone.
#[derive(Clone, Debug)]
pub struct SharedGateway(Router);

struct SharedState {
    cluster: v1::ManagerAccess,
    attempts: DefaultKeyedRateLimiter<IpAddr>,
    /// By the hash of both halves of a session.
    connections: Mutex<LruCache<[u8; 32], SessionConnection>>,
}

struct SessionConnection {
    upstream: Arc<Upstream>,
    expiry: SystemTime,
}

/// Who sends a request, and where to.
#[derive(Clone)]
struct Visitor {
    /// An IPv4 address, or an IPv6 network.
    client: IpAddr,
    /// Like `https://warren.example.com`.
    origin: String,
}

/// What a browser has returned with from the provider. The page has checked its `state`.
#[derive(Deserialize)]
struct Returned {
    code: String,
    verifier: String,
    #[serde(default)]
    issuer: String,
}

/// A refusal, whose text the page shows.
struct Refusal(StatusCode, String);

impl SharedGateway {
    /// Creates a gateway to these managers.
    #[must_use]
    pub fn new(cluster: v1::ManagerAccess) -> Self {
        let connections = Mutex::new(LruCache::new(CONNECTIONS));
        let state = SharedState { cluster, attempts: DefaultKeyedRateLimiter::keyed(ATTEMPTS), connections };
        let routes = Router::new()
            .route("/session", post(open_link).delete(sign_out))
            .route("/sign-in", post(begin))
            .route("/signed-in", get(page).post(complete))
            .route("/", get(page))
            .route("/{*path}", get(page).post(call));
        Self(routes.with_state(Arc::new(state)))
    }

    /// Answers a request that has arrived over HTTPS for `authority`, which the caller has found to be the UI's host.
    pub async fn respond(&self, client: IpAddr, authority: &str, mut request: http::Request<Bytes>) -> Response {
        let origin = format!("https://{}", authority.strip_suffix(":443").unwrap_or(authority));
        let mut response = if guard::is_same_origin(&request, &origin) {
            request.extensions_mut().insert(Visitor { client, origin });
            let Ok(response) = self.0.clone().oneshot(request.map(Body::from)).await;
            response
        } else {
            (StatusCode::FORBIDDEN, guard::FOREIGN_ORIGIN).into_response()
        };
        guard::add_headers(&mut response);
        response.headers_mut().insert(header::STRICT_TRANSPORT_SECURITY, HeaderValue::from_static("max-age=31536000"));
        response
    }
}

type Extracted = State<Arc<SharedState>>;

async fn page(uri: Uri, request: HeaderMap) -> Response {
    Assets::Embedded.respond(uri.path(), &request).await
}

async fn begin(State(gateway): Extracted, Extension(visitor): Extension<Visitor>) -> Result<Response, Refusal> {
    let request = v1::BeginSignInRequest { redirect_uri: visitor.redirect_uri() };
    let begun = gateway.newcomer(&visitor).await?.begin_sign_in(request).await?.into_inner();
    Ok(Json(begun).into_response())
}

async fn complete(
    State(gateway): Extracted,
    Extension(visitor): Extension<Visitor>,
    Json(Returned { code, verifier, issuer }): Json<Returned>,
) -> Result<Response, Refusal> {
    let response = v1::AuthorizationResponse { code, issuer, verifier, redirect_uri: visitor.redirect_uri() };
    gateway.open(&visitor, Proof::Authorization(response)).await
}

async fn open_link(
    State(gateway): Extracted,
    Extension(visitor): Extension<Visitor>,
    token: String,
) -> Result<Response, Refusal> {
    gateway.open(&visitor, Proof::LinkToken(token)).await
}

async fn sign_out(State(gateway): Extracted, request: HeaderMap) -> Result<Response, Refusal> {
    let channel = gateway.upstream(&request)?.connection().channel().await?;
    SignInClient::new(channel).sign_out(v1::SignOutRequest {}).await?;
    Ok((StatusCode::NO_CONTENT, set_cookie("", Duration::ZERO)).into_response())
}

async fn call(State(gateway): Extracted, request: Request) -> Result<Response, Refusal> {
    // The manager ends the streams of a session.
    Ok(forward::respond(gateway.upstream(request.headers())?, None, request).await)
}

fn set_cookie(value: &str, ttl: Duration) -> [(header::HeaderName, String); 1] {
    let cookie = format!("{COOKIE}={value}; Max-Age={}; Path=/; Secure; HttpOnly; SameSite=Strict", ttl.as_secs());
    [(header::SET_COOKIE, cookie)]
}

/// Connects to all managers at once, and keeps the first that answers. A lost one thus delays nobody.
async fn connect(dialers: Vec<Dialer>) -> Result<Channel, Status> {
    if dialers.is_empty() {
        return Err(Status::unavailable("this node knows no manager yet"));
    }
    let attempts = dialers.into_iter().map(|dialer| async move { dialer.connect().await }.boxed());
    let (channel, _) = select_ok(attempts).await.map_err(|_| Status::unavailable("this node reaches no manager"))?;
    Ok(channel)
}

impl Visitor {
    fn redirect_uri(&self) -> String {
        format!("{}/signed-in", self.origin)
    }
}

impl SharedState {
    fn dialers(&self, dialer: impl Fn(&str) -> Result<Dialer, warren_pki::Error>) -> Vec<Dialer> {
        self.cluster.managers.iter().filter_map(|address| dialer(address).ok()).collect()
    }

    /// Connects without a certificate, unless the client has tried too often.
    async fn newcomer(&self, visitor: &Visitor) -> Result<SignInClient<Channel>, Status> {
        if self.attempts.len() > MAX_CLIENTS {
            self.attempts.retain_recent();
        }
        if self.attempts.check_key(&visitor.client).is_err() {
            return Err(Status::resource_exhausted("too many attempts to sign in: try again in a moment"));
        }
        let dialers = self.dialers(|address| Dialer::anonymous(address, &self.cluster.authorities));
        Ok(SignInClient::new(connect(dialers).await?))
    }

    /// Opens a session, and hands it to the browser.
    async fn open(&self, visitor: &Visitor, proof: Proof) -> Result<Response, Refusal> {
        let mut manager = self.newcomer(visitor).await?;
        let failed = |error: warren_pki::Error| Status::internal(error.to_string());
        let own = warren_pki::Request::new().map_err(failed)?;
        let request = v1::CompleteSignInRequest { certificate_request: own.pem().to_owned(), proof: Some(proof) };
        let v1::CompleteSignInResponse { certificate, authorities, .. } =
            manager.complete_sign_in(request).await?.into_inner();

        let (_, expiry) = Credentials::new(&own.key_pem(), &certificate, &authorities).map_err(failed)?.validity();
        let Envelope { sealed, key } = Envelope::seal(&own.key_pem(), &certificate).map_err(failed)?;
        let ttl = expiry.duration_since(SystemTime::now()).unwrap_or_default();
        Ok((set_cookie(&sealed, ttl), Json(json!({ "key": key }))).into_response())
    }

    /// Returns the connection of the session that a request has.
    fn upstream(&self, request: &HeaderMap) -> Result<Arc<Upstream>, Status> {
        // A page that is told that its session has ended forgets it.
        if self.cluster.authorities.is_empty() {
            return Err(Status::unavailable("this node knows no manager yet"));
        }
        let key = request.get(guard::KEY_HEADER).and_then(|key| key.to_str().ok()).unwrap_or_default();
        let mut envelopes =
            guard::cookies(request, COOKIE).into_iter().map(|sealed| Envelope { sealed, key: key.to_owned() });
        let found = envelopes.find_map(|envelope| self.upstream_of(&envelope));
        found.ok_or_else(|| Status::unauthenticated("the session has ended: sign in again"))
    }

    fn upstream_of(&self, envelope: &Envelope) -> Option<Arc<Upstream>> {
        let connections = || self.connections.lock();
        let hash = Sha256::digest(format!("{} {}", envelope.key, envelope.sealed)).into();
        if let Some(SessionConnection { upstream, expiry }) = connections().get(&hash) {
            return (SystemTime::now() < *expiry).then(|| Arc::clone(upstream));
        }
        let credentials = envelope.open(&self.cluster.authorities)?;
        let dialers = self.dialers(|address| Dialer::new(address, &credentials));
        let upstream = Arc::new(Upstream::new(move || connect(dialers.clone())));
        connections()
            .put(hash, SessionConnection { upstream: Arc::clone(&upstream), expiry: credentials.validity().1 });
        Some(upstream)
    }
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        let code = match status.code() {
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied | Code::Aborted => StatusCode::FORBIDDEN,
            Code::InvalidArgument => StatusCode::BAD_REQUEST,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self(code, status.message().to_owned())
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.0, self.1).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_that_knows_no_manager_yet_signs_nobody_out() {
        let status = async |authorities: &str| {
            let cluster = v1::ManagerAccess { authorities: authorities.to_owned(), ..Default::default() };
            let call = http::Request::post("/warren.v1.Operators/GetCaller").header(header::ORIGIN, "https://ui.test");
            let call = call.body(Bytes::new()).expect("a request");
            SharedGateway::new(cluster).respond([192, 0, 2, 1].into(), "ui.test", call).await.status()
        };
        assert_eq!(status("").await, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(status("some").await, StatusCode::UNAUTHORIZED);
    }
}
