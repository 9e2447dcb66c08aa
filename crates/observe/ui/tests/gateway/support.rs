//! A gateway between an HTTP client and a gRPC server whose answers the test decides.

use std::{io, net::SocketAddr, time::Duration};

use bytes::Bytes;
use futures::stream;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tempfile::TempDir;
use tokio::{
    net::TcpStream,
    sync::{mpsc, oneshot},
};
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};
use warren_ui::{Assets, Gateway, Links, Options, Upstream};

pub(crate) const READ: &str = "/warren.v1.Nodes/ListNodes";
/// A message with its gRPC prefix.
pub(crate) const MESSAGE: &[u8] = b"\0\0\0\0\x05hello";

pub(crate) struct Fixture {
    pub(crate) browser: Browser,
    pub(crate) links: Links,
    pub(crate) pages: TempDir,
    pub(crate) calls: mpsc::UnboundedReceiver<Call>,
}

/// An HTTP client, and the headers of its requests.
#[derive(Clone)]
pub(crate) struct Browser {
    pub(crate) address: SocketAddr,
    pub(crate) headers: HeaderMap,
}

/// A call that has reached a manager.
pub(crate) struct Call {
    pub(crate) request: Request<Incoming>,
    pub(crate) response: oneshot::Sender<mpsc::UnboundedReceiver<Frame<Bytes>>>,
    /// Cancelling it ends that manager for good.
    pub(crate) manager: CancellationToken,
}

pub(crate) async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), future).await.expect("it happens")
}

pub(crate) async fn bytes(response: Response<Incoming>) -> Bytes {
    soon(response.into_body().collect()).await.expect("a whole body").to_bytes()
}

pub(crate) async fn text(response: Response<Incoming>) -> String {
    String::from_utf8_lossy(&bytes(response).await).into_owned()
}

/// Returns the status in a gRPC-Web response's trailers.
pub(crate) async fn code(response: Response<Incoming>) -> tonic::Code {
    let body = text(response).await;
    let code = body.split_once("grpc-status:").and_then(|(_, rest)| rest.lines().next()).expect("a status");
    tonic::Code::from_bytes(code.trim().as_bytes())
}

/// Starts a manager that takes one connection.
fn manager(calls: mpsc::UnboundedSender<Call>) -> Channel {
    let ((client, server), manager) = (tokio::io::duplex(1 << 16), CancellationToken::new());
    let killed = manager.clone();
    let service = hyper::service::service_fn(move |request| {
        let (response, answered) = oneshot::channel();
        calls.send(Call { request, response, manager: manager.clone() }).expect("the test runs");
        async move {
            let mut frames = answered.await.map_err(io::Error::other)?;
            let frames = stream::poll_fn(move |context| frames.poll_recv(context).map(|it| it.map(io::Result::Ok)));
            io::Result::Ok(Response::new(StreamBody::new(frames)))
        }
    });
    let http2 = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    tokio::spawn(killed.run_until_cancelled_owned(http2.serve_connection(TokioIo::new(server), service)));
    let mut client = Some(TokioIo::new(client));
    let connect = move |_: http::Uri| std::future::ready(client.take().ok_or_else(|| io::Error::other("it is dead")));
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(tower::service_fn(connect))
}

impl Fixture {
    pub(crate) async fn start() -> Self {
        Self::with(|_| {}).await.expect("a free port")
    }

    pub(crate) async fn with(configure: impl FnOnce(&mut Options)) -> io::Result<Self> {
        let (pages, hour) = (tempfile::tempdir()?, Duration::from_hours(1));
        let assets = Assets::Directory(pages.path().to_owned());
        let mut options = Options { port: 0, falls_back: false, assets, link_ttl: hour, session_ttl: hour };
        configure(&mut options);
        let (sender, calls) = mpsc::unbounded_channel();
        let upstream = Upstream::new(move || std::future::ready(Ok(manager(sender.clone()))));
        let gateway = Gateway::bind(options, upstream).await?;
        let (address, links) = (gateway.address(), gateway.links());
        tokio::spawn(gateway.run());
        let browser = Browser { address, headers: HeaderMap::new() }.at(&address.to_string());
        Ok(Self { browser, links, pages, calls })
    }

    pub(crate) async fn session(&self) -> Browser {
        self.browser.log_in(&self.links.issue()).await
    }

    pub(crate) async fn next_call(&mut self) -> Call {
        soon(self.calls.recv()).await.expect("a call")
    }
}

impl Browser {
    pub(crate) fn with(&self, name: &'static str, value: &str) -> Self {
        let mut changed = self.clone();
        changed.headers.insert(name, value.parse().expect("a header's value"));
        changed
    }

    pub(crate) fn without(&self, name: &str) -> Self {
        let mut changed = self.clone();
        changed.headers.remove(name);
        changed
    }

    /// Returns a browser that reaches the same gateway by another name.
    pub(crate) fn at(&self, host: &str) -> Self {
        self.with("host", host).with("origin", &format!("http://{host}"))
    }

    pub(crate) fn cookie(&self) -> &str {
        self.headers["cookie"].to_str().expect("ASCII")
    }

    pub(crate) async fn send(&self, method: &str, path: &str, body: &[u8]) -> Response<Incoming> {
        let stream = TokioIo::new(TcpStream::connect(self.address).await.expect("it listens"));
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.expect("HTTP");
        tokio::spawn(connection);
        let request = Request::builder().method(method).uri(path).body(Full::new(Bytes::copy_from_slice(body)));
        let mut request = request.expect("a request");
        request.headers_mut().clone_from(&self.headers);
        soon(sender.send_request(request)).await.expect("a response")
    }

    pub(crate) async fn get(&self, path: &str) -> Response<Incoming> {
        self.without("origin").send("GET", path, b"").await
    }

    pub(crate) async fn call(&self, method: &str) -> Response<Incoming> {
        self.with("content-type", "application/grpc-web+proto").send("POST", method, MESSAGE).await
    }

    pub(crate) async fn redeem(&self, link: &str) -> Response<Incoming> {
        self.send("POST", "/session", link.split_once("/#token=").expect("a token").1.as_bytes()).await
    }

    pub(crate) async fn log_in(&self, link: &str) -> Self {
        let response = self.redeem(link).await;
        assert_eq!(response.status(), 200);
        let cookie = response.headers()["set-cookie"].to_str().expect("ASCII").split(';').next().expect("a cookie");
        let browser = self.with("cookie", cookie);
        let body: serde_json::Value = serde_json::from_str(&text(response).await).expect("JSON");
        browser.with("warren-session-key", body["key"].as_str().expect("a key"))
    }
}

impl Call {
    /// Begins the response with these bytes.
    pub(crate) fn begin(self, data: &[u8]) -> mpsc::UnboundedSender<Frame<Bytes>> {
        let (frames, body) = mpsc::unbounded_channel();
        frames.send(Frame::data(Bytes::copy_from_slice(data))).expect("open");
        self.response.send(body).expect("the call is open");
        frames
    }

    pub(crate) fn finish(self, data: &[u8], code: tonic::Code) {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from(code as i32));
        self.begin(data).send(Frame::trailers(trailers)).expect("open");
    }
}
