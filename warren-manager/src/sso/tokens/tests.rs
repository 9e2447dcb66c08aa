use ring::{
    hmac,
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _},
};
use serde_json::{from_value, json};

use super::*;

const ISSUER: &str = "https://id.example.com";

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

struct Signer(EcdsaKeyPair);

impl Signer {
    fn new() -> Self {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let key = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("a key");
        Self(EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &random).expect("a key"))
    }

    fn sign(&self, changes: Value) -> String {
        let signed = unsigned("ES256", changes);
        format!("{signed}.{}", encode(self.0.sign(&SystemRandom::new(), signed.as_bytes()).expect("signed")))
    }

    /// Verifies a token by this key, at the time 1000 s.
    fn verify(&self, token: &str) -> Result<Claims, SsoError> {
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        let keys = json!({"keys": [{"kty": "EC", "crv": "P-256", "kid": "1", "x": encode(x), "y": encode(y)}]});
        let (issuer, keys) = (&IssuerUrl::new(ISSUER.to_owned()).expect("a URL"), &from_value(keys).expect("keys"));
        verify(
            token,
            &TokenExpectation { issuer, keys, audience: "warren", nonce: Some("n"), now: Timestamp(1_000_000) },
        )
    }
}

/// Returns the header and the claims of a valid token, with some changes.
fn unsigned(algorithm: &str, changes: Value) -> String {
    let valid = json!({"iss": ISSUER, "aud": "warren", "sub": "7", "nonce": "n", "iat": 990, "exp": 1100});
    let mut claims: Claims = from_value(valid).expect("an object");
    claims.extend(from_value::<Claims>(changes).expect("an object"));
    claims.retain(|_, value| !value.is_null());
    format!("{}.{}", encode(json!({"alg": algorithm, "kid": "1"}).to_string()), encode(Value::from(claims).to_string()))
}

#[test]
fn each_wrong_claim_is_refused_by_name() {
    let signer = Signer::new();
    for valid in [json!({}), json!({"aud": ["other", "warren"], "azp": "warren"}), json!({"nbf": 1030})] {
        assert_eq!(signer.verify(&signer.sign(valid)).expect("valid")["sub"], "7");
    }
    for (changes, why) in [
        (json!({"iss": "https://id.example.com.evil.org"}), "Invalid issuer"),
        (json!({"aud": "other"}), "Invalid audiences"),
        (json!({"aud": ["other", "warren"]}), "another client"),
        (json!({"azp": "other"}), "another client"),
        (json!({"nonce": "m"}), "another sign-in"),
        (json!({"nonce": null}), "another sign-in"),
        (json!({"exp": 1000}), "Expired"),
        (json!({"exp": null}), "malformed"),
        (json!({"nbf": 1090}), "not valid yet"),
    ] {
        let refusal = signer.verify(&signer.sign(changes.clone())).expect_err("invalid").to_string();
        assert!(refusal.contains(why), "{changes}: {refusal}");
    }
}

#[test]
fn only_the_providers_private_key_can_sign() {
    let signer = Signer::new();
    assert_eq!(signer.verify(&Signer::new().sign(json!({}))), Err(SsoError::UnknownKey));

    let with_public_key = unsigned("HS256", json!({}));
    let mac =
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, signer.0.public_key().as_ref()), with_public_key.as_bytes());
    let signature = signer.sign(json!({})).rsplit('.').next().expect("three parts").to_owned();
    for forged in [
        format!("{}.", unsigned("none", json!({}))),
        format!("{}.", unsigned("ES256", json!({}))),
        format!("{with_public_key}.{}", encode(mac)),
        format!("{}.{signature}", unsigned("ES256", json!({"sub": "8"}))),
    ] {
        assert!(signer.verify(&forged).is_err(), "{forged}");
    }
}

#[test]
fn a_token_with_another_signature_is_the_same_token() {
    let signer = Signer::new();
    let [one, other] = [(); 2].map(|()| signer.sign(json!({})));
    let claims = signer.verify(&one).expect("valid");
    assert_ne!(one, other);
    assert_eq!(used(&one, &claims), used(&other, &claims));
    assert_eq!(used(&one, &claims).expires_at, Timestamp(1_160_000));
}
