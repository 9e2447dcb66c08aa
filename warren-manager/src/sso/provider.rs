//! The leader's requests to an OpenID Connect provider. Callers have no certificate, so what they can make it fetch is
//! cached, and fetched again only so often.

use std::{io, sync::Arc, time::Duration};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use openidconnect::{
    AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken, HttpRequest, HttpResponse, IssuerUrl,
    Nonce, OAuth2TokenResponse as _, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RequestTokenError, Scope,
    TokenResponse as _, TokenUrl,
    core::{CoreAuthenticationFlow, CoreClient, CoreJsonWebKeySet},
};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::{sync::Mutex, time::Instant};
use warren_certificate::{Trust, root_cause};
use warren_proto::v1;

use super::{
    error::SsoError,
    tokens::{self, Claims, TokenExpectation},
};
use crate::{clock::Timestamp, outbound};

/// Timeout of each request. A sign-in makes up to four, and must end within the 20 s of a caller without a certificate.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The largest response, in bytes.
const MAX_RESPONSE: usize = 1 << 20;
/// How long keys are used. A key that the provider has withdrawn is accepted for at most so long.
const MAX_AGE: Duration = Duration::from_secs(300);
/// The least time between two fetches of them, whatever tokens arrive.
const MIN_AGE: Duration = Duration::from_secs(5);

/// A provider as its settings describe it.
#[derive(Debug)]
pub(crate) struct ProviderClient {
    pub(crate) settings: v1::IdentityProvider,
    http: reqwest::Client,
    discovered: Mutex<DiscoveryCache>,
}

#[derive(Debug, Default)]
struct DiscoveryCache {
    /// The last success, with its time.
    found: Option<(Instant, Arc<Discovered>)>,
    /// The last attempt, unless that was a success.
    failed: Option<(Instant, SsoError)>,
}

#[derive(Debug)]
struct Discovered {
    document: DiscoveryDocument,
    keys: CoreJsonWebKeySet,
}

/// The library's type requires the endpoints for browsers, which CI systems do not have.
#[derive(Debug, Deserialize)]
struct DiscoveryDocument {
    issuer: IssuerUrl,
    jwks_uri: String,
    authorization_endpoint: Option<AuthUrl>,
    token_endpoint: Option<TokenUrl>,
    userinfo_endpoint: Option<String>,
    #[serde(default)]
    scopes_supported: Vec<String>,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
    /// RFC 9207.
    #[serde(default)]
    authorization_response_iss_parameter_supported: bool,
}

/// The client that a sign-in is for, and where its browser returns to.
pub(crate) struct Application<'a> {
    pub(crate) client_id: &'a str,
    pub(crate) redirect: RedirectUrl,
}

/// Whether secrets may be sent to a URL, and keys be taken from it.
pub(crate) fn is_secure(url: &str) -> bool {
    outbound::is_https(url) || (url.starts_with("http://") && outbound::is_loopback(url))
}

/// Returns the nonce of a sign-in. Only who has its verifier can thus use the ID token that it leads to.
fn nonce_of(verifier: &str) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, format!("warren nonce {verifier}").as_bytes());
    BASE64_URL_SAFE_NO_PAD.encode(hash)
}

impl ProviderClient {
    pub(crate) fn new(settings: v1::IdentityProvider) -> Result<Self, SsoError> {
        let trust = Trust::new("--ca-file");
        let trust = match settings.ca_certificates.as_bytes() {
            [] => trust.and_system(),
            pem => trust.and_pem(pem).map_err(|error| SsoError::Provider(format!("its CA certificates: {error}")))?,
        };
        let http = outbound::builder(&settings.issuer)
            .tls_backend_preconfigured(trust.client().with_no_client_auth())
            .user_agent(concat!("warren/", env!("CARGO_PKG_VERSION")))
            .timeout(TIMEOUT)
            .build()
            .map_err(|error| SsoError::Provider(root_cause(&error)))?;
        Ok(Self { settings, http, discovered: Mutex::default() })
    }

    /// Checks that the provider answers, and has what its kind needs.
    pub(crate) async fn check(&self) -> Result<(), SsoError> {
        let discovered = self.discover(MAX_AGE).await?;
        if self.settings.client_id.is_empty() { Ok(()) } else { discovered.endpoints().map(drop) }
    }

    /// Begins the code flow, with PKCE.
    pub(crate) async fn begin(
        &self,
        Application { client_id, redirect }: Application<'_>,
    ) -> Result<v1::BeginSignInResponse, SsoError> {
        let discovered = self.discover(MAX_AGE).await?;
        let client = discovered.client(client_id).set_auth_uri(discovered.endpoints()?.0).set_redirect_uri(redirect);
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let nonce = nonce_of(verifier.secret());
        let (url, state, _) = client
            .authorize_url(CoreAuthenticationFlow::AuthorizationCode, CsrfToken::new_random, move || Nonce::new(nonce))
            .add_scopes(self.scopes(&discovered.document))
            .set_pkce_challenge(challenge)
            .url();
        Ok(v1::BeginSignInResponse { url: url.into(), state: state.into_secret(), verifier: verifier.into_secret() })
    }

    /// Exchanges a code, and returns the claims of the person. The access token is used once, and kept nowhere.
    pub(crate) async fn redeem(
        &self,
        response: v1::AuthorizationResponse,
        Application { client_id, redirect }: Application<'_>,
        client_secret: Option<String>,
        now: Timestamp,
    ) -> Result<Claims, SsoError> {
        let discovered = self.discover(MAX_AGE).await?;
        let document = &discovered.document;
        let names_issuer = document.authorization_response_iss_parameter_supported || !response.issuer.is_empty();
        if names_issuer && response.issuer != document.issuer.as_str() {
            return Err(SsoError::Denied("the browser has returned from another issuer".to_owned()));
        }
        let mut client =
            discovered.client(client_id).set_token_uri(discovered.endpoints()?.1).set_redirect_uri(redirect);
        if let Some(secret) = client_secret {
            let methods = &document.token_endpoint_auth_methods_supported;
            let takes_basic = methods.is_empty() || methods.iter().any(|method| method == "client_secret_basic");
            let auth_type = if takes_basic { AuthType::BasicAuth } else { AuthType::RequestBody };
            client = client.set_client_secret(ClientSecret::new(secret)).set_auth_type(auth_type);
        }

        let nonce = nonce_of(&response.verifier);
        let exchange = client.exchange_code(AuthorizationCode::new(response.code));
        let exchange = exchange.set_pkce_verifier(PkceCodeVerifier::new(response.verifier));
        let http = self.http.clone();
        let granted =
            exchange.request_async(&move |request| send(http.clone(), request)).await.map_err(|error| match error {
                RequestTokenError::ServerResponse(refusal) => SsoError::Denied(refusal.to_string()),
                other => SsoError::Provider(format!("its token endpoint: {}", root_cause(&other))),
            })?;
        let token = granted.id_token().ok_or_else(|| SsoError::Provider("it has sent no ID token".to_owned()))?;
        let mut claims = self.verify(&token.to_string(), client_id, Some(&nonce), now).await?;

        // By the specification, the claims of scopes come from there. Without them, a person would get a lower role, or
        // another name.
        if let Some(url) = &document.userinfo_endpoint {
            merge(&mut claims, self.get(url, Some(granted.access_token().secret())).await?)?;
        }
        Ok(claims)
    }

    /// Verifies an ID token. One with an unknown key makes it fetch the keys again: they may have been rotated.
    pub(crate) async fn verify(
        &self,
        token: &str,
        audience: &str,
        nonce: Option<&str>,
        now: Timestamp,
    ) -> Result<Claims, SsoError> {
        let verify = |Discovered { document, keys }: &Discovered| {
            tokens::verify(token, &TokenExpectation { issuer: &document.issuer, keys, audience, nonce, now })
        };
        match verify(&*self.discover(MAX_AGE).await?) {
            Err(SsoError::UnknownKey) => verify(&*self.discover(MIN_AGE).await?),
            outcome => outcome,
        }
    }

    /// Some providers refuse a scope that they do not know, so `groups` is asked for only if it is offered.
    fn scopes(&self, document: &DiscoveryDocument) -> Vec<Scope> {
        let mut conditions = self.settings.rules.iter().flat_map(|rule| &rule.conditions);
        let needs_groups = conditions.any(|condition| condition.claim == "groups");
        let groups = document.scopes_supported.iter().filter(|scope| needs_groups && *scope == "groups");
        let mut scopes = Vec::from_iter(groups.chain(&self.settings.scopes).cloned());
        scopes.extend(["email", "profile"].map(str::to_owned));
        scopes.sort();
        scopes.dedup();
        scopes.into_iter().map(Scope::new).collect()
    }

    /// Returns the provider's endpoints and keys, fetched no longer ago than `max_age`.
    async fn discover(&self, max_age: Duration) -> Result<Arc<Discovered>, SsoError> {
        let mut cache = self.discovered.lock().await;
        if let Some((_, found)) = cache.found.as_ref().filter(|(at, _)| at.elapsed() < max_age) {
            return Ok(Arc::clone(found));
        }
        if let Some((_, error)) = cache.failed.as_ref().filter(|(at, _)| at.elapsed() < MIN_AGE) {
            return Err(error.clone());
        }
        // It counts also if the caller leaves.
        cache.failed = Some((Instant::now(), SsoError::Provider("it has not answered yet".to_owned())));
        let outcome = self.fetch().await.map(Arc::new);
        match &outcome {
            Ok(found) => *cache = DiscoveryCache { found: Some((Instant::now(), Arc::clone(found))), failed: None },
            Err(error) => cache.failed = Some((Instant::now(), error.clone())),
        }
        outcome
    }

    async fn fetch(&self) -> Result<Discovered, SsoError> {
        let issuer = self.settings.issuer.trim_end_matches('/');
        let document: DiscoveryDocument = self.get(&format!("{issuer}/.well-known/openid-configuration"), None).await?;
        // Tokens must have the document's spelling. Nobody should have to know whether that ends in a slash.
        if document.issuer.trim_end_matches('/') != issuer {
            return Err(SsoError::Provider(format!("it calls itself {}, and not {issuer}", document.issuer.as_str())));
        }
        Ok(Discovered { keys: self.get(&document.jwks_uri, None).await?, document })
    }

    async fn get<T: DeserializeOwned>(&self, url: &str, token: Option<&str>) -> Result<T, SsoError> {
        let failed = |why: String| SsoError::Provider(format!("{url}: {why}"));
        let mut request = http::Request::get(url).header(http::header::ACCEPT, "application/json");
        if let Some(token) = token {
            request = request.header(http::header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(Vec::new()).map_err(|error| failed(error.to_string()))?;
        let response = send(self.http.clone(), request).await.map_err(|error| failed(error.to_string()))?;
        if !response.status().is_success() {
            return Err(failed(format!("HTTP status {}", response.status().as_u16())));
        }
        serde_json::from_slice(response.body())
            .map_err(|error| failed(format!("the answer is not understood: {error}")))
    }
}

impl Discovered {
    fn client(&self, id: &str) -> CoreClient {
        CoreClient::new(ClientId::new(id.to_owned()), self.document.issuer.clone(), self.keys.clone())
    }

    /// Returns the endpoints of the code flow.
    fn endpoints(&self) -> Result<(AuthUrl, TokenUrl), SsoError> {
        let DiscoveryDocument { authorization_endpoint, token_endpoint, .. } = &self.document;
        let both = authorization_endpoint.clone().filter(|url| is_secure(url)).zip(token_endpoint.clone());
        both.ok_or_else(|| SsoError::Provider("it has no endpoints with HTTPS at which people sign in".to_owned()))
    }
}

/// Makes a request. It follows no redirect, which could lead to the leader's own network.
async fn send(http: reqwest::Client, request: HttpRequest) -> io::Result<HttpResponse> {
    if !is_secure(&request.uri().to_string()) {
        return Err(io::Error::other("the URL does not use HTTPS"));
    }
    let failed = |error: reqwest::Error| io::Error::other(root_cause(&error.without_url()));
    let mut response = http.execute(request.try_into().map_err(failed)?).await.map_err(failed)?;
    let mut answer = HttpResponse::new(Vec::new());
    *answer.status_mut() = response.status();
    *answer.headers_mut() = response.headers().clone();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        answer.body_mut().extend_from_slice(&chunk);
        if answer.body().len() > MAX_RESPONSE {
            return Err(io::Error::other("the answer is too long"));
        }
    }
    Ok(answer)
}

/// Adds the claims of UserInfo to those of an ID token. Both must be about the same subject (OpenID Connect Core, 5.3.2).
fn merge(claims: &mut Claims, mut user_info: Claims) -> Result<(), SsoError> {
    if user_info.get("sub") != claims.get("sub") {
        return Err(SsoError::Provider("its UserInfo is about another subject than its ID token".to_owned()));
    }
    // An address and its verification must come from one source.
    match claims.get("email") {
        Some(own) if user_info.get("email") != Some(own) => drop(user_info.remove("email_verified")),
        Some(_) => {}
        None => drop(claims.remove("email_verified")),
    }
    for (name, value) in user_info {
        claims.entry(name).or_insert(value);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn user_info_adds_only_to_its_own_subject_and_verifies_only_its_own_address() {
        let merged = |token: Value, user_info: Value| {
            let mut claims = from_value(token).expect("an object");
            merge(&mut claims, from_value(user_info).expect("an object")).expect("the same subject");
            Value::from(claims)
        };
        let token = json!({"sub": "7", "email": "boss@example.com"});
        let mut claims = from_value(token.clone()).expect("an object");
        assert!(merge(&mut claims, from_value(json!({"sub": "8", "groups": ["ops"]})).expect("an object")).is_err());
        assert_eq!(
            merged(token.clone(), json!({"sub": "7", "email": "me@example.com", "email_verified": true})),
            token
        );
        assert_eq!(merged(json!({"sub": "7", "email_verified": true}), token.clone()), token);
        assert_eq!(merged(token, json!({"sub": "7", "groups": ["ops"]}))["groups"], json!(["ops"]));
    }
}
