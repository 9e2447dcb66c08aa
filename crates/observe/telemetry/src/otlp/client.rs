//! The connection to a collector, for all signals: gRPC, or protobuf over HTTP.

use std::{
    fs,
    io::Write as _,
    panic::AssertUnwindSafe,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use flate2::{Compression, write::GzEncoder};
use futures::FutureExt as _;
use http::{HeaderMap, HeaderValue, StatusCode, header, uri::PathAndQuery};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;
use tokio_rustls::rustls::{
    self,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use tonic::{
    Code,
    codec::CompressionEncoding,
    metadata::MetadataMap,
    transport::{Channel, ClientTlsConfig, Endpoint, Identity},
};
use tower::ServiceExt as _;
use warren_certificate::Trust;
use zeroize::Zeroizing;

use super::{
    retry::{Retry, RpcStatus},
    settings::{self, InvalidEndpoint, Protocol, Settings, Signal},
};
use crate::describe;

/// Timeout of connecting, of the TLS handshake, and of a keepalive's answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time without an answer after which a gRPC connection is checked.
const KEEPALIVE: Duration = Duration::from_secs(5);
const USER_AGENT: &str = concat!("warren/", env!("CARGO_PKG_VERSION"));
/// Maximum size of a response in bytes.
const MAX_ANSWER: usize = 64 << 10;

/// Error of an export.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct ExportError {
    reason: String,
    pub(crate) retry: Retry,
    /// Whether the credentials or the address are wrong, rather than the data.
    pub(super) is_misconfigured: bool,
}

impl ExportError {
    /// Creates a connection error.
    fn connection(error: &(dyn std::error::Error + 'static)) -> Self {
        Self { reason: describe(error), retry: Retry::WITH_BACKOFF, is_misconfigured: false }
    }

    fn status(status: StatusCode, message: &str, retry: Retry) -> Self {
        let separator = if message.is_empty() { "" } else { ": " };
        Self {
            reason: format!("the collector answers with HTTP status {status}{separator}{message}"),
            retry,
            is_misconfigured: matches!(status.as_u16(), 401 | 403 | 404),
        }
    }
}

/// Error of a gRPC request without a gRPC response.
#[derive(Debug, thiserror::Error)]
enum GrpcError {
    #[error(transparent)]
    Connection(#[from] tonic::transport::Error),
    /// The response is from another server, for example a proxy in front of the collector.
    #[error("HTTP status {0}")]
    NotGrpc(StatusCode, Retry),
}

/// Client for one signal of a collector. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    signal: Signal,
    settings: Arc<Settings>,
    /// The transport, and the modification times of its certificate files.
    transport: Arc<Mutex<(Transport, Changed)>>,
    /// Time until which the collector has asked for no requests.
    throttled_until: Arc<Mutex<Instant>>,
}

type Changed = Vec<Option<SystemTime>>;

#[derive(Clone, Debug)]
enum Transport {
    Grpc { channel: Channel, method: PathAndQuery },
    Http { client: reqwest::Client, url: String },
}

impl Transport {
    fn new(signal: Signal, settings: &Settings) -> Result<Self, InvalidEndpoint> {
        Ok(match settings.protocol {
            Protocol::Grpc => Self::Grpc { channel: channel(settings)?, method: method(signal) },
            Protocol::Http => Self::Http { client: http_client(settings)?, url: settings.url.clone() },
        })
    }
}

fn changed(settings: &Settings) -> Changed {
    let identity = settings.identity.iter().flat_map(|(certificate, key)| [certificate, key]);
    let files = settings.ca.iter().chain(identity);
    files.map(|file| fs::metadata(file).and_then(|metadata| metadata.modified()).ok()).collect()
}

fn method(signal: Signal) -> PathAndQuery {
    PathAndQuery::from_static(match signal {
        Signal::Metrics => "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export",
        Signal::Traces => "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
        Signal::Logs => "/opentelemetry.proto.collector.logs.v1.LogsService/Export",
    })
}

/// Settings that name a file, for errors.
const CA: &str = "OTEL_EXPORTER_OTLP_CERTIFICATE";
const CERTIFICATE: &str = "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE";
const KEY: &str = "OTEL_EXPORTER_OTLP_CLIENT_KEY";
const HEADERS: &str = "--otlp-headers-file";

fn unusable(setting: &'static str, path: &Path, why: String) -> InvalidEndpoint {
    InvalidEndpoint::File { setting, path: path.to_owned(), why }
}

fn read(setting: &'static str, path: &Path) -> Result<Vec<u8>, InvalidEndpoint> {
    warren_input::read_pem(path).map_err(|error| unusable(setting, path, error.to_string()))
}

/// Reads the certificates that the settings name, or else the system's.
fn trust(settings: &Settings) -> Result<Trust, InvalidEndpoint> {
    let trust = match &settings.ca {
        Some(path) => {
            Trust::new(CA).and_pem(&read(CA, path)?).map_err(|error| unusable(CA, path, error.to_string()))?
        }
        None => Trust::new(CA).and_system(),
    };
    if trust.is_empty() && settings.url.starts_with("https") { Err(InvalidEndpoint::NoAuthorities) } else { Ok(trust) }
}

impl Client {
    /// Creates a client, which connects at the first export. Must be called within tokio.
    ///
    /// # Errors
    ///
    /// When a certificate or a file with headers cannot be used.
    pub(crate) fn new(signal: Signal, settings: &Settings) -> Result<Self, InvalidEndpoint> {
        if let Some(path) = &settings.headers_file {
            headers_of(path)?;
        }
        // Both HTTP libraries use the process's default crypto provider.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let transport = Arc::new(Mutex::new((Transport::new(signal, settings)?, changed(settings))));
        Ok(Self {
            signal,
            settings: Arc::new(settings.clone()),
            transport,
            throttled_until: Arc::new(Mutex::new(Instant::now())),
        })
    }

    /// Returns the transport, a new one if certificates were replaced. If the new files are invalid, the old transport
    /// stays.
    fn transport(&self) -> Transport {
        let changed = changed(&self.settings);
        let mut known = self.transport.lock();
        if known.1 != changed {
            match Transport::new(self.signal, &self.settings) {
                Ok(transport) => known.0 = transport,
                Err(error) => tracing::warn!(%error, "new certificates for the OTLP collector cannot be used"),
            }
            known.1 = changed;
        }
        known.0.clone()
    }

    /// Sends one request and returns the collector's answer. Waits first while the collector throttles this client.
    ///
    /// # Errors
    ///
    /// When the collector cannot be reached in time or refuses the request.
    pub(crate) async fn export<Request, Answer>(&self, request: Request) -> Result<Answer, ExportError>
    where
        Request: Message + 'static,
        Answer: Message + Default + 'static,
    {
        let until = *self.throttled_until.lock();
        tokio::time::sleep_until(until).await;
        self.send(request).await.inspect_err(|error| {
            if let Retry::After(delay) = error.retry {
                *self.throttled_until.lock() = Instant::now() + delay;
            }
        })
    }

    async fn send<Request, Answer>(&self, request: Request) -> Result<Answer, ExportError>
    where
        Request: Message + 'static,
        Answer: Message + Default + 'static,
    {
        let mut headers = self.settings.headers.clone();
        if let Some(path) = &self.settings.headers_file {
            let more = headers_of(path);
            headers.extend(more.map_err(|error| ExportError::connection(&error))?);
        }
        match self.transport() {
            Transport::Grpc { channel, method } => {
                // Without this check, the body of an HTTP error response would be decoded as a gRPC message.
                let channel = channel.map_result(|answer| match answer {
                    Ok(answer) if answer.status() != StatusCode::OK => {
                        let retry = Retry::of_http(answer.status(), answer.headers(), SystemTime::now());
                        Err(GrpcError::NotGrpc(answer.status(), retry))
                    }
                    answer => Ok(answer?),
                });
                // A collector answers in the request's compression.
                let mut client = tonic::client::Grpc::new(channel).accept_compressed(CompressionEncoding::Gzip);
                if self.settings.is_compressed {
                    client = client.send_compressed(CompressionEncoding::Gzip);
                }
                client.ready().await.map_err(|error| ExportError::connection(&error))?;
                let mut request = tonic::Request::new(request);
                *request.metadata_mut() = MetadataMap::from_headers(headers);
                let codec = tonic_prost::ProstCodec::<Request, Answer>::default();
                // tonic panics if the details of a status are not in base64.
                let answer = AssertUnwindSafe(client.unary(request, method, codec)).catch_unwind().await;
                let answer = answer.unwrap_or_else(|_| Err(tonic::Status::internal("the status is malformed")));
                answer.map(tonic::Response::into_inner).map_err(|status| refusal(&status))
            }
            Transport::Http { client, url } => {
                let mut body = request.encode_to_vec();
                headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
                if self.settings.is_compressed {
                    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
                    body = compressed(&body);
                }
                let response = client.post(url).headers(headers).body(body).send().await;
                let response = response.map_err(|error| ExportError::connection(&error.without_url()))?;
                let status = response.status();
                let retry = Retry::of_http(status, response.headers(), SystemTime::now());
                let answer = read_answer(response).await;
                if !status.is_success() {
                    let message = RpcStatus::decode(&*answer).map(|refusal| refusal.message).unwrap_or_default();
                    return Err(ExportError::status(status, &message, retry));
                }
                // Some respond in JSON or without a body, which reports no rejected items.
                Ok(Answer::decode(&*answer).unwrap_or_default())
            }
        }
    }
}

fn refusal(status: &tonic::Status) -> ExportError {
    match std::error::Error::source(status) {
        Some(cause) => match cause.downcast_ref() {
            Some(GrpcError::NotGrpc(status, retry)) => ExportError::status(*status, "", *retry),
            _ => ExportError::connection(cause),
        },
        None => ExportError {
            reason: format!("the collector answers with {:?}: {}", status.code(), status.message()),
            retry: Retry::of_grpc(status),
            is_misconfigured: matches!(
                status.code(),
                Code::Unauthenticated | Code::PermissionDenied | Code::Unimplemented
            ),
        },
    }
}

/// Reads as much of a response's body as arrives: its status has already decided whether the export has succeeded.
async fn read_answer(mut response: reqwest::Response) -> Vec<u8> {
    let mut answer = Vec::new();
    while let Ok(Some(chunk)) = response.chunk().await {
        if answer.len() + chunk.len() > MAX_ANSWER {
            break;
        }
        answer.extend_from_slice(&chunk);
    }
    answer
}

fn headers_of(path: &Path) -> Result<HeaderMap, InvalidEndpoint> {
    let text = String::from_utf8(read(HEADERS, path)?);
    let text = text.map_err(|_| unusable(HEADERS, path, "is not text".to_owned()))?;
    settings::headers(text.lines().filter(|line| !line.starts_with('#')), false)
        .map_err(|why| unusable(HEADERS, path, why))
}

fn compressed(body: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(body).and_then(|()| encoder.finish()).expect("writing to memory cannot fail")
}

fn channel(settings: &Settings) -> Result<Channel, InvalidEndpoint> {
    let invalid = || InvalidEndpoint::Address(settings.url.clone());
    let endpoint = Endpoint::from_shared(settings.url.clone()).map_err(|_| invalid())?;
    let endpoint = endpoint.user_agent(USER_AGENT).map_err(|_| invalid())?;
    // Keep-alives detect a dead connection while an export waits for its response.
    let mut endpoint = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(settings.timeout)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(CONNECT_TIMEOUT);
    if endpoint.uri().scheme_str() == Some("https") {
        let trust = Arc::new(trust(settings)?);
        let mut tls = ClientTlsConfig::new().timeout(CONNECT_TIMEOUT);
        if let Some((certificate, key)) = &settings.identity {
            tls = tls.identity(Identity::from_pem(read(CERTIFICATE, certificate)?, Zeroizing::new(read(KEY, key)?)));
        }
        endpoint = endpoint.tls_config_with_verifier(tls, trust).map_err(|error| invalid_file(settings, &error))?;
    }
    Ok(endpoint.connect_lazy())
}

fn http_client(settings: &Settings) -> Result<reqwest::Client, InvalidEndpoint> {
    let client = reqwest::Client::builder()
        .user_agent(USER_AGENT)
        .redirect(reqwest::redirect::Policy::none())
        .dns_resolver(warren_lookup::Resolver)
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(settings.timeout);
    let tls = trust(settings)?.client();
    let tls = match &settings.identity {
        Some((certificate, key)) => {
            let chain = CertificateDer::pem_slice_iter(&read(CERTIFICATE, certificate)?).collect::<Result<_, _>>();
            let chain = chain.map_err(|error| invalid_file(settings, &error))?;
            let private = PrivateKeyDer::from_pem_slice(&Zeroizing::new(read(KEY, key)?));
            let private = private.map_err(|error| unusable(KEY, key, describe(&error)))?;
            tls.with_client_auth_cert(chain, private).map_err(|error| invalid_file(settings, &error))?
        }
        None => tls.with_no_client_auth(),
    };
    client.tls_backend_preconfigured(tls).build().map_err(|error| invalid_file(settings, &error))
}

/// Converts a TLS error about certificates, and names the file that most probably caused it.
fn invalid_file(settings: &Settings, error: &dyn std::error::Error) -> InvalidEndpoint {
    let own = settings.identity.as_ref().map(|(certificate, _)| (CERTIFICATE, certificate));
    match own.or(settings.ca.as_ref().map(|path| (CA, path))) {
        Some((setting, path)) => unusable(setting, path, describe(error)),
        None => InvalidEndpoint::Address(settings.url.clone()),
    }
}
