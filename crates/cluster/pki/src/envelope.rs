//! Credentials that a browser keeps, so that any node can make its calls and none stores them.

use data_encoding::BASE64URL_NOPAD;
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    rand::{SystemRandom, generate},
};
use rustls::pki_types::{CertificateDer, UnixTime, pem::PemObject as _};
use zeroize::Zeroizing;

use crate::{Credentials, Error, Role, tls};

/// Separates the private key from the certificate.
const SEPARATOR: char = '\0';

/// An encrypted private key with its certificate, and the key that opens them. Neither is of use without the other.
pub struct Envelope {
    /// About 1,300 characters that are safe in a cookie.
    pub sealed: String,
    /// 43 characters.
    pub key: String,
}

fn cipher(key: &[u8]) -> Option<(LessSafeKey, Nonce)> {
    // Each key encrypts one message, so the nonce need not differ.
    let key = UnboundKey::new(&CHACHA20_POLY1305, key).ok()?;
    Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; NONCE_LEN])))
}

impl Envelope {
    /// Seals a private key and its certificate, both in PEM, with a new key.
    ///
    /// # Errors
    ///
    /// When the system's random number generator fails.
    pub fn seal(private_key: &str, certificate: &str) -> Result<Self, Error> {
        let seal = || {
            let key: [u8; 32] = generate(&SystemRandom::new()).ok()?.expose();
            let (cipher, nonce) = cipher(&key)?;
            let mut content = format!("{private_key}{SEPARATOR}{certificate}").into_bytes();
            cipher.seal_in_place_append_tag(nonce, Aad::empty(), &mut content).ok()?;
            Some(Self { sealed: BASE64URL_NOPAD.encode(&content), key: BASE64URL_NOPAD.encode(&key) })
        };
        seal().ok_or_else(|| Error::unusable("the key", "it cannot be encrypted"))
    }

    /// Returns the credentials, if they are an operator's, unexpired, and signed by one of the `authorities`. Anybody can
    /// seal anything, and must not thereby make a node connect to a manager.
    #[must_use]
    pub fn open(&self, authorities: &str) -> Option<Credentials> {
        let (cipher, nonce) = cipher(&BASE64URL_NOPAD.decode(self.key.as_bytes()).ok()?)?;
        let mut content = Zeroizing::new(BASE64URL_NOPAD.decode(self.sealed.as_bytes()).ok()?);
        let content = cipher.open_in_place(nonce, Aad::empty(), &mut content).ok()?;
        let (private_key, certificate) = std::str::from_utf8(content).ok()?.split_once(SEPARATOR)?;

        // Further certificates would be taken for authorities.
        let certificates =
            |pem: &str| CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok();
        let [own] = &certificates(&format!("{private_key}\n{certificate}"))?[..] else { return None };
        let verifier = tls::client_verifier(&certificates(authorities)?).ok()?;
        verifier.verify_client_cert(own, &[], UnixTime::now()).ok()?;
        Credentials::new(private_key, certificate, authorities)
            .ok()
            .filter(|opened| opened.identity().role == Role::Admin)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::{Authority, Identity, Request};

    #[test]
    fn only_both_halves_of_an_unexpired_operator_of_the_cluster_open() {
        let (now, hour) = (SystemTime::now(), Duration::from_secs(3600));
        let [own, other] = [(); 2].map(|()| Authority::generate("cluster", now - 10 * hour).expect("an authority"));
        let sealed = |authority: &Authority, role, signed_at, more: &str| {
            let (request, id) = (Request::new().expect("a key"), "a".to_owned());
            let identity = Identity { cluster: "cluster".to_owned(), role, id };
            let certificate = authority.sign(request.pem(), &identity, signed_at, hour).expect("signed");
            Envelope::seal(&request.key_pem(), &(certificate + more)).expect("sealed")
        };
        let opens = |envelope: &Envelope| envelope.open(own.certificate_pem()).is_some();

        let valid = sealed(&own, Role::Admin, now, "");
        assert!(opens(&valid));
        assert!(!opens(&Envelope { key: sealed(&own, Role::Admin, now, "").key, ..valid }));
        assert!(!opens(&sealed(&own, Role::Admin, now - 2 * hour, "")));
        assert!(!opens(&sealed(&own, Role::Worker, now, "")));
        assert!(!opens(&sealed(&other, Role::Admin, now, "")));
        assert!(!opens(&sealed(&own, Role::Admin, now, other.certificate_pem())));
    }
}
