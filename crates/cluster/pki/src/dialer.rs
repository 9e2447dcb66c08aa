//! Connections to managers.

use std::{fmt, io, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    net::UnixStream,
    time::{error::Elapsed, timeout},
};
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};

use crate::{Credentials, Error, Fingerprint, Token, tls};

/// Timeout of connecting and TLS. The lookup of the name is not part of it: that has the timeouts of `resolv.conf`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// TCP user timeout: how long sent data may stay unacknowledged before the connection fails. With a heartbeat every two
/// seconds, an agent notices the loss of its manager's machine in half the time after which a silent node is marked
/// down, and can connect to another manager before. Left to the kernel, because HTTP/2 keep-alives at this rate would
/// cost a manager of thousands of agents more than the heartbeats.
#[cfg(target_os = "linux")]
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(3);
/// HTTP/2 keep-alive interval and timeout. They detect a peer whose process hangs while its kernel still acknowledges
/// data.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
const GIVE_UP: Duration = Duration::from_secs(5);

#[derive(Clone)]
enum As {
    Known(Credentials),
    Newcomer(Arc<ClientConfig>),
}

#[derive(Clone)]
enum To {
    Tls(String, As),
    Socket(PathBuf),
}

/// Connects to one manager. Cheap to clone.
#[derive(Clone)]
pub struct Dialer {
    endpoint: Endpoint,
    to: To,
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Dialer").field(&self.to_string()).finish()
    }
}

impl fmt::Display for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.to {
            To::Tls(address, _) => f.write_str(address),
            To::Socket(path) => write!(f, "unix://{}", path.display()),
        }
    }
}

fn endpoint(authority: &str) -> Result<Endpoint, Error> {
    // The scheme does not matter: the connector adds TLS where needed.
    let endpoint =
        Endpoint::from_shared(format!("http://{authority}")).map_err(|_| Error::Address(authority.to_owned()))?;
    Ok(endpoint.http2_keep_alive_interval(KEEP_ALIVE).keep_alive_timeout(GIVE_UP).keep_alive_while_idle(true))
}

impl Dialer {
    /// Creates a dialer for the manager at `HOST:PORT` that authenticates with `credentials`.
    ///
    /// # Errors
    ///
    /// When the address is invalid.
    pub fn new(address: &str, credentials: &Credentials) -> Result<Self, Error> {
        Ok(Self { endpoint: endpoint(address)?, to: To::Tls(address.to_owned(), As::Known(credentials.clone())) })
    }

    /// Creates a dialer for a node that has no certificate yet. It trusts the manager at `HOST:PORT` only if that
    /// belongs to the token's cluster.
    ///
    /// # Errors
    ///
    /// When the address is invalid.
    pub fn newcomer(address: &str, token: &Token) -> Result<Self, Error> {
        let mismatch = "it belongs to another cluster than the token, or the CA was rotated since: create a new token";
        Self::without_certificate(address, tls::pinned(token.digest(), mismatch)?)
    }

    /// Creates a dialer without a certificate, which trusts only the authority with this fingerprint.
    ///
    /// # Errors
    ///
    /// When the address is invalid.
    pub fn pinned(address: &str, authority: Fingerprint) -> Result<Self, Error> {
        let mismatch = "its CA has another fingerprint: it belongs to another cluster, or the CA was rotated";
        Self::without_certificate(address, tls::pinned(authority.0, mismatch)?)
    }

    /// Creates a dialer without a certificate, which trusts a bundle of `authorities` in PEM.
    ///
    /// # Errors
    ///
    /// When the address or the bundle is invalid.
    pub fn anonymous(address: &str, authorities: &str) -> Result<Self, Error> {
        Self::without_certificate(address, tls::anonymous(authorities)?)
    }

    fn without_certificate(address: &str, config: ClientConfig) -> Result<Self, Error> {
        Ok(Self { endpoint: endpoint(address)?, to: To::Tls(address.to_owned(), As::Newcomer(Arc::new(config))) })
    }

    /// Creates a dialer for the manager behind a Unix socket of this machine.
    ///
    /// # Errors
    ///
    /// Never.
    pub fn socket(path: impl Into<PathBuf>) -> Result<Self, Error> {
        Ok(Self { endpoint: endpoint("localhost")?, to: To::Socket(path.into()) })
    }

    /// Connects.
    ///
    /// # Errors
    ///
    /// When the manager does not answer, or one side does not trust the other's certificate.
    pub async fn connect(&self) -> Result<Channel, tonic::transport::Error> {
        self.endpoint.connect_with_connector(self.connector()).await
    }

    /// Returns a channel that connects on first use, and reconnects when the connection is lost.
    #[must_use]
    pub fn lazy(&self) -> Channel {
        self.endpoint.connect_with_connector_lazy(self.connector())
    }

    fn connector(
        &self,
    ) -> impl tower::Service<tonic::transport::Uri, Response = TokioIo<Box<dyn Io>>, Error = io::Error, Future: Send>
    + Send
    + 'static {
        let to = self.to.clone();
        tower::service_fn(move |_| {
            let to = to.clone();
            async move { open(to).await.map(TokioIo::new) }
        })
    }
}

/// A bidirectional byte stream.
trait Io: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin {}
impl<T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin> Io for T {}

async fn open(to: To) -> io::Result<Box<dyn Io>> {
    match to {
        To::Socket(path) => Ok(Box::new(UnixStream::connect(path).await?)),
        To::Tls(address, caller) => {
            let addresses = warren_lookup::host_and_port(&address).await?;
            let opened = timeout(CONNECT_TIMEOUT, open_tls(&addresses, caller)).await;
            opened.map_err(|late| io::Error::new(io::ErrorKind::TimedOut, late))?
        }
    }
}

async fn open_tls(addresses: &[SocketAddr], caller: As) -> io::Result<Box<dyn Io>> {
    let config = match caller {
        // Read on every connection, because they may have been replaced.
        As::Known(credentials) => credentials.client(),
        As::Newcomer(config) => config,
    };
    let stream = warren_lookup::connect(addresses).await?;
    stream.set_nodelay(true)?;
    #[cfg(target_os = "linux")]
    rustix::net::sockopt::set_tcp_user_timeout(&stream, TCP_USER_TIMEOUT.as_millis() as u32)?;
    let name = ServerName::try_from(tls::MANAGER_NAME).map_err(io::Error::other)?;
    let connected = TlsConnector::from(config).connect(name, stream).await;
    Ok(Box::new(connected.map_err(explain_tls_error)?))
}

/// A TLS error about certificates, in words for users.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Untrusted(String);

/// Whether a connection failed because one side does not accept the other's certificate.
#[must_use]
pub fn is_about_certificates(error: &(dyn std::error::Error + 'static)) -> bool {
    let is_it = |error: &io::Error| {
        let inner = error.get_ref();
        tls_error_message(error).is_some()
            || inner.is_some_and(|it| {
                it.is::<Untrusted>() || matches!(it.downcast_ref(), Some(rustls::Error::InvalidCertificate(_)))
            })
    };
    error.downcast_ref().is_some_and(is_it) || error.source().is_some_and(is_about_certificates)
}

/// Replaces TLS errors about certificates by messages for users.
fn explain_tls_error(error: io::Error) -> io::Error {
    match tls_error_message(&error) {
        Some(words) => io::Error::other(Untrusted(words)),
        None => error,
    }
}

/// Explains a TLS error about certificates; `None` for other errors.
fn tls_error_message(error: &io::Error) -> Option<String> {
    use rustls::{AlertDescription as Alert, CertificateError as Certificate, Error as Tls};

    let words = match error.get_ref()?.downcast_ref::<Tls>()? {
        Tls::InvalidCertificate(Certificate::UnknownIssuer | Certificate::BadSignature) => {
            "it belongs to another cluster, or the cluster's CA was rotated"
        }
        Tls::InvalidCertificate(Certificate::Expired | Certificate::ExpiredContext { .. }) => {
            "its certificate has expired, or one of the two clocks is wrong"
        }
        Tls::InvalidCertificate(Certificate::NotValidYet | Certificate::NotValidYetContext { .. }) => {
            "its certificate is not valid yet: one of the two clocks is wrong"
        }
        Tls::AlertReceived(Alert::CertificateExpired) => {
            "it rejects this machine's certificate as expired: check both clocks"
        }
        Tls::AlertReceived(Alert::UnknownCA | Alert::BadCertificate | Alert::DecryptError) => {
            "it rejects this machine's certificate: the manager belongs to another cluster"
        }
        Tls::General(words) => words,
        _ => return None,
    };
    Some(words.to_owned())
}

/// Returns the message of an error's root cause.
#[must_use]
pub fn reason(error: &(dyn std::error::Error + 'static)) -> String {
    let mut cause = error;
    loop {
        // With TLS 1.3, the other side's refusal of a certificate arrives after the connection is established.
        if let Some(words) = cause.downcast_ref::<io::Error>().and_then(tls_error_message) {
            return words;
        }
        let Some(next) = cause.source() else { break };
        cause = next;
    }
    let wrapped = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    let is_late = cause.is::<Elapsed>() || wrapped.is_some_and(|inner| inner.is::<Elapsed>());
    if is_late { "it does not answer in time".to_owned() } else { cause.to_string() }
}

/// Checks that an address has the form `HOST:PORT`.
///
/// # Errors
///
/// When it does not.
pub fn check_address(address: &str) -> Result<(), Error> {
    let valid = address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0) && endpoint(address).is_ok()
    });
    if valid { Ok(()) } else { Err(Error::Address(address.to_owned())) }
}
