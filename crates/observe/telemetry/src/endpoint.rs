//! The HTTP endpoint of a process: `/metrics`, `/health`, `/ready`, `/live`.

mod scrapers;
mod scrapes;

use std::{
    fmt,
    future::Future,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use axum::{
    Extension, Json, Router,
    body::to_bytes,
    extract::State,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Version, header},
    response::{IntoResponse, Response},
    routing::get,
};
use flate2::{Compression, write::GzEncoder};
use futures::future::BoxFuture;
use hyper::{
    server::conn::http1,
    service::{Service as _, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use serde::Serialize;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use warren_connections::{Connections, Permit};

use self::{scrapers::Scrapers, scrapes::Scrapes};
use crate::{
    Access, Checks, ClusterAddresses, FileError, Meters, access::Tls, audience::Requester, cli::NativeHistograms,
    exposition::Format, series::StartTime,
};

/// Maximum number of connections, in total and per client. A scraper keeps one.
const CONNECTIONS: usize = 256;
const CONNECTIONS_PER_CLIENT: usize = 64;
/// Timeout for receiving a request's headers, including the idle time before them on a reused connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(75);
/// Timeout for receiving the headers of a connection's first request.
const FIRST_HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum lifetime of a connection, after which scrapers reconnect. Also the limit for clients that read responses
/// slowly.
const LIFETIME: Duration = Duration::from_secs(600);
/// Grace period for the request in progress when a connection is closed.
const LAST_ANSWER: Duration = Duration::from_secs(10);

/// Contents of an endpoint.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// `/metrics`.
    pub meters: Meters,
    /// Whether scrapers can get native histograms.
    pub native_histograms: NativeHistograms,
    /// Checks for `/health` and `/live`: whether the process works at all. A failure justifies a restart.
    pub health: Checks,
    /// Checks for `/ready`: whether the process is fully functional at the moment.
    pub ready: Checks,
}

/// The endpoint could not be started.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Its address could not be bound.
    #[error("cannot serve metrics on {address}: {}", reason(source))]
    Address {
        /// The address.
        address: SocketAddr,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The token, certificate or key cannot be used.
    #[error(transparent)]
    File(#[from] FileError),
}

impl BindError {
    /// The process's exit code: 7 for the address, 2 for an invalid file.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Address { .. } => 7,
            Self::File(_) => 2,
        }
    }
}

fn reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => "another process uses this port".to_owned(),
        _ => error.to_string(),
    }
}

/// A bound address with its access control.
#[derive(Debug)]
pub struct Listener {
    tcp: TcpListener,
    tls: Option<Tls>,
    gate: Gate,
    documents: Router<Served>,
}

/// Decides who may read metrics and documents.
#[derive(Clone)]
struct Gate {
    access: Access,
    cluster: Arc<dyn Fn() -> ClusterAddresses + Send + Sync>,
}

impl Gate {
    /// Returns the response to a client that may not.
    fn refusal(&self, client: Requester, headers: &HeaderMap) -> Option<Response> {
        const UNTRUSTED: &str = "metrics are not served to this client: set --metrics-token-file or --metrics-allow\n";

        if !self.access.allows(headers) {
            return Some((StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")]).into_response());
        }
        if self.access.token.is_some() || client.is_trusted(&(self.cluster)(), &self.access.allowed) {
            return None;
        }
        Some((StatusCode::FORBIDDEN, UNTRUSTED).into_response())
    }

    /// Whether a client learns why a health check fails. The reasons name services, paths and addresses.
    fn may_read_checks(&self, client: Requester, headers: &HeaderMap) -> bool {
        client.is_trusted(&(self.cluster)(), &self.access.allowed) || self.refusal(client, headers).is_none()
    }
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate").field("access", &self.access).finish_non_exhaustive()
    }
}

impl Listener {
    /// Tells the cluster's members and containers from other clients. `addresses` is called for each scrape.
    #[must_use]
    pub fn in_cluster(mut self, addresses: impl Fn() -> ClusterAddresses + Send + Sync + 'static) -> Self {
        self.gate.cluster = Arc::new(addresses);
        self
    }

    /// Also serves a JSON document at `path`, to the clients that may read the metrics. `document` may block.
    #[must_use]
    pub fn with_document<T: Serialize + 'static>(
        self,
        path: &str,
        document: impl Fn() -> T + Send + Sync + 'static,
    ) -> Self {
        let document = Arc::new(document);
        let handler = move |State(served): State<Served>,
                            Extension(client): Extension<Requester>,
                            headers: HeaderMap| async move {
            if let Some(refusal) = served.gate.refusal(client, &headers) {
                return refusal;
            }
            let encoding = served.scrapes.start(move |out| Ok(serde_json::to_writer(out, &document())?));
            let body = encoding.await;
            ([(header::CONTENT_TYPE, "application/json")], body).into_response()
        };
        Self { documents: self.documents.route(path, get(handler)), ..self }
    }

    /// The bound address.
    ///
    /// # Errors
    ///
    /// When the kernel does not return it.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }
}

/// Binds the address. Requests are served after [`Endpoint::serve`] is called.
///
/// # Errors
///
/// When the address is in use or does not belong to this machine, or a token, certificate or key file cannot be used.
pub async fn bind(address: SocketAddr, access: &Access) -> Result<Listener, BindError> {
    let tls = access.open()?;
    let tcp = match TcpListener::bind(address).await {
        // The machine has no IPv6.
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && error.kind() != io::ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        bound => bound,
    };
    let tcp = tcp.map_err(|source| BindError::Address { address, source })?;
    let gate = Gate { access: access.clone(), cluster: Arc::new(ClusterAddresses::default) };
    Ok(Listener { tcp, tls, gate, documents: Router::new() })
}

impl Endpoint {
    /// Serves requests until `shutdown` completes. Limits per client keep any client from blocking the others.
    pub async fn serve(self, listener: Listener, shutdown: impl Future<Output = ()> + Send + 'static) {
        self.serve_boxed(listener, Box::pin(shutdown)).await;
    }

    /// Boxed so that the HTTP server is compiled here, and not for each caller.
    fn serve_boxed(self, listener: Listener, shutdown: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(self.accept(listener, shutdown))
    }

    async fn accept(self, listener: Listener, mut shutdown: BoxFuture<'static, ()>) {
        let Listener { tcp, tls, gate, documents } = listener;
        let router = documents
            .route("/metrics", get(metrics))
            .route("/health", get(health))
            .route("/live", get(health))
            .route("/ready", get(ready))
            .with_state(Served { endpoint: self, gate, scrapes: Scrapes::default(), scrapers: Scrapers::default() });
        let connections = Connections::new(warren_connections::at_most(CONNECTIONS), CONNECTIONS_PER_CLIENT);
        let (tasks, end) = (TaskTracker::new(), CancellationToken::new());
        loop {
            let (stream, client, permit) = tokio::select! {
                accepted = connections.accept(&tcp) => accepted,
                () = &mut shutdown => break,
            };
            let router = router.clone().layer(Extension(Requester::new(client, stream.local_addr().ok())));
            tasks.spawn(answer(stream, tls.clone(), router, permit, end.clone()));
        }
        end.cancel();
        tasks.close();
        tasks.wait().await;
    }
}

/// Serves one connection until it ends, reaches its maximum lifetime, or is closed to admit another.
async fn answer(stream: TcpStream, tls: Option<Tls>, router: Router, permit: Permit<IpAddr>, end: CancellationToken) {
    let served = async {
        let mut first = [0];
        let begun = tokio::select! {
            begun = tokio::time::timeout(FIRST_HEAD_TIMEOUT, stream.peek(&mut first)) => begun,
            () = end.cancelled() => return,
        };
        if !matches!(begun, Ok(Ok(1))) {
            return;
        }
        match tls.as_ref().map(Tls::acceptor) {
            None => answer_on(stream, router, end.clone()).await,
            Some(Ok(acceptor)) => {
                if let Ok(Ok(stream)) = tokio::time::timeout(FIRST_HEAD_TIMEOUT, acceptor.accept(stream)).await {
                    answer_on(stream, router, end.clone()).await;
                }
            }
            Some(Err(error)) => tracing::warn!(%error, "metrics cannot be served"),
        }
    };
    tokio::select! {
        () = served => {}
        () = permit.evicted() => {}
        () = async {
            end.cancelled().await;
            tokio::time::sleep(LAST_ANSWER).await;
        } => {}
    }
}

async fn answer_on<S: AsyncRead + AsyncWrite + Unpin>(stream: S, router: Router, end: CancellationToken) {
    let mut http = http1::Builder::new();
    // Health checks with `nc` close their side after the request.
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).half_close(true);
    let asked = CancellationToken::new();
    let first = asked.clone();
    let service = service_fn(move |request| {
        first.cancel();
        TowerToHyperService::new(router.clone()).call(request)
    });
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    let silent = async {
        if tokio::time::timeout(FIRST_HEAD_TIMEOUT, asked.cancelled()).await.is_ok() {
            std::future::pending().await
        }
    };
    tokio::select! {
        // Errors only concern the client.
        _ = &mut connection => return,
        () = silent => return,
        () = tokio::time::sleep(LIFETIME) => {}
        () = end.cancelled() => {}
    }
    connection.as_mut().graceful_shutdown();
    let _ = tokio::time::timeout(LAST_ANSWER, connection).await;
}

#[derive(Clone, Debug)]
struct Served {
    endpoint: Endpoint,
    gate: Gate,
    scrapes: Scrapes,
    scrapers: Scrapers,
}

async fn health(State(served): State<Served>, Extension(client): Extension<Requester>, headers: HeaderMap) -> Response {
    report(&served.endpoint.health, served.gate.may_read_checks(client, &headers))
}

async fn ready(State(served): State<Served>, Extension(client): Extension<Requester>, headers: HeaderMap) -> Response {
    report(&served.endpoint.ready, served.gate.may_read_checks(client, &headers))
}

fn report(checks: &Checks, is_detailed: bool) -> Response {
    let mut report = checks.evaluate();
    if !is_detailed {
        report.checks.clear();
    }
    let status = if report.status == "ok" { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(report)).into_response()
}

async fn metrics(
    State(Served { endpoint, gate, scrapes, scrapers }): State<Served>,
    Extension(client): Extension<Requester>,
    version: Version,
    headers: HeaderMap,
) -> Response {
    if let Some(refusal) = gate.refusal(client, &headers) {
        return refusal;
    }
    let has_native = endpoint.native_histograms == NativeHistograms::Auto;
    let format = Format::negotiate(&joined(&headers, header::ACCEPT), has_native);
    let gzip = accepts_gzip(&joined(&headers, header::ACCEPT_ENCODING));
    let recipient = scrapers.recipient(client.address, &headers);
    let started = scrapes.start(move |out| {
        let mut families = endpoint.meters.families();
        endpoint.meters.present(&mut families, &mut recipient.lock());
        if endpoint.meters.selection.metrics_lean && format == Format::OpenMetrics {
            // Prometheus would store each as a series.
            families
                .iter_mut()
                .flat_map(|family| &mut family.points)
                .for_each(|point| point.start = StartTime::UNKNOWN);
        }
        if !gzip {
            return format.encode(&families, out);
        }
        let mut encoder = GzEncoder::new(out, Compression::fast());
        format.encode(&families, &mut encoder)?;
        encoder.try_finish()
    });
    let mut body = started.await;
    // Without chunks, only its length tells the client that the body is complete.
    if version == Version::HTTP_10 {
        let Ok(whole) = to_bytes(body, usize::MAX).await else {
            return StatusCode::INTERNAL_SERVER_ERROR.into_response();
        };
        body = whole.into();
    }
    let types = [(header::CONTENT_TYPE, format.content_type()), (header::VARY, "Accept, Accept-Encoding")];
    let mut response = (types, body).into_response();
    if gzip {
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    response
}

fn joined(headers: &HeaderMap, name: HeaderName) -> String {
    headers.get_all(name).iter().filter_map(|value| value.to_str().ok()).collect::<Vec<_>>().join(",")
}

fn accepts_gzip(accept_encoding: &str) -> bool {
    accept_encoding.split(',').any(|coding| {
        let mut parts = coding.split(';').map(str::trim);
        let refused = |parameter: &str| parameter.strip_prefix("q=").is_some_and(|q| q.parse() == Ok(0.0f32));
        parts.next() == Some("gzip") && !parts.any(refused)
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::{Identity, table::Emitter};

    async fn start() -> (SocketAddr, CancellationToken, tokio::task::JoinHandle<()>) {
        let listener = bind(([127, 0, 0, 1], 0).into(), &Access::default()).await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let end = CancellationToken::new();
        let endpoint = Endpoint {
            meters: Meters::new(&Identity { service: "test", instance: "1".to_owned() }, &[Emitter::Both]),
            native_histograms: NativeHistograms::Auto,
            health: Checks::default(),
            ready: Checks::default(),
        };
        let served = tokio::spawn(endpoint.serve(listener, end.clone().cancelled_owned()));
        (address, end, served)
    }

    async fn get(stream: &mut TcpStream, path: &str) -> String {
        let request = format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("written");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("answered");
        answer
    }

    #[tokio::test]
    async fn all_addresses_include_those_of_ipv6() {
        let listener = bind((Ipv6Addr::UNSPECIFIED, 0).into(), &Access::default()).await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.expect("connected over IPv4");
        let has_ipv6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).await.is_ok();
        assert_eq!(TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await.is_ok(), has_ipv6);
    }

    #[tokio::test]
    async fn clients_can_tell_whether_a_response_is_complete() {
        let (address, ..) = start().await;
        let chunked = get(&mut TcpStream::connect(address).await.expect("connected"), "/metrics").await;
        assert!(chunked.contains("transfer-encoding: chunked") && chunked.ends_with("\r\n0\r\n\r\n"), "{chunked}");
        let (mut old, mut whole) = (TcpStream::connect(address).await.expect("connected"), String::new());
        old.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.expect("written");
        old.shutdown().await.expect("its side is closed");
        old.read_to_string(&mut whole).await.expect("answered");
        let (head, body) = whole.split_once("\r\n\r\n").expect("a response");
        assert!(head.lines().any(|line| line == format!("content-length: {}", body.len())), "{head}");
    }

    #[tokio::test]
    async fn idle_connections_do_not_block_scrapes() {
        let (address, end, served) = start().await;
        let mut idle = Vec::new();
        for _ in 0..CONNECTIONS_PER_CLIENT * 2 {
            idle.push(TcpStream::connect(address).await.expect("connected"));
        }
        let mut scraper = TcpStream::connect(address).await.expect("connected");
        assert!(get(&mut scraper, "/health").await.starts_with("HTTP/1.1 200"));
        // The oldest connections were closed, the newest were not.
        let mut byte = [0];
        let ended = tokio::time::timeout(Duration::from_secs(9), idle[0].read(&mut byte)).await.expect("ended");
        assert!(matches!(ended, Ok(0) | Err(_)), "{ended:?}");
        let last = idle.last_mut().expect("many");
        assert!(get(last, "/live").await.starts_with("HTTP/1.1 200"));
        end.cancel();
        tokio::time::timeout(Duration::from_secs(9), served)
            .await
            .expect("it ends though others are connected")
            .expect("well");
    }

    #[tokio::test]
    async fn slow_and_idle_requests_time_out() {
        let (address, end, served) = start().await;
        let (mut silent, mut slow, mut patient) = (
            TcpStream::connect(address).await.expect("connected"),
            TcpStream::connect(address).await.expect("connected"),
            TcpStream::connect(address).await.expect("connected"),
        );
        slow.write_all(b"GET /metrics HTTP/1.1\r\n").await.expect("written");
        patient.write_all(b"GET /live HTTP/1.1\r\nhost: a\r\n\r\n").await.expect("written");
        let mut answer = [0; 64];
        let _ = patient.read(&mut answer).await.expect("answered");
        assert!(answer.starts_with(b"HTTP/1.1 200"));
        tokio::time::pause();
        let began = tokio::time::Instant::now();
        let mut rest = Vec::new();
        let _ = silent.read_to_end(&mut rest).await;
        assert!(began.elapsed() < FIRST_HEAD_TIMEOUT + Duration::from_secs(1), "{:?}", began.elapsed());
        let _ = slow.read_to_end(&mut rest).await;
        let _ = patient.read_to_end(&mut rest).await;
        assert!(began.elapsed() < HEAD_TIMEOUT + Duration::from_secs(1), "{:?}", began.elapsed());
        end.cancel();
        served.await.expect("well");
    }
}
