//! Asks the agent that runs on this machine for its findings and rates.

use std::{
    io::{self, Write as _},
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use clap::Args;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::{Request, StatusCode, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::{
    client::TlsStream,
    rustls::pki_types::{CertificateDer, pem::PemObject as _},
};
use tokio_util::{either::Either, task::AbortOnDropHandle};
use warren_proto::v1;
use warren_spec::defaults::AGENT_METRICS_PORT;

use crate::{findings, health};

const TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of the agent's answer in bytes.
const MAX_ANSWER: usize = 64 << 20;

#[derive(Args, Debug)]
pub(super) struct EndpointArguments {
    /// Address of the agent's metrics endpoint.
    #[arg(long, env = "WARREN_AGENT_METRICS_ADDR", default_value = format!("127.0.0.1:{AGENT_METRICS_PORT}"))]
    metrics_addr: SocketAddr,
    /// PEM certificate with which the agent serves metrics over HTTPS. No other one is trusted.
    #[arg(long, env = "WARREN_METRICS_TLS_CERT", value_name = "FILE")]
    metrics_tls_cert: Option<PathBuf>,
    /// File with the bearer token that the agent's metrics endpoint requires.
    #[arg(long, env = "WARREN_METRICS_TOKEN_FILE", value_name = "FILE")]
    metrics_token_file: Option<PathBuf>,
}

impl EndpointArguments {
    pub(super) fn is_on_this_machine(&self) -> bool {
        UdpSocket::bind((self.metrics_addr.ip(), 0)).is_ok()
    }

    pub(super) async fn report(&self) -> anyhow::Result<v1::GetFindingsResponse> {
        let mut address = self.metrics_addr;
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let fetched = tokio::time::timeout(TIMEOUT, fetch(self, address)).await.context("it does not answer").flatten();
        fetched.with_context(|| format!("cannot ask the agent at {address}"))
    }
}

/// Prints an answer. It is no error if its reader has seen enough.
pub(super) fn print(text: &str) -> anyhow::Result<()> {
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

async fn fetch(arguments: &EndpointArguments, address: SocketAddr) -> anyhow::Result<v1::GetFindingsResponse> {
    let mut request = Request::get(findings::PATH).header(header::HOST, address.to_string());
    if let Some(path) = &arguments.metrics_token_file {
        let token = warren_input::read_text(path).with_context(|| path.display().to_string())?;
        request = request.header(header::AUTHORIZATION, format!("Bearer {}", token.trim()));
    }
    let request = request.body(Empty::<Bytes>::new()).context("the token is invalid")?;
    let stream = TcpStream::connect(address).await.context("start it, or set --metrics-addr")?;
    let stream = match &arguments.metrics_tls_cert {
        Some(path) => Either::Left(encrypt(stream, address.ip(), path).await?),
        None => Either::Right(stream),
    };
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let answer = sender.send_request(request).await.context("if it serves HTTPS, set --metrics-tls-cert")?;
    match answer.status() {
        StatusCode::OK => {}
        StatusCode::UNAUTHORIZED => bail!("it requires its token: set --metrics-token-file"),
        StatusCode::FORBIDDEN => bail!("it does not answer this address: start it with --metrics-allow"),
        StatusCode::NOT_FOUND => bail!("it has no findings: its probes are not loaded (see its log)"),
        status => bail!("it answers {status}"),
    }
    let body = Limited::new(answer.into_body(), MAX_ANSWER).collect().await.map_err(anyhow::Error::from_boxed)?;
    serde_json::from_slice(&body.to_bytes()).context("its answer cannot be read")
}

/// Begins TLS with the owner of the certificate at `path`. Its names do not matter: they rarely include loopback.
async fn encrypt(stream: TcpStream, address: IpAddr, path: &Path) -> anyhow::Result<TlsStream<TcpStream>> {
    let file = path.display();
    let pem = warren_input::read_pem(path).with_context(|| file.to_string())?;
    let expected = CertificateDer::from_pem_slice(&pem).with_context(|| format!("{file} has no certificate"))?;
    let stream = health::any_certificate()?.connect(address.into(), stream).await.context("TLS failed")?;
    let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    ensure!(presented == Some(&expected), "its certificate is not that of {file}");
    Ok(stream)
}
