//! `warren-agent why`: prints the findings of the agent that runs on this machine.

use std::{
    io::{self, Write as _},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::{Request, StatusCode, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::{
    client::TlsStream,
    rustls::pki_types::{CertificateDer, pem::PemObject as _},
};
use tokio_util::{either::Either, task::AbortOnDropHandle};
use warren_findings::text;
use warren_proto::v1;

use crate::{findings, health};

const TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of the agent's answer in bytes.
const MAX_ANSWER: usize = 64 << 20;

#[derive(Args, Debug)]
pub(super) struct WhyArguments {
    /// Only this workload: NAMESPACE/WORKLOAD/CONTAINER or a part of that, like `web` or `shop/web`, or the name of one of
    /// its containers in Docker or Podman [default: all]
    workload: Option<String>,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    format: ReportFormat,
    /// Address of the agent's metrics endpoint.
    #[arg(long, env = "WARREN_AGENT_METRICS_ADDR", default_value = "127.0.0.1:9465")]
    metrics_addr: SocketAddr,
    /// PEM certificate with which the agent serves metrics over HTTPS. No other one is trusted.
    #[arg(long, env = "WARREN_METRICS_TLS_CERT", value_name = "FILE")]
    metrics_tls_cert: Option<PathBuf>,
    /// File with the bearer token that the agent's metrics endpoint requires.
    #[arg(long, env = "WARREN_METRICS_TOKEN_FILE", value_name = "FILE")]
    metrics_token_file: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum ReportFormat {
    /// One sentence for each finding.
    #[default]
    #[value(alias = "table")]
    Text,
    /// JSON, with the rates of each workload.
    Json,
}

pub(super) async fn run(mut arguments: WhyArguments) -> anyhow::Result<()> {
    if arguments.metrics_addr.ip().is_unspecified() {
        arguments.metrics_addr.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let fetched = tokio::time::timeout(TIMEOUT, fetch(&arguments)).await.context("it does not answer").flatten();
    let mut report = fetched.with_context(|| format!("cannot ask the agent at {}", arguments.metrics_addr))?;
    if let Some(wanted) = &arguments.workload {
        report.services.retain(|service| is_part(wanted, &service.name) || service.containers.contains(wanted));
        ensure!(
            !report.services.is_empty(),
            "there is no workload {wanted:?} on this node; `--format json` without a name lists all"
        );
    }
    let text = match arguments.format {
        ReportFormat::Json => serde_json::to_string_pretty(&report)?,
        ReportFormat::Text => {
            let lines = [text::causes(&report), text::lines(&report)].concat();
            Vec::from_iter(lines.iter().map(|line| line.replace(char::is_control, "?"))).join("\n")
        }
    };
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

/// Whether `wanted` consists of whole, consecutive parts of a workload's name.
fn is_part(wanted: &str, name: &str) -> bool {
    format!("/{name}/").contains(&format!("/{wanted}/"))
}

async fn fetch(arguments: &WhyArguments) -> anyhow::Result<v1::GetFindingsResponse> {
    let address = arguments.metrics_addr;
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
        StatusCode::NOT_FOUND => bail!("it has no findings: its probes are not loaded (see its log), or it is too old"),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workloads_are_selected_by_whole_parts_of_their_names() {
        let selects = |wanted| is_part(wanted, "shop/web/nginx");
        assert_eq!(["shop", "web", "shop/web", "shop/web/nginx"].map(selects), [true; 4]);
        assert_eq!(["", "we", "shop/nginx", "prod/web"].map(selects), [false; 4]);
    }
}
