//! How the ACME server validates hosts (RFC 8555, section 8, and RFC 8737).

use std::fmt;

use instant_acme::ChallengeType;

/// How the ACME server checks that a host belongs to the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Challenge {
    /// Request to port 80 of the host.
    #[default]
    #[value(name = "http-01")]
    Http01,
    /// TLS connection to port 443 of the host.
    #[value(name = "tls-alpn-01")]
    TlsAlpn01,
    /// DNS record of the host, which --acme-dns-hook creates.
    #[value(name = "dns-01")]
    Dns01,
}

impl fmt::Display for Challenge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http01 => "HTTP-01",
            Self::TlsAlpn01 => "TLS-ALPN-01",
            Self::Dns01 => "DNS-01",
        })
    }
}

impl From<Challenge> for ChallengeType {
    fn from(challenge: Challenge) -> Self {
        match challenge {
            Challenge::Http01 => Self::Http01,
            Challenge::TlsAlpn01 => Self::TlsAlpn01,
            Challenge::Dns01 => Self::Dns01,
        }
    }
}
