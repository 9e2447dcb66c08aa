//! The HTTP server and its routes.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, SystemTime},
};

use axum::{
    Extension, Json, Router,
    extract::{ConnectInfo, DefaultBodyLimit, Request, State},
    middleware,
    response::{IntoResponse as _, Response},
    routing::{get, post},
    serve::ListenerExt as _,
};
use http::{HeaderMap, StatusCode, Uri, header};
use parking_lot::{Mutex, MutexGuard};
use serde_json::json;
use tokio::net::TcpListener;

use crate::{
    assets::Assets,
    forward,
    guard::{self, BrowserPort},
    peer,
    sessions::{Secrets, Session, Sessions},
    upstream::Upstream,
};

/// Settings of a [`Gateway`].
#[derive(Clone, Debug)]
pub struct Options {
    /// Port on 127.0.0.1; 0 takes a free one.
    pub port: u16,
    /// Whether a free port is taken if `port` is in use.
    pub falls_back: bool,
    /// Where the pages come from.
    pub assets: Assets,
    /// Time after which an unused link expires.
    pub link_ttl: Duration,
    /// Time after which a session expires, whether it is in use or not.
    pub session_ttl: Duration,
}

/// A gateway that listens, but does not answer yet.
pub struct Gateway {
    listener: TcpListener,
    shared: Arc<Shared>,
}

/// Issues the links of a [`Gateway`]. Each opens one session.
#[derive(Clone)]
pub struct Links(Arc<Shared>);

struct Shared {
    options: Options,
    address: SocketAddr,
    sessions: Mutex<Sessions>,
    upstream: Arc<Upstream>,
}

/// Maximum size of the body that should be a token, in bytes.
const MAX_TOKEN: usize = 1024;
const UNAUTHORIZED: (StatusCode, &str) =
    (StatusCode::UNAUTHORIZED, "the link or session is invalid or has expired: get a new link from `warren ui`\n");

impl Gateway {
    /// Listens on loopback.
    ///
    /// # Errors
    ///
    /// When the port is in use or privileged.
    pub async fn bind(options: Options, upstream: Upstream) -> io::Result<Self> {
        let listener = match TcpListener::bind((Ipv4Addr::LOCALHOST, options.port)).await {
            Err(_) if options.falls_back => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?,
            bound => bound?,
        };
        let address = listener.local_addr()?;
        let shared = Shared { options, address, sessions: Mutex::default(), upstream: Arc::new(upstream) };
        Ok(Self { listener, shared: Arc::new(shared) })
    }

    /// Returns the address that it listens on.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.shared.address
    }

    /// Returns a handle that issues links.
    #[must_use]
    pub fn links(&self) -> Links {
        Links(Arc::clone(&self.shared))
    }

    /// Accepts connections until the future is dropped.
    ///
    /// # Errors
    ///
    /// When the server fails.
    pub async fn run(self) -> io::Result<()> {
        let routes = Router::new()
            .route("/session", post(log_in).delete(log_out).layer(DefaultBodyLimit::max(MAX_TOKEN)))
            .route("/", get(page))
            .route("/{*path}", get(page).post(call))
            .layer(middleware::from_fn(guard::protect))
            .with_state(self.shared);
        let listener = self.listener.tap_io(|stream| {
            // A call's trailers would wait for a delayed acknowledgement. Fails if the browser has left.
            let _ = stream.set_nodelay(true);
        });
        axum::serve(listener, routes.into_make_service_with_connect_info::<SocketAddr>()).await
    }
}

impl Links {
    /// Returns a link for whoever has it.
    #[must_use]
    pub fn issue(&self) -> String {
        self.link(None)
    }

    /// Returns a link for a command line, where other users can read it. On Linux, it works only for processes with
    /// this user ID.
    #[must_use]
    pub fn issue_for(&self, user: u32) -> String {
        self.link(cfg!(target_os = "linux").then_some(user))
    }

    fn link(&self, user: Option<u32>) -> String {
        let token = self.0.sessions().issue(user, SystemTime::now() + self.0.options.link_ttl);
        // Browsers do not send the fragment, so a preview of the link does not use it up.
        format!("http://{}/#token={token}", self.0.address)
    }
}

impl Shared {
    fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock()
    }

    /// Returns the session whose cookie and key a request has.
    fn session(&self, port: BrowserPort, request: &HeaderMap) -> Option<Session> {
        let key = request.get(guard::KEY_HEADER)?.to_str().ok()?;
        let find = |cookie| self.sessions().find(&Secrets { cookie, key: key.to_owned() }, SystemTime::now());
        guard::cookies(request, &cookie_name(port)).into_iter().find_map(find)
    }
}

async fn page(State(shared): State<Arc<Shared>>, uri: Uri, request: HeaderMap) -> Response {
    shared.options.assets.respond(uri.path(), &request).await
}

async fn log_in(
    State(shared): State<Arc<Shared>>,
    Extension(port): Extension<BrowserPort>,
    ConnectInfo(client): ConnectInfo<SocketAddr>,
    token: String,
) -> Response {
    let (user, ttl) = (peer::user(client, shared.address).await, shared.options.session_ttl);
    let Some(Secrets { cookie, key }) = shared.sessions().redeem(&token, user, SystemTime::now(), ttl) else {
        return UNAUTHORIZED.into_response();
    };
    (set_cookie(port, &cookie, ttl), Json(json!({ "key": key }))).into_response()
}

async fn log_out(
    State(shared): State<Arc<Shared>>,
    Extension(port): Extension<BrowserPort>,
    request: HeaderMap,
) -> Response {
    let Some(session) = shared.session(port, &request) else { return UNAUTHORIZED.into_response() };
    session.close();
    (StatusCode::NO_CONTENT, set_cookie(port, "", Duration::ZERO)).into_response()
}

async fn call(
    State(shared): State<Arc<Shared>>,
    Extension(port): Extension<BrowserPort>,
    request: Request,
) -> Response {
    let Some(session) = shared.session(port, request.headers()) else { return UNAUTHORIZED.into_response() };
    forward::respond(Arc::clone(&shared.upstream), Some(session), request).await
}

/// All ports of a host share its cookies, so with one name, a second gateway would replace the cookie of the first.
fn cookie_name(BrowserPort(port): BrowserPort) -> String {
    format!("warren-session-{port}")
}

fn set_cookie(port: BrowserPort, value: &str, ttl: Duration) -> [(header::HeaderName, String); 1] {
    let (name, seconds) = (cookie_name(port), ttl.as_secs());
    [(header::SET_COOKIE, format!("{name}={value}; Max-Age={seconds}; Path=/; HttpOnly; SameSite=Strict"))]
}
