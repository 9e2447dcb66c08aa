//! TLS handshakes. Some hosts require a client certificate, and containers terminate the TLS of others, so the host is
//! read first.

use std::{io, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::HeaderValue;
use rustls::{
    ServerConfig,
    server::{Accepted, Acceptor, NoServerSessionStorage, danger::ClientCertVerifier},
};
use tokio::{io::AsyncWriteExt as _, net::TcpStream};
use tokio_rustls::{StartHandshake, server::TlsStream};

use crate::{client::ClientCertificate, config::Current, validation};

/// Returns the settings for hosts whose clients are checked by `clients`.
pub(crate) fn settings(config: &Arc<Current>, clients: Arc<dyn ClientCertVerifier>) -> io::Result<ServerConfig> {
    let mut tls = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_client_cert_verifier(clients)
        .with_cert_resolver(Arc::clone(config) as _);
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(tls)
}

/// The beginning of a TLS connection.
pub(crate) struct Hello {
    accepted: Accepted,
    /// All bytes that were received. The ClientHello comes first.
    pub(crate) received: Vec<u8>,
}

/// Reads what a client has sent, and keeps a copy.
struct Copying<'a> {
    stream: &'a TcpStream,
    received: &'a mut Vec<u8>,
}

impl io::Read for Copying<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.stream.try_read(buffer)?;
        self.received.extend_from_slice(&buffer[..length]);
        Ok(length)
    }
}

impl Hello {
    /// Receives a ClientHello, which can consist of several packets. rustls accepts at most 64 KiB.
    pub(crate) async fn receive(stream: &mut TcpStream) -> io::Result<Self> {
        let (mut acceptor, mut received) = (Acceptor::default(), Vec::new());
        loop {
            stream.readable().await?;
            match acceptor.read_tls(&mut Copying { stream, received: &mut received }) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                Err(error) => return Err(error),
            }
            match acceptor.accept() {
                Ok(Some(accepted)) => return Ok(Self { accepted, received }),
                Ok(None) => {}
                Err((error, mut alert)) => {
                    let mut answer = Vec::new();
                    alert.write_all(&mut answer)?;
                    stream.write_all(&answer).await?;
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error));
                }
            }
        }
    }

    /// Returns the host that the client named, in lower case; empty if it named none.
    pub(crate) fn host(&self) -> String {
        self.accepted.client_hello().server_name().unwrap_or_default().to_owned()
    }

    /// Whether the client is an ACME server that validates the host.
    pub(crate) fn is_validation(&self) -> bool {
        self.accepted.client_hello().alpn().is_some_and(|offered| offered.eq([validation::PROTOCOL]))
    }

    /// Proves to an ACME server that this machine serves the host. `response` is that to the server's challenge.
    pub(crate) async fn prove(self, stream: TcpStream, response: &str) -> io::Result<()> {
        let tls = validation::settings(&self.host(), response)?;
        let mut stream = StartHandshake::from_parts(self.accepted, stream).into_stream(Arc::new(tls)).await?;
        stream.shutdown().await
    }
}

/// Accepts a connection. Also returns the client's certificate, if the host requires one. `usual` are the settings for
/// other hosts.
pub(crate) async fn accept(
    stream: TcpStream,
    hello: Hello,
    usual: Arc<ServerConfig>,
    config: &Arc<Current>,
) -> io::Result<(TlsStream<TcpStream>, Option<Arc<ClientCertificate>>)> {
    let required = config.get().client_ca(&hello.host());
    let start = StartHandshake::from_parts(hello.accepted, stream);
    let Some(ca) = required else { return Ok((start.into_stream(usual).await?, None)) };
    let clients = ca.clients.ok_or_else(|| io::Error::other("the CA certificates for clients are missing"))?;
    let mut tls = settings(config, clients)?;
    // These settings are for one connection. A resumed session would also skip the check of the certificate.
    tls.session_storage = Arc::new(NoServerSessionStorage {});
    let stream = start.into_stream(Arc::new(tls)).await?;
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let encoded = certificate.map(|certificate| format!(":{}:", BASE64_STANDARD.encode(certificate)));
    let header = encoded.and_then(|encoded| HeaderValue::try_from(encoded).ok());
    Ok((stream, header.map(|header| Arc::new(ClientCertificate { ca: ca.id, header }))))
}
