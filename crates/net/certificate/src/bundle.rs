//! The certificates in one secret: the latest one, and earlier ones for hosts that it is not for.
//!
//! Each earlier one is wrapped with its key in a PEM section with Warren's own label. Other readers of the secret, like
//! a container's web server, skip these sections and see one chain with one key.

use std::{collections::BTreeSet, iter};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use zeroize::Zeroizing;

use super::{Certificate, Error};

const BEGIN: &str = "\n-----BEGIN WARREN EARLIER-----\n";
const END: &str = "-----END WARREN EARLIER-----\n";
/// Length of a line of Base64 (RFC 7468, section 2).
const LINE: usize = 64;

type Pem = Zeroizing<Vec<u8>>;

/// The certificates in one secret.
#[derive(Clone, Debug)]
pub struct Bundle {
    /// The one that was issued or uploaded last.
    pub latest: Certificate,
    /// The newest first.
    earlier: Vec<Certificate>,
}

impl Bundle {
    /// Reads the value of a secret.
    ///
    /// # Errors
    ///
    /// When the latest certificate cannot be used.
    pub fn read(pem: &[u8]) -> Result<Self, Error> {
        let (latest, earlier) = split(pem);
        let earlier = earlier.iter().filter_map(|pem| Certificate::read(pem).ok()).collect();
        Ok(Self { latest: Certificate::read(&latest)?, earlier })
    }

    /// Returns the newest certificate for a host; the latest one for the empty host, which stands for all.
    #[must_use]
    pub fn for_host(&self, host: &str) -> Option<&Certificate> {
        iter::once(&self.latest).chain(&self.earlier).find(|it| host.is_empty() || it.is_valid_for(host))
    }

    /// Returns the value of a secret with the latest certificate of `new`, and those of `old` that `hosts` still need.
    ///
    /// # Errors
    ///
    /// When the new certificate cannot be used.
    pub fn merge(new: &[u8], old: &[u8], mut hosts: BTreeSet<String>) -> Result<Zeroizing<Vec<u8>>, Error> {
        let ((mut merged, _), (replaced, earlier)) = (split(new), split(old));
        let latest = Certificate::read(&merged)?;
        hosts.retain(|host| !latest.is_valid_for(host));
        for pem in iter::once(replaced).chain(earlier) {
            let Ok(certificate) = Certificate::read(&pem) else { continue };
            if hosts.iter().any(|host| certificate.is_valid_for(host)) {
                hosts.retain(|host| !certificate.is_valid_for(host));
                let encoded = Zeroizing::new(BASE64_STANDARD.encode(&pem));
                let lines = encoded.as_bytes().chunks(LINE).flat_map(|line| line.iter().chain(b"\n"));
                merged.extend(BEGIN.bytes().chain(lines.copied()).chain(END.bytes()));
            }
        }
        Ok(merged)
    }
}

/// Returns the latest certificate and the earlier ones, each with its key.
fn split(pem: &[u8]) -> (Pem, Vec<Pem>) {
    let Some((latest, sections)) = str::from_utf8(pem).ok().and_then(|text| text.split_once(BEGIN)) else {
        return (pem.to_vec().into(), Vec::new());
    };
    let decode = |section: &str| {
        let encoded = Zeroizing::new(section.split_once(END)?.0.replace('\n', ""));
        BASE64_STANDARD.decode(encoded.as_bytes()).ok().map(Pem::new)
    };
    (latest.as_bytes().to_vec().into(), sections.split(BEGIN).filter_map(decode).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_keep_their_certificate_until_they_get_another() {
        let mut secret = Pem::default();
        for (issued, served, kept) in [
            ("a b", [Some("a b"), Some("a b"), None], 0),
            ("a c", [Some("a c"), Some("a b"), Some("a c")], 1),
            ("a", [Some("a"), Some("a b"), Some("a c")], 2),
            ("a", [Some("a"), Some("a b"), Some("a c")], 2),
            ("a b c", [Some("a b c"); 3], 0),
        ] {
            let hosts: Vec<_> = issued.split(' ').map(str::to_owned).collect();
            let made = rcgen::generate_simple_self_signed(hosts.clone()).expect("a certificate");
            let pem = made.cert.pem() + &made.signing_key.serialize_pem();
            secret = Bundle::merge(pem.as_bytes(), &secret, ["a", "b", "c"].map(str::to_owned).into()).expect("merged");
            let bundle = Bundle::read(&secret).expect("valid");
            let names = ["a", "b", "c"].map(|host| bundle.for_host(host).map(|it| it.names.join(" ")));
            assert_eq!((names.each_ref().map(Option::as_deref), bundle.earlier.len()), (served, kept));
            let plain = Certificate::read(&secret).expect("other readers skip the earlier ones");
            assert_eq!((plain.names, plain.key.cert.len()), (hosts, 1));
        }
    }
}
