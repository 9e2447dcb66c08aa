//! Identities, certificates and mutual TLS of a cluster.
//!
//! Each cluster is its own certificate authority. Every member has a certificate that contains its cluster, role and id
//! ([`Identity`]). Members' private keys never leave the machine that made them: only a signing request ([`Request`])
//! does. A new node authenticates with a join [`Token`], which also contains the digest of the authority to trust. All
//! connections use TLS 1.3 and, except those of a machine that joins and of a sign-in, authenticate both sides ([`Dialer`],
//! [`incoming()`]).

mod address;
mod authority;
mod credentials;
mod dialer;
mod envelope;
mod expired;
mod incoming;
mod renewal;
mod request;
mod tls;
mod token;

use std::{fmt, io, str::FromStr};

pub use address::{OwnAddress, own_address};
pub use authority::Authority;
pub use credentials::{Credentials, authorities_digest};
pub use dialer::{Dialer, check_address, is_about_certificates, reason};
pub use envelope::Envelope;
pub use expired::{prove_identity, proven_identity};
pub use incoming::{Incoming, Peer, incoming};
pub use renewal::{Asked, keep_valid};
pub use request::Request;
pub use token::{Fingerprint, Secret, Token};

/// An error of this crate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A certificate, key or signing request is invalid.
    #[error("{what} cannot be used: {why}")]
    Unusable {
        /// What is invalid.
        what: &'static str,
        /// The reason.
        why: String,
    },
    /// A join token is invalid.
    #[error("the token cannot be used: {0}")]
    Token(&'static str),
    /// A file cannot be read or written.
    #[error("{path}: {source}")]
    File {
        /// Path of the file.
        path: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A file's contents are damaged.
    #[error("{path} is damaged: {why}")]
    Damaged {
        /// Path of the file.
        path: String,
        /// The reason.
        why: String,
    },
    /// The operating system's random number generator failed.
    #[error("the system's random number generator failed")]
    Random,
    /// An address is not of the form `HOST:PORT`.
    #[error("{0:?} is not an address of a manager: use HOST:PORT")]
    Address(String),
}

impl Error {
    fn unusable(what: &'static str, why: impl ToString) -> Self {
        Self::Unusable { what, why: why.to_string() }
    }
}

/// Role of a member, which determines its permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Role {
    /// Takes part in Raft consensus.
    Manager,
    /// Runs containers.
    Worker,
    /// An operator.
    Admin,
}

impl Role {
    /// The role's name in certificates and tables.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Manager => "manager",
            Self::Worker => "worker",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Role {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self, Error> {
        let known = [Self::Manager, Self::Worker, Self::Admin].into_iter().find(|role| role.name() == name);
        known.ok_or_else(|| Error::unusable("the role", format!("{name:?} is not manager, worker or admin")))
    }
}

/// Identity of a member: the subject of its certificate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Identity {
    /// Id of the cluster (subject attribute `O`).
    pub cluster: String,
    /// Role (subject attribute `OU`).
    pub role: Role,
    /// Id of the member, unique in the cluster and never reused (subject attribute `CN`).
    pub id: String,
}

impl Identity {
    /// Reads whom a certificate in PEM names, without verifying it.
    ///
    /// # Errors
    ///
    /// When it is not the certificate of a cluster's member.
    pub fn of_certificate(pem: &str) -> Result<Self, Error> {
        use rustls::pki_types::{CertificateDer, pem::PemObject as _};

        let certificate = CertificateDer::from_pem_slice(pem.as_bytes())
            .map_err(|error| Error::unusable("the certificate", error))?;
        Ok(tls::read(&certificate)?.0)
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.role, self.id)
    }
}

#[cfg(test)]
mod tests;
