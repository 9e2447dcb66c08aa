//! Issues certificates and join tokens. Every manager can decrypt the key of the cluster's certificate authority.

use std::time::{Duration, SystemTime};

use warren_pki::{Authority, Identity, Role, Secret, Token};

use crate::{
    clock::Timestamp,
    error::Error,
    messages::validate::Invalid,
    state::{Cluster, State},
    trust::{
        founding::{CERTIFICATE_LIFETIME, TOKEN_LIFETIME},
        vault::Vault,
    },
};

/// A signed certificate and the trust bundle, in PEM.
pub(crate) struct Signed {
    pub certificate: String,
    pub authorities: String,
}

/// The longest lifetime of a token: tokens are for admitting machines soon, not for permanent use.
const MAX_TOKEN_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);

/// A new token, and what the cluster stores of it.
pub(crate) struct Invited {
    pub token: String,
    pub hash: String,
    pub expires_at: Timestamp,
}

/// Converts a timestamp to the type that certificates use.
pub(crate) fn system_time(now: Timestamp) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(now.0)
}

/// Returns the authority that currently signs certificates, and the cluster's id.
///
/// # Errors
///
/// If the cluster has no authority yet, or the authority's key cannot be decrypted.
pub(crate) fn authority(state: &State, vault: &Vault) -> Result<(Authority, String), Error> {
    let cluster = state.cluster().ok_or_else(|| Error::Precondition("there is no cluster yet".to_owned()))?;
    let sealed = cluster.authority.as_ref();
    let sealed = sealed.ok_or_else(|| Error::Precondition("this cluster has no CA".to_owned()))?;
    let key = vault.open_authority(&cluster.id, &sealed.key)?;
    Ok((Authority::from_pem(&sealed.certificate, &key)?, cluster.id.clone()))
}

/// Signs a certificate request for a member of the cluster. The certificate of a session ends with it.
///
/// # Errors
///
/// If the cluster has no authority, or the request is invalid.
pub(crate) fn sign(
    state: &State,
    vault: &Vault,
    now: Timestamp,
    request: &str,
    role: Role,
    id: &str,
) -> Result<Signed, Error> {
    let (authority, cluster) = authority(state, vault)?;
    let identity = Identity { cluster, role, id: id.to_owned() };
    let session = state.operator(&id.into()).filter(|operator| role == Role::Admin && operator.session.is_some());
    let lifetime = session.and_then(|session| session.expires_at).map_or(CERTIFICATE_LIFETIME, |end| end.since(now));
    let certificate = authority.sign(request, &identity, system_time(now), lifetime);
    let certificate = certificate.map_err(|error| Invalid::new("certificate_request", error.to_string()))?;
    Ok(Signed { certificate, authorities: state.cluster().map(Cluster::authorities).unwrap_or_default() })
}

/// Generates a token. The default lifetime is one day.
///
/// # Errors
///
/// If the lifetime is zero or longer than 30 days, or the cluster has no authority.
pub(crate) fn invite(
    state: &State,
    vault: &Vault,
    now: Timestamp,
    lifetime: Option<pbjson_types::Duration>,
) -> Result<Invited, Error> {
    let lifetime = match lifetime {
        None => TOKEN_LIFETIME,
        Some(lifetime) => Duration::try_from(lifetime).unwrap_or_default(),
    };
    if lifetime.is_zero() || lifetime > MAX_TOKEN_LIFETIME {
        return Err(Invalid::new("lifetime", "must be between 1 s and 30 days").into());
    }
    let (authority, _) = authority(state, vault)?;
    let secret = Secret::random()?;
    let hash = secret.hash();
    let token = Token::new(authority.certificate_pem(), secret)?.to_string();
    Ok(Invited { token, hash, expires_at: now.after(lifetime) })
}
