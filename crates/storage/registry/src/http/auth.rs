//! Answers a server's challenge with a password, or with a token from the token server that it names.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http_auth::{ChallengeParser, ChallengeRef};
use parking_lot::Mutex;
use reqwest::{
    RequestBuilder, Response, Url,
    header::{self, HeaderMap, HeaderValue},
};
use serde::Deserialize;

use super::{Client, Failure, MAX_REDIRECTS, checked, read_at_most};
use crate::Credentials;

/// Timeout of a token request.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Default validity of a token without `expires_in`.
const TOKEN_LIFE: Duration = Duration::from_secs(60);
/// Tokens that expire within this time are replaced.
const TOKEN_EXPIRY_MARGIN: Duration = Duration::from_secs(10);
const MAX_TOKEN: usize = 1 << 20;
/// Maximum number of cached tokens per registry, one for each repository.
const MAX_TOKENS: usize = 256;

/// An `Authorization` header, which `Debug` does not show.
#[derive(Clone, Debug)]
pub(super) struct Grant {
    pub(super) header: HeaderValue,
    until: Option<Instant>,
}

/// The grants that servers have accepted, by origin and repository.
#[derive(Debug, Default)]
pub(super) struct Grants(Mutex<HashMap<(String, String), Grant>>);

impl Grant {
    fn new(header: &str, until: Option<Instant>) -> Result<Self, Failure> {
        let invalid = |_| Failure::Unusable("its token has characters that an HTTP header cannot have".to_owned());
        let mut header = HeaderValue::from_str(header).map_err(invalid)?;
        header.set_sensitive(true);
        Ok(Self { header, until })
    }

    /// Reads the response of a token server.
    async fn read(response: Response) -> Result<Self, Failure> {
        #[derive(Deserialize)]
        struct Token {
            token: Option<String>,
            access_token: Option<String>,
            expires_in: Option<u64>,
        }

        let bytes = read_at_most(checked(response).await?, MAX_TOKEN, "its token").await?;
        let unusable = || Failure::Unusable("its token server returned no token".to_owned());
        let token: Token = serde_json::from_slice(&bytes).map_err(|_| unusable())?;
        let life = token.expires_in.map_or(TOKEN_LIFE, |seconds| Duration::from_secs(seconds.min(24 * 3600)));
        let text = token.token.filter(|text| !text.is_empty()).or(token.access_token).ok_or_else(unusable)?;
        Self::new(&format!("Bearer {text}"), Some(Instant::now() + life))
    }
}

impl Grants {
    pub(super) fn get(&self, url: &Url, repository: &str) -> Option<Grant> {
        let known = self.0.lock();
        let grant = known.get(&(url.origin().ascii_serialization(), repository.to_owned()))?;
        grant.until.is_none_or(|until| Instant::now() + TOKEN_EXPIRY_MARGIN < until).then(|| grant.clone())
    }

    pub(super) fn insert(&self, url: &Url, repository: &str, grant: Grant) {
        let mut known = self.0.lock();
        if known.len() >= MAX_TOKENS {
            known.clear();
        }
        known.insert((url.origin().ascii_serialization(), repository.to_owned()), grant);
    }
}

impl Client {
    /// Answers the challenges in the headers of a response.
    pub(super) async fn authorize(
        &self,
        headers: &HeaderMap,
        repository: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Grant, Failure> {
        if let Some(bearer) = challenge(headers, "bearer") {
            return self.token(token_url(&bearer, repository)?, credentials).await;
        }
        match (challenge(headers, "basic"), credentials) {
            (Some(_), Some(Credentials::Basic { user, password })) => {
                Grant::new(&format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))), None)
            }
            _ => Err(Failure::Unauthorized),
        }
    }

    /// Requests a token. The credentials do not follow a redirect to another server.
    async fn token(&self, mut url: Url, mut credentials: Option<&Credentials>) -> Result<Grant, Failure> {
        self.check(&url)?;
        for _ in 0..=MAX_REDIRECTS {
            let request = token_request(self.http_for(&url).await?, url.clone(), credentials);
            let response = request.timeout(TOKEN_TIMEOUT).send().await?;
            let Some(next) = self.redirection(&response)? else { return Grant::read(response).await };
            credentials = credentials.filter(|_| next.origin() == url.origin());
            url = next;
        }
        Err(Failure::Unusable(format!("its token server redirects more than {MAX_REDIRECTS} times")))
    }
}

fn challenge<'a>(headers: &'a HeaderMap, scheme: &str) -> Option<ChallengeRef<'a>> {
    let values = headers.get_all(header::WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|text| ChallengeParser::new(text).flatten()).find(|found| found.scheme.eq_ignore_ascii_case(scheme))
}

/// Returns the URL of a token for a challenge. Behind a gateway or in a mirror, the repository may have another name,
/// which the challenge's scope tells.
fn token_url(bearer: &ChallengeRef<'_>, repository: &str) -> Result<Url, Failure> {
    let parameter = |name: &str| {
        let found = bearer.params.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.to_unescaped())
    };
    let realm = parameter("realm").ok_or_else(|| Failure::Unusable("it names no token server".to_owned()))?;
    let invalid = |_| Failure::Unusable("the URL of its token server is invalid".to_owned());
    let mut url: Url = realm.parse().map_err(invalid)?;
    let (named, own) = (parameter("scope").unwrap_or_default(), format!("repository:{repository}:pull"));
    let scopes = named.split_whitespace().filter(|scope| *scope != own).chain([own.as_str()]);
    url.query_pairs_mut()
        .extend_pairs(parameter("service").map(|service| ("service", service)))
        .extend_pairs(scopes.map(|scope| ("scope", scope)));
    Ok(url)
}

fn token_request(http: &reqwest::Client, url: Url, credentials: Option<&Credentials>) -> RequestBuilder {
    match credentials {
        None | Some(Credentials::Anonymous) => http.get(url),
        Some(Credentials::Basic { user, password }) => http.get(url).basic_auth(user, Some(password)),
        Some(Credentials::IdentityToken(token)) => {
            let fields = [("grant_type", "refresh_token"), ("client_id", "warren"), ("refresh_token", token.as_str())];
            let mut form = form_urlencoded::Serializer::new(String::new());
            let form = form.extend_pairs(url.query_pairs()).extend_pairs(fields).finish();
            http.post(url).header(header::CONTENT_TYPE, "application/x-www-form-urlencoded").body(form)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_token_is_exchanged_for_the_scopes_of_challenge_and_repository() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let value = HeaderValue::from_static(r#"Bearer realm="https://a.example/t",service="s",scope="x""#);
        let headers = HeaderMap::from_iter([(header::WWW_AUTHENTICATE, value)]);
        let url = token_url(&challenge(&headers, "bearer").expect("a challenge"), "web").expect("a URL");
        let http = reqwest::Client::builder().tls_certs_only([]).build().expect("a client");
        let credentials = Credentials::IdentityToken("a&b".to_owned());
        let request = token_request(&http, url, Some(&credentials)).build().expect("a request");
        let form = "service=s&scope=x&scope=repository%3Aweb%3Apull\
                    &grant_type=refresh_token&client_id=warren&refresh_token=a%26b";
        assert_eq!(request.method(), "POST");
        assert_eq!(request.body().and_then(reqwest::Body::as_bytes), Some(form.as_bytes()));
    }
}
