//! The specs of the objects that hold data: secrets, configs, certificates and volumes.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use warren_proto::v1;

use crate::{
    invalid::Invalid,
    shape::{Irregular, read_at, shape},
    values::{Duration, Pairs, scalar},
};

shape! {
    pub(crate) struct SecretSpec for v1::CreateSecretRequest, Irregular {
        /// Ignored.
        r#type: Option<String>,
        /// The value in base64.
        data: Option<Base64> => data,
        /// The value as plain text.
        string_data: Option<String>,
        /// Whether it must exist already, and is left as it is. Excludes all other fields.
        external: Option<bool>,
    }
}

shape! {
    pub(crate) struct CertificateSpec for v1::TlsCertificateSpec {
        /// The certificate and its chain, in PEM.
        certificate: Option<Pem> => certificate,
        /// In PEM, not encrypted.
        private_key: Option<Pem> => private_key,
        /// Names for which an ACME server issues the certificate instead.
        hosts: Option<Vec<String>> => hosts,
        /// Address for the ACME server's warnings.
        email: Option<String> => email,
        /// Whether it must exist already, and is left as it is. Excludes all other fields.
        external: Option<bool>,
    }
}

shape! {
    pub(crate) struct VolumeSpec for v1::CreateVolumeRequest, Irregular {
        /// Default: `local`.
        driver: Option<String> => driver,
        /// `type`, `device` and `o`, as for mount(8).
        driver_opts: Option<Pairs> => driver_options,
        /// Whether only one container at a time may use it.
        exclusive: Option<bool> => exclusive,
        /// Time after which another node may take over an exclusive volume on a shared file system.
        lease: Option<Duration>,
        /// Node for the data. Default: that of the first container that uses it.
        node: Option<String> => node,
        /// Whether it must exist already, and is left as it is. Excludes all other fields.
        external: Option<bool>,
    }
}

scalar!(struct Pem for Vec<u8>, |text| Ok(text.into()), |pem| String::from_utf8_lossy(&pem).into_owned());
scalar!(
    struct Base64 for Vec<u8>,
    // The decoder's message is dropped, because it would quote the secret.
    |text| STANDARD.decode(text.split_ascii_whitespace().collect::<String>()).map_err(|_| "is not base64".to_owned()),
    |bytes| STANDARD.encode(bytes)
);

/// Returns a value as text, unless it is binary.
pub(crate) fn as_text(value: &[u8]) -> Option<&str> {
    str::from_utf8(value).ok().filter(|text| text.chars().all(|c| !c.is_control() || c.is_ascii_whitespace()))
}

impl Irregular for SecretSpec {
    fn read_rest(&self, secret: &mut v1::CreateSecretRequest) -> Result<(), Invalid> {
        match (&self.data, &self.string_data) {
            (Some(_), None) => {}
            (None, Some(text)) => secret.data = text.clone().into_bytes(),
            _ => return Err(Invalid::new("", "must have either data, in base64, or stringData")),
        }
        Ok(())
    }

    fn write_rest(&mut self, secret: v1::CreateSecretRequest) {
        if let Some(text) = as_text(&secret.data) {
            (self.data, self.string_data) = (None, Some(text.to_owned()));
        }
    }
}

impl Irregular for VolumeSpec {
    fn read_rest(&self, volume: &mut v1::CreateVolumeRequest) -> Result<(), Invalid> {
        if let Some(lease) = read_at(".lease", &self.lease)? {
            // In whole seconds, rounded up.
            volume.driver_options.insert("lease".to_owned(), (lease.seconds + i64::from(lease.nanos > 0)).to_string());
        }
        Ok(())
    }
}
