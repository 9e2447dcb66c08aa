//! Verifies ID tokens, by section 3.1.3.7 of OpenID Connect Core.

#[cfg(test)]
mod tests;

use std::time::Duration;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use openidconnect::{
    ClaimsVerificationError, ClientId, IssuerUrl, Nonce, SignatureVerificationError,
    core::{CoreIdToken, CoreIdTokenVerifier, CoreJsonWebKeySet, CoreJwsSigningAlgorithm as Algorithm},
};
use serde_json::Value;

use super::error::SsoError;
use crate::{access::signing::system_time, clock::Timestamp, state::UsedToken};

/// What a provider says about a person or a pipeline.
pub(crate) type Claims = serde_json::Map<String, Value>;

/// Those with public keys. With `none` or a shared secret, others than the provider could sign.
const ALGORITHMS: [Algorithm; 9] = [
    Algorithm::RsaSsaPkcs1V15Sha256,
    Algorithm::RsaSsaPkcs1V15Sha384,
    Algorithm::RsaSsaPkcs1V15Sha512,
    Algorithm::RsaSsaPssSha256,
    Algorithm::RsaSsaPssSha384,
    Algorithm::RsaSsaPssSha512,
    Algorithm::EcdsaP256Sha256,
    Algorithm::EcdsaP384Sha384,
    Algorithm::EdDsa,
];

/// How far the provider's clock, or that of the next leader, may differ from this one.
const SKEW: Duration = Duration::from_secs(60);

/// What a token must be.
pub(crate) struct TokenExpectation<'a> {
    pub(crate) issuer: &'a IssuerUrl,
    pub(crate) keys: &'a CoreJsonWebKeySet,
    pub(crate) audience: &'a str,
    /// `None` for the token of a CI system, which nobody has asked for with a nonce.
    pub(crate) nonce: Option<&'a str>,
    pub(crate) now: Timestamp,
}

/// Returns the claims of a token that is as expected.
pub(crate) fn verify(token: &str, expected: &TokenExpectation<'_>) -> Result<Claims, SsoError> {
    let TokenExpectation { issuer, keys, audience, nonce, now } = *expected;
    let parsed: CoreIdToken = token.parse().map_err(|error| SsoError::Token(format!("it is malformed: {error}")))?;
    let verifier =
        CoreIdTokenVerifier::new_public_client(ClientId::new(audience.to_owned()), issuer.clone(), keys.clone())
            .set_allowed_algs(ALGORITHMS)
            .set_time_fn(move || system_time(now).into())
            // `azp` decides about these, below.
            .set_other_audience_verifier_fn(|_| true);
    let check_nonce = |found: Option<&Nonce>| match nonce {
        Some(nonce) if found.is_none_or(|found| found.secret() != nonce) => {
            Err("it is from another sign-in".to_owned())
        }
        _ => Ok(()),
    };
    let verified = parsed.claims(&verifier, check_nonce).map_err(refusal)?;

    // A token for several audiences could have been presented to one of the others, and be replayed from there.
    let party = verified.authorized_party().map(|party| party.as_str());
    let must_be_party = verified.audiences().len() > 1 || (party.is_some() && nonce.is_some());
    if must_be_party && party != Some(audience) {
        return Err(SsoError::Token("it was issued to another client (`azp`)".to_owned()));
    }
    let claims = unverified_claims(token)?;
    if time(&claims, "nbf").is_some_and(|not_before| now.after(SKEW) < not_before) {
        return Err(SsoError::Token("it is not valid yet: check the clocks".to_owned()));
    }
    Ok(claims)
}

/// Returns what a token claims, to find its provider.
pub(crate) fn unverified_claims(token: &str) -> Result<Claims, SsoError> {
    let payload = token.split('.').nth(1).and_then(|payload| BASE64_URL_SAFE_NO_PAD.decode(payload).ok());
    let claims = payload.and_then(|payload| serde_json::from_slice(&payload).ok());
    claims.ok_or_else(|| SsoError::Token("it is not a JSON Web Token".to_owned()))
}

/// Returns what is remembered of a verified token. Its signature is left out, since a valid one can be made into another.
pub(crate) fn used(token: &str, claims: &Claims) -> UsedToken {
    let signed = token.rsplit_once('.').map_or(token, |(signed, _)| signed);
    let expires_at = time(claims, "exp").unwrap_or(Timestamp(u64::MAX / 2)).after(SKEW);
    UsedToken { hash: warren_image::digest(signed.as_bytes()), expires_at }
}

fn time(claims: &Claims, name: &str) -> Option<Timestamp> {
    Some(Timestamp((claims.get(name)?.as_f64()? * 1000.0) as u64))
}

fn refusal(error: ClaimsVerificationError) -> SsoError {
    use SignatureVerificationError::{CryptoError, NoMatchingKey};
    match error {
        // A provider may also give a new key the id of an old one.
        ClaimsVerificationError::SignatureVerification(NoMatchingKey | CryptoError(_)) => SsoError::UnknownKey,
        ClaimsVerificationError::SignatureVerification(cause) => SsoError::Token(cause.to_string()),
        other => SsoError::Token(other.to_string()),
    }
}
