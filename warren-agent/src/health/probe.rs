//! Runs a container's health check: HTTP, TCP, gRPC or a command.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, LengthLimitError, Limited};
use hyper::{Request, client::conn::http1, header::HOST};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, DigitallySignedStruct, SignatureScheme,
        client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature},
        pki_types::{CertificateDer, ServerName, UnixTime},
    },
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::{Code, transport::Endpoint};
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};
use warren_proto::v1::{self, health_check::Check};

use super::output::{CheckOutput, Outputs};
use crate::{
    network,
    runtime::{Containerd, Streams},
};

/// Maximum size of a response's body that is read, in bytes.
const MAX_BODY: usize = 64 << 10;
/// The exit code of a shell that cannot find a command (POSIX, 2.8.2).
const NOT_FOUND: i32 = 127;

/// A health check of a container.
pub(super) struct HealthProbe {
    pub(super) containerd: Containerd,
    pub(super) container: String,
    /// The container's network namespace.
    pub(super) namespace: PathBuf,
    /// The container's own address, or loopback if it has none.
    pub(super) address: IpAddr,
    pub(super) check: Check,
    pub(super) timeout: Duration,
}

/// Why a check has failed.
#[derive(Debug)]
pub(super) struct CheckFailure {
    pub(super) why: String,
    /// Whether the program of its command was not found.
    pub(super) lacks_program: bool,
}

/// Returns the value of the `type` label.
pub(super) fn kind(check: &Check) -> &'static str {
    match check {
        Check::Http(http) if http.tls => "https",
        Check::Http(_) => "http",
        Check::Tcp(_) => "tcp",
        Check::Exec(_) | Check::Image(_) => "exec",
        Check::Grpc(_) => "grpc",
    }
}

/// All results of [`kind`].
pub(super) const KINDS: [&str; 5] = ["https", "http", "tcp", "exec", "grpc"];

impl HealthProbe {
    /// Runs the check once. Returns the reason if it fails. Calls `started` once a command runs.
    /// With `outputs`, the reason includes what a command has printed.
    pub(super) async fn run(&self, outputs: Option<&Outputs>, started: impl FnOnce()) -> Result<(), CheckFailure> {
        if let Check::Exec(v1::ExecCheck { command }) | Check::Image(v1::ImageCheck { command }) = &self.check {
            // The runtime applies the timeout, and kills a command that exceeds it.
            return exec(
                &self.containerd,
                &self.container,
                command,
                self.timeout,
                outputs,
                started,
                &CancellationToken::new(),
            )
            .await;
        }
        let asked = tokio::time::timeout(self.timeout, self.ask()).await;
        let answer = asked.unwrap_or_else(|_| Err(format!("no answer within {:?}", self.timeout)));
        answer.map_err(|why| CheckFailure { why, lacks_program: false })
    }

    async fn ask(&self) -> Result<(), String> {
        match &self.check {
            Check::Http(http) => self.http(http).await,
            Check::Tcp(tcp) => self.connect(tcp.port).await.map(drop),
            Check::Grpc(grpc) => self.grpc(grpc).await,
            Check::Exec(_) | Check::Image(_) => Ok(()),
        }
    }

    async fn connect(&self, port: u32) -> Result<TcpStream, String> {
        let port = u16::try_from(port).map_err(|_| format!("there is no port {port}"))?;
        let (namespace, is_v4) = (self.namespace.clone(), self.address.is_ipv4());
        let made = tokio::task::spawn_blocking(move || network::tcp_socket(&namespace, is_v4)).await;
        let failed = |error: io::Error| format!("connecting to port {port}: {error}");
        let socket = made.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic())).map_err(failed)?;
        socket.connect(SocketAddr::new(self.address, port)).await.map_err(failed)
    }

    async fn http(&self, check: &v1::HttpCheck) -> Result<(), String> {
        let stream = self.connect(check.port).await?;
        if !check.tls {
            return self.get(stream, check).await;
        }
        // Any certificate is accepted, as in Kubernetes: the address identifies the container.
        let connector = any_certificate().map_err(|error| error.to_string())?;
        // A server with several names selects its certificate by this one.
        let host = check.headers.iter().find(|(name, _)| name.eq_ignore_ascii_case(HOST.as_str()));
        let host = host.map(|(_, host)| host.rsplit_once(':').map_or(host.as_str(), |(host, _)| host).to_owned());
        let name = host.and_then(|host| ServerName::try_from(host).ok()).unwrap_or(ServerName::from(self.address));
        let tls = connector.connect(name, stream).await;
        self.get(tls.map_err(|error| format!("TLS: {error}"))?, check).await
    }

    async fn get(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        check: &v1::HttpCheck,
    ) -> Result<(), String> {
        let failed = |error: hyper::Error| format!("HTTP: {error}");
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let path = if check.path.is_empty() { "/" } else { &check.path };
        let mut request = Request::get(path).header("user-agent", "warren-health");
        let own = check.headers.keys().any(|name| name.eq_ignore_ascii_case(HOST.as_str()));
        if !own {
            request = request.header(HOST, SocketAddr::new(self.address, check.port as u16).to_string());
        }
        for (name, value) in &check.headers {
            request = request.header(name, value);
        }
        let request = request.body(Empty::<Bytes>::new()).map_err(|error| error.to_string())?;
        let answer = sender.send_request(request).await.map_err(failed)?;
        let status = answer.status();
        // Read to the end: a server may hang in the middle of its response, and logs an error if the connection is
        // closed before.
        let mut body = Limited::new(answer.into_body(), MAX_BODY);
        while let Some(frame) = body.frame().await {
            match frame {
                Err(error) if !error.is::<LengthLimitError>() => return Err(format!("HTTP: {error}")),
                Err(_) => break,
                Ok(_) => {}
            }
        }
        // A redirect counts as success, and is not followed.
        if status.is_success() || status.is_redirection() { Ok(()) } else { Err(format!("HTTP status {status}")) }
    }

    async fn grpc(&self, check: &v1::GrpcCheck) -> Result<(), String> {
        let stream = self.connect(check.port).await?;
        let mut stream = Some(TokioIo::new(stream));
        let connector = tower::service_fn(move |_| {
            let stream = stream.take().ok_or_else(|| io::Error::other("the connection was lost"));
            async move { stream }
        });
        let channel = Endpoint::from_static("http://container").connect_with_connector(connector).await;
        let channel = channel.map_err(|error| format!("gRPC: {error}"))?;
        let request = HealthCheckRequest { service: check.service.clone() };
        match HealthClient::new(channel).check(request).await {
            Ok(answer) => match answer.into_inner().status() {
                ServingStatus::Serving => Ok(()),
                status => Err(format!("gRPC: {}", status.as_str_name())),
            },
            Err(status) if status.code() == Code::Unimplemented => {
                Err("gRPC: the server does not implement grpc.health.v1.Health".to_owned())
            }
            Err(status) => Err(format!("gRPC: {}", status.message())),
        }
    }
}

/// Runs a command in a container, as [`HealthProbe::run`] does.
pub(super) async fn exec(
    containerd: &Containerd,
    container: &str,
    command: &[String],
    timeout: Duration,
    outputs: Option<&Outputs>,
    started: impl FnOnce(),
    cancelled: &CancellationToken,
) -> Result<(), CheckFailure> {
    // A full disk must not make a container unhealthy.
    let output = outputs.and_then(|outputs| CheckOutput::create(&outputs.pipes).ok());
    let streams = output.as_ref().map_or_else(Streams::discarded, CheckOutput::streams);
    let run = containerd.run_in(container, command, timeout, &streams, started, cancelled);
    let (ran, printed) = match output {
        Some(output) => output.during(run).await,
        None => (run.await, Vec::new()),
    };
    let code = ran.map_err(|error| {
        let v1::ExecFailed { message, not_found } = v1::ExecFailed::of_runtime(error.to_string());
        CheckFailure { why: message, lacks_program: not_found }
    })?;
    let why = match code {
        Some(0) => return Ok(()),
        Some(code) => format!("the command exited with code {code}"),
        None => format!("the command took longer than {timeout:?}"),
    };
    let printed = outputs.map(|outputs| outputs.excerpt(container, &printed)).unwrap_or_default();
    let why = if printed.is_empty() { why } else { format!("{why}: {printed}") };
    Err(CheckFailure { why, lacks_program: code == Some(NOT_FOUND) })
}

/// Returns the container's first address, or loopback if it has none.
pub(super) fn own_address(addresses: &[String]) -> IpAddr {
    let first = addresses.iter().find_map(|address| address.parse().ok());
    first.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

/// Returns a connector that checks only that a server has the key of the certificate that it presents.
pub(crate) fn any_certificate() -> Result<TlsConnector, tokio_rustls::rustls::Error> {
    let provider = Arc::new(ring::default_provider());
    let config = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions()?;
    let config = config.dangerous().with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate(provider)));
    Ok(Arc::new(config.with_no_client_auth()).into())
}

/// Accepts any certificate.
#[derive(Debug)]
struct AcceptAnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, tokio_rustls::rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, tokio_rustls::rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, tokio_rustls::rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
