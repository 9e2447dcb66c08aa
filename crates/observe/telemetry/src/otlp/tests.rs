//! Exports to collectors that fail.

use std::{convert::Infallible, time::Instant};

use futures::future::{join_all, pending};
use http::Response;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use opentelemetry_sdk::logs::{LogBatch, LogExporter};
use tokio::sync::mpsc;
use tokio_rustls::{TlsAcceptor, rustls::ServerConfig};
use tokio_util::sync::CancellationToken;
use tonic::Code;

use super::{retry::tests::with_retry_info, *};
use crate::{
    Identity,
    exports::{LOGS, TRACES},
    signals::Exporter,
};

const GRPC: &str = "grpc";
const HTTP: &str = "http/protobuf";
/// Delay that collectors ask for, in seconds: longer than the first backoff.
const DELAY: u8 = 2;

/// A collector that gives the same response to all requests.
struct Collector {
    signal: Signal,
    settings: Settings,
    arrivals: mpsc::UnboundedReceiver<Instant>,
}

impl Collector {
    async fn start(signal: Signal, protocol: &'static str, response: Response<String>) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let variable = |name: &str| (name == "OTEL_EXPORTER_OTLP_PROTOCOL").then(|| protocol.to_owned());
        let settings = Settings::of(signal, Some(&endpoint), None, variable).expect("valid").expect("exported");
        let (arrived, arrivals) = mpsc::unbounded_channel();
        let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
            let (arrived, response) = (arrived.clone(), response.clone());
            async move {
                let _ = axum::body::to_bytes(axum::body::Body::new(request.into_body()), usize::MAX).await;
                let _ = arrived.send(Instant::now());
                Ok::<_, Infallible>(response)
            }
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (stream, service) = (TokioIo::new(stream), service.clone());
                if protocol == GRPC {
                    tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service));
                } else {
                    tokio::spawn(http1::Builder::new().serve_connection(stream, service));
                }
            }
        });
        Self { signal, settings, arrivals }
    }

    /// Exports one batch of traces or logs until it is dropped, or metrics for ever.
    fn export(&self) -> impl Future<Output = ()> + use<> {
        let (signal, settings) = (self.signal, self.settings.clone());
        let client = Client::new(signal, &settings).expect("valid");
        let running = CancellationToken::new();
        async move {
            match signal {
                Signal::Traces => assert!(Exporter::new(client, &TRACES, &running).send_spans(vec![]).await.is_err()),
                Signal::Logs => {
                    assert!(Exporter::new(client, &LOGS, &running).export(LogBatch::new(&[])).await.is_err())
                }
                Signal::Metrics => {
                    let options = Options {
                        settings,
                        interval: Duration::from_millis(10),
                        semantic_conventions: false,
                        resources: false,
                        like_scrape: false,
                    };
                    let meters = Meters::new(&Identity { service: "test", instance: "1".to_owned() }, &[Emitter::Both]);
                    exporter(&options, meters, pending()).expect("valid").await;
                }
            }
        }
    }

    /// Returns the time between the next two requests.
    async fn pause(&mut self) -> Duration {
        let first = self.arrivals.recv().await.expect("a request");
        self.arrivals.recv().await.expect("a request") - first
    }
}

fn with_retry_after(status: u16) -> Response<String> {
    Response::builder().status(status).header("retry-after", DELAY.to_string()).body(String::new()).expect("valid")
}

#[tokio::test]
async fn all_signals_wait_as_long_as_the_collector_asks() {
    let responses = [
        (HTTP, with_retry_after(429)),
        (HTTP, with_retry_after(503)),
        (GRPC, with_retry_info(Code::Unavailable, DELAY.into()).into_http()),
        (GRPC, with_retry_info(Code::ResourceExhausted, DELAY.into()).into_http()),
        // From a proxy in front of the collector.
        (GRPC, with_retry_after(429)),
    ];
    let signals = [Signal::Metrics, Signal::Traces, Signal::Logs];
    let cases = responses.iter().flat_map(|response| signals.map(|signal| (signal, response.clone())));
    join_all(cases.map(|(signal, (protocol, response))| async move {
        let case = format!("{signal:?} by {protocol}: {response:?}");
        let mut collector = Collector::start(signal, protocol, response).await;
        tokio::select! {
            () = collector.export() => panic!("no retry of {case}"),
            pause = collector.pause() => assert!(pause.as_secs() >= u64::from(DELAY), "{pause:?} for {case}"),
        }
    }))
    .await;
}

#[tokio::test]
async fn the_next_batch_is_throttled_too() {
    let mut collector = Collector::start(Signal::Logs, HTTP, with_retry_after(429)).await;
    let client = Client::new(Signal::Logs, &collector.settings).expect("valid");
    for _ in 0..2 {
        assert!(client.export::<(), ()>(()).await.is_err());
    }
    assert!(collector.pause().await.as_secs() >= u64::from(DELAY));
}

#[tokio::test]
async fn a_batch_that_is_refused_for_good_is_sent_once() {
    let too_large: Response<String> = tonic::Status::resource_exhausted("too large").into_http();
    let mut malformed = too_large.clone();
    malformed.headers_mut().insert("grpc-status-details-bin", http::HeaderValue::from_static("!"));
    for (protocol, response) in [(HTTP, with_retry_after(413)), (GRPC, too_large), (GRPC, malformed)] {
        for signal in [Signal::Traces, Signal::Logs] {
            let collector = Collector::start(signal, protocol, response.clone()).await;
            collector.export().await;
            assert_eq!(collector.arrivals.len(), 1, "{signal:?} by {protocol}: {response:?}");
        }
    }
}

#[tokio::test]
async fn a_silent_collector_does_not_delay_shutdown() {
    // It accepts connections and never answers.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let endpoint = format!("http://{}", silent.local_addr().expect("an address"));
    let settings = Settings::of(Signal::Metrics, Some(&endpoint), None, |_| None).expect("valid").expect("exported");
    let options = Options {
        settings,
        interval: Duration::from_millis(10),
        semantic_conventions: false,
        resources: false,
        like_scrape: false,
    };
    let identity = Identity { service: "warren-agent", instance: "1".to_owned() };
    let meters = Meters::new(&identity, &[Emitter::Agent]);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let exporter = exporter(&options, meters, async move { drop(stopped.await) }).expect("valid");
    let running = tokio::spawn(exporter);
    let (_held, _) = silent.accept().await.expect("it connects");
    drop(stop);
    // The usual timeout is ten seconds.
    let ended = tokio::time::timeout(Duration::from_secs(8), running).await;
    assert!(ended.is_ok(), "it waits for the collector");
}

#[tokio::test]
async fn a_collector_may_present_the_trusted_certificate_itself() {
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut parameters = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("valid");
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = parameters.self_signed(&key).expect("a certificate");
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, certificate.pem()).expect("writable");
    for protocol in [GRPC, HTTP] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = format!("https://{}", listener.local_addr().expect("an address"));
        let variable = |name: &str| (name == "OTEL_EXPORTER_OTLP_PROTOCOL").then(|| protocol.to_owned());
        let settings = Settings::of(Signal::Logs, Some(&endpoint), None, variable).expect("valid").expect("exported");
        let client = Client::new(Signal::Logs, &Settings { ca: Some(file.path().into()), ..settings }).expect("valid");
        let (chain, key) = (vec![certificate.der().clone()], key.serialize_der().try_into().expect("a key"));
        let tls = ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key).expect("valid");
        let tls = TlsAcceptor::from(std::sync::Arc::new(tls));
        tokio::spawn(async move { client.export::<(), ()>(()).await });
        let (connection, _) = listener.accept().await.expect("a connection");
        tls.accept(connection).await.expect(protocol);
    }
}
