//! Reads a server's certificate, chain and private key from PEM, and returns its host names and
//! validity. Also reads the CA certificates for client certificates, and verifies outside servers.

mod bundle;
mod trust;

use std::{collections::BTreeSet, sync::Arc};

use rustls::{
    InconsistentKeys, RootCertStore,
    crypto::ring::sign::any_supported_type,
    pki_types::{
        CertificateDer, PrivateKeyDer,
        pem::{self, PemObject as _},
    },
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::CertifiedKey,
};
use warren_input::normalize_pem;
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer as _};
use zeroize::Zeroizing;

pub use bundle::Bundle;
pub use trust::{Trust, root_cause};

/// Why a certificate cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No certificate was found.
    #[error("it contains no certificate in PEM")]
    NoCertificate,
    /// No private key was found.
    #[error("it contains no private key in PEM")]
    NoKey,
    /// The private key needs a password.
    #[error("its private key is encrypted: decrypt it, for example with `openssl pkey`")]
    EncryptedKey,
    /// The key does not match the certificate.
    #[error("its private key is for another certificate")]
    OtherKey,
    /// A certificate is not followed by that of its issuer.
    #[error("its chain is not in order: after the certificate comes that of its issuer, then that of the next issuer")]
    Chain,
    /// The certificate or the key is damaged, or of an unsupported kind.
    #[error("it cannot be used: {0}")]
    Invalid(String),
}

fn invalid(error: &dyn std::fmt::Display) -> Error {
    Error::Invalid(error.to_string())
}

/// Describes damaged PEM without quoting it: a line may be a whole private key that has lost its line breaks.
fn damaged(error: pem::Error) -> Error {
    match error {
        pem::Error::IllegalSectionStart { .. } | pem::Error::MissingSectionEnd { .. } => {
            invalid(&"a BEGIN or END line is missing, or is not a line of its own")
        }
        other => invalid(&other),
    }
}

/// Reads all certificates, at least one. Each counts once: one file may have been given as both chain and key.
fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let mut all = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().map_err(damaged)?;
    let mut seen = BTreeSet::new();
    all.retain(|certificate| seen.insert(certificate.to_vec()));
    if all.is_empty() { Err(Error::NoCertificate) } else { Ok(all) }
}

/// Returns a verifier that requires client certificates issued by one of these CA certificates in PEM.
///
/// # Errors
///
/// When there is no certificate, or one of them is damaged.
pub fn client_verifier(pem: &[u8]) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(&normalize_pem(pem))? {
        roots.add(certificate).map_err(|it| invalid(&it))?;
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build().map_err(|it| invalid(&it))
}

/// A certificate that a server can present.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// The certificate, its chain of intermediate certificates, and its private key.
    pub key: Arc<CertifiedKey>,
    /// Host names, in lower case.
    pub names: Vec<String>,
    /// Name of the certificate authority that issued it, like `Let's Encrypt R11`.
    pub issuer: String,
    /// Beginning of its validity, in seconds since 1970.
    pub not_before: i64,
    /// End of its validity, in seconds since 1970.
    pub not_after: i64,
}

impl Certificate {
    /// Reads a certificate, its chain in any order, and its private key.
    ///
    /// # Errors
    ///
    /// When one of them is missing, damaged or does not belong to the others.
    pub fn read(pem: &[u8]) -> Result<Self, Error> {
        let pem = Zeroizing::new(normalize_pem(pem));
        let mut chain = certificates(&pem)?;
        let is_encrypted = || pem.windows(9).any(|word| word == b"ENCRYPTED");
        let key = PrivateKeyDer::from_pem_slice(&pem).map(Zeroizing::new);
        let key = key.map_err(|_| if is_encrypted() { Error::EncryptedKey } else { Error::NoKey })?;
        let key =
            any_supported_type(&key).map_err(|it| if is_encrypted() { Error::EncryptedKey } else { invalid(&it) })?;
        let belongs = |at: &usize| {
            let one = CertifiedKey::new(vec![chain[*at].clone()], Arc::clone(&key));
            matches!(one.keys_match(), Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)))
        };
        let own = (0..chain.len()).find(belongs).ok_or(Error::OtherKey)?;
        chain[..=own].rotate_right(1);
        let (_, parsed) = X509Certificate::from_der(&chain[0]).map_err(|it| invalid(&it))?;
        let names = parsed.subject_alternative_name().ok().flatten();
        let names = names.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
        let issuer = parsed.issuer();
        let issuer = issuer.iter_organization().chain(issuer.iter_common_name()).filter_map(|name| name.as_str().ok());
        let issuer = issuer.collect::<Vec<_>>().join(" ");
        let (names, validity) = (names.collect(), parsed.validity());
        let (not_before, not_after) = (validity.not_before.timestamp(), validity.not_after.timestamp());
        Ok(Self { key: Arc::new(CertifiedKey::new(chain, key)), names, issuer, not_before, not_after })
    }

    /// Checks that each certificate of the chain is followed by that of its issuer: some clients fail otherwise.
    ///
    /// # Errors
    ///
    /// When the order is another one, or a certificate is missing in between.
    pub fn check_chain(&self) -> Result<(), Error> {
        let parsed = self.key.cert.iter().map(|der| X509Certificate::from_der(der).map(|(_, parsed)| parsed));
        let chain = parsed.collect::<Result<Vec<_>, _>>().map_err(|it| invalid(&it))?;
        let is_broken = chain.windows(2).any(|pair| pair[0].issuer().as_raw() != pair[1].subject().as_raw());
        if is_broken { Err(Error::Chain) } else { Ok(()) }
    }

    /// Whether browsers accept the certificate for a host, given in lower case. `*.example.com` stands for all names
    /// with one more label than `example.com`.
    #[must_use]
    pub fn is_valid_for(&self, host: &str) -> bool {
        let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
        self.names.iter().any(|name| name == host || Some(name) == wildcard.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair};

    use super::*;

    #[test]
    fn errors_do_not_quote_a_key_without_line_breaks() {
        let key = KeyPair::generate().expect("a key").serialize_pem();
        for line_break in [" ", "\\n"] {
            let error = Certificate::read(key.replace('\n', line_break).as_bytes()).expect_err("damaged");
            assert_eq!(
                error.to_string(),
                "it cannot be used: a BEGIN or END line is missing, or is not a line of its own"
            );
        }
    }

    #[test]
    fn certificate_and_key_are_read_in_any_order() {
        let authority_key = KeyPair::generate().expect("a key");
        let authority = CertificateParams::new(vec![]).expect("valid");
        let root = authority.self_signed(&authority_key).expect("signed").pem();
        let key = KeyPair::generate().expect("a key");
        let names = vec!["www.Example.com".to_owned(), "*.example.org".to_owned()];
        let mut leaf = CertificateParams::new(names).expect("valid");
        leaf.not_after = time::OffsetDateTime::from_unix_timestamp(2_000_000_000).expect("a time");
        let leaf = leaf.signed_by(&key, &Issuer::new(authority, authority_key)).expect("signed").pem();
        let own = key.serialize_pem();
        for pem in [
            format!("{leaf}{root}{own}"),
            format!("{root}{leaf}{own}"),
            format!("{own}{root}{leaf}"),
            format!("{own}{leaf}{root}").repeat(2),
            format!("{}{root}\u{feff}{own}", leaf.trim_end()),
            format!("\u{feff}{leaf}{root}{own}"),
        ] {
            let read = Certificate::read(pem.as_bytes()).expect("it is whole");
            assert_eq!((read.key.cert.len(), read.not_after), (2, 2_000_000_000));
            let hosts = ["www.example.com", "a.example.org", "*.example.org", "a.b.example.org", "example.com"];
            assert_eq!(hosts.map(|host| read.is_valid_for(host)), [true, true, true, false, false]);
        }
        assert!(client_verifier(format!("\u{feff}{root}{root}").as_bytes()).is_ok());
        assert_eq!(client_verifier(own.as_bytes()).err(), Some(Error::NoCertificate));
        let other = KeyPair::generate().expect("a key").serialize_pem();
        let encrypted = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMIIB\n-----END ENCRYPTED PRIVATE KEY-----\n";
        for (pem, error) in [
            (own.clone(), Error::NoCertificate),
            ("junk".to_owned(), Error::NoCertificate),
            (leaf.clone(), Error::NoKey),
            (leaf.clone() + &other, Error::OtherKey),
            (leaf + encrypted, Error::EncryptedKey),
        ] {
            assert_eq!(Certificate::read(pem.as_bytes()).err(), Some(error));
        }
    }

    #[test]
    fn each_certificate_is_followed_by_that_of_its_issuer() {
        let named = |name: &str| {
            let mut parameters = CertificateParams::new(vec!["a.example".to_owned()]).expect("valid");
            parameters.distinguished_name.push(DnType::CommonName, name);
            (parameters, KeyPair::generate().expect("a key"))
        };
        let ((root, root_key), (middle, middle_key), (leaf, key)) = (named("Root"), named("Middle"), named("Leaf"));
        let root_pem = root.self_signed(&root_key).expect("signed").pem();
        let middle_pem = middle.signed_by(&middle_key, &Issuer::new(root, root_key)).expect("signed").pem();
        let leaf_pem = leaf.signed_by(&key, &Issuer::new(middle, middle_key)).expect("signed").pem();
        let checked = |chain: &[&String]| {
            let chain: String = chain.iter().map(|pem| pem.as_str()).collect();
            let read = Certificate::read((chain + &key.serialize_pem()).as_bytes()).expect("it is whole");
            assert_eq!(read.issuer, "Middle");
            read.check_chain()
        };
        assert_eq!(checked(&[&leaf_pem]), Ok(()));
        assert_eq!(checked(&[&leaf_pem, &middle_pem, &root_pem]), Ok(()));
        assert_eq!(checked(&[&leaf_pem, &root_pem, &middle_pem]), Err(Error::Chain));
        assert_eq!(checked(&[&leaf_pem, &root_pem]), Err(Error::Chain));
    }
}
