//! The address of a request's client, whether it uses TLS, and its certificate.

use std::{net::IpAddr, sync::Arc};

use http::HeaderValue;

/// The client of a request.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    address: IpAddr,
    /// The address as the value of a header, which is formatted once for all requests of a connection.
    header: HeaderValue,
    pub(crate) is_tls: bool,
    /// The host in the TLS handshake (SNI). `None` without one, and for trusted proxies, which use a connection for all
    /// hosts.
    pub(crate) server_name: Option<Arc<str>>,
    /// `None` if the host of the TLS handshake does not require one.
    pub(crate) certificate: Option<Arc<ClientCertificate>>,
}

impl Client {
    /// Returns a client without TLS.
    pub(crate) fn plain(address: IpAddr) -> Self {
        Self { address, header: header(address), is_tls: false, server_name: None, certificate: None }
    }

    /// Returns a client after its TLS handshake.
    pub(crate) fn tls(
        address: IpAddr,
        server_name: Option<Arc<str>>,
        certificate: Option<Arc<ClientCertificate>>,
    ) -> Self {
        Self { is_tls: true, server_name, certificate, ..Self::plain(address) }
    }

    pub(crate) fn address(&self) -> IpAddr {
        self.address
    }

    /// Returns the address as the value of a header.
    pub(crate) fn header(&self) -> &HeaderValue {
        &self.header
    }

    pub(crate) fn set_address(&mut self, address: IpAddr) {
        (self.address, self.header) = (address, header(address));
    }
}

fn header(address: IpAddr) -> HeaderValue {
    HeaderValue::try_from(address.to_canonical().to_string()).expect("an address has only visible ASCII characters")
}

/// A client certificate that was checked in the TLS handshake.
#[derive(Debug)]
pub(crate) struct ClientCertificate {
    /// ID of the CA certificates that it was checked with.
    pub(crate) ca: [u8; 32],
    /// The certificate as value of the header `Client-Cert` (RFC 9440).
    pub(crate) header: HeaderValue,
}
