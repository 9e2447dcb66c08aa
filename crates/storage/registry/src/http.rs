//! HTTP client for the pull part of the OCI distribution API. Registries are not trusted: the size of every response is
//! limited, and redirects and token servers are not followed to this machine, to link-local addresses (such as cloud
//! metadata services), or from HTTPS to HTTP.

mod auth;

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, SystemTime},
};

use ::http::Uri;
use bytes::{Bytes, BytesMut};
use data_encoding::HEXLOWER;
use futures::{StreamExt as _, stream::BoxStream};
use hyper_util::client::proxy::matcher::Matcher;
use reqwest::{
    Method, Response, StatusCode, Url,
    dns::{Addrs, Name, Resolve, Resolving},
    header,
};
use serde::Deserialize;
use sha2::{Digest as _, Sha256, Sha512};
use warren_certificate::{Trust, root_cause};

use crate::{Credentials, retry};
use auth::{Grant, Grants};

/// Timeout of looking up a registry, connecting and TLS together, as in containerd. It leaves time for dead name servers.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one address may stay silent, while connecting or with unacknowledged data.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of each read. A pull-through cache sends nothing until it has the whole blob.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum size of a manifest; the distribution specification asks registries to support at least 4 MiB.
pub(crate) const MAX_MANIFEST: usize = 4 << 20;
const MAX_ERROR: usize = 64 << 10;
/// Registries redirect blob requests to their storage. The limit is containerd's.
const MAX_REDIRECTS: usize = 10;

/// Why a request failed.
#[derive(Debug)]
pub(crate) enum Failure {
    NotFound,
    Unauthorized,
    /// The server cannot be reached, or does not answer in time.
    Unavailable(String),
    /// A retry may succeed, no sooner than after this delay.
    Busy(String, Duration),
    /// Any other status that is an error.
    Status(StatusCode),
    /// The response is invalid.
    Unusable(String),
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        let why = root_cause(&error);
        if error.is_connect() || error.is_timeout() { Self::Unavailable(why) } else { Self::Busy(why, Duration::ZERO) }
    }
}

/// The content of a blob does not match its digest.
#[derive(Debug, thiserror::Error)]
#[error("its content does not match its digest")]
pub(crate) struct Mismatch;

/// Where and as which user a registry or mirror is reached.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Account {
    /// Host, with the port if one is given.
    pub(crate) host: String,
    /// Whether it is reached over HTTP.
    pub(crate) plain: bool,
    /// The path below which repositories are, usually `v2`.
    pub(crate) root: String,
    /// The registry of which this is a mirror.
    pub(crate) mirror_of: Option<String>,
    pub(crate) credentials: Credentials,
}

impl Account {
    /// Returns the account of a registry itself.
    pub(crate) fn new(host: &str, plain: bool, credentials: Credentials) -> Self {
        Self { host: host.to_owned(), plain, root: "v2".to_owned(), mirror_of: None, credentials }
    }

    fn url(&self, wanted: &Wanted<'_>) -> Result<Url, Failure> {
        let scheme = if self.plain { "http" } else { "https" };
        let host = if self.host == "docker.io" { "registry-1.docker.io" } else { &self.host };
        // A mirror of several registries tells them apart by this parameter.
        let query = self.mirror_of.as_ref().map(|registry| format!("?ns={registry}")).unwrap_or_default();
        let url = format!("{scheme}://{host}/{}/{}/{}{query}", self.root, wanted.repository, wanted.path);
        url.parse().map_err(|error| Failure::Unusable(format!("{url} is not a valid URL: {error}")))
    }
}

/// Client for one account. Keeps connections and tokens.
#[derive(Debug)]
pub(crate) struct Client {
    http: reqwest::Client,
    /// Without proxies, if the registry is on this machine.
    direct: Option<reqwest::Client>,
    resolver: Arc<Resolver>,
    account: Account,
    grants: Grants,
}

/// A request for a manifest or blob.
struct Wanted<'a> {
    method: Method,
    repository: &'a str,
    /// Path below the repository.
    path: String,
    accept: Option<String>,
    from: u64,
}

impl<'a> Wanted<'a> {
    fn manifest(method: Method, repository: &'a str, reference: &str) -> Self {
        let accept = Some(crate::ACCEPTED.join(", "));
        Self { method, repository, path: format!("manifests/{reference}"), accept, from: 0 }
    }
}

impl Client {
    /// Creates a client that trusts these certificates.
    pub(crate) fn new(account: Account, trust: Trust) -> Result<Self, Failure> {
        let tls = trust.client().with_no_client_auth();
        let resolver = Arc::new(Resolver { own: hostname(&account.host).to_owned(), proxies: proxies() });
        let builder = || {
            reqwest::Client::builder()
                .tls_backend_preconfigured(tls.clone())
                .connect_timeout(CONNECT_TIMEOUT)
                .read_timeout(READ_TIMEOUT)
                // An idle connection dies unnoticed when this machine gets another address.
                .pool_idle_timeout(Duration::from_secs(2))
                .tcp_user_timeout(SILENCE_TIMEOUT)
                .redirect(reqwest::redirect::Policy::none())
                .user_agent(concat!("warren/", env!("CARGO_PKG_VERSION")))
                .dns_resolver(Arc::clone(&resolver))
        };
        let direct = crate::is_local(&account.host).then(|| builder().no_proxy().build()).transpose()?;
        Ok(Self { http: builder().build()?, direct, resolver, account, grants: Grants::default() })
    }

    /// Asks for the digest of a manifest with `HEAD`, which Docker Hub does not count as a pull. Returns `None` if only
    /// `GET` can tell: some registries omit the digest, or refuse the method with any status.
    pub(crate) async fn digest(&self, repository: &str, reference: &str) -> Result<Option<String>, Failure> {
        match self.fetch(&Wanted::manifest(Method::HEAD, repository, reference)).await {
            Ok(response) => Ok(announced_digest(&response)),
            Err(Failure::NotFound | Failure::Unauthorized | Failure::Status(_)) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Fetches a manifest; returns its bytes and its digest.
    pub(crate) async fn manifest(&self, repository: &str, reference: &str) -> Result<(Bytes, String), Failure> {
        let response = self.fetch(&Wanted::manifest(Method::GET, repository, reference)).await?;
        let announced = announced_digest(&response);
        let bytes = read_at_most(response, MAX_MANIFEST, "its manifest").await?;
        let expected = if warren_spec::is_digest(reference) { Some(reference.to_owned()) } else { announced };
        let own = format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(&bytes)));
        match expected {
            Some(expected) => {
                let mut digest = Verifier::new(&expected);
                digest.update(&bytes);
                if !digest.matches() {
                    return Err(Failure::Unusable(format!("its manifest does not match the digest {expected}")));
                }
                Ok((bytes, expected))
            }
            None => Ok((bytes, own)),
        }
    }

    /// Fetches a blob from offset `from` on. Returns the content and its offset, which is 0 if the registry sent the
    /// whole blob.
    pub(crate) async fn blob(
        &self,
        repository: &str,
        digest: &str,
        from: u64,
    ) -> Result<(BoxStream<'static, io::Result<Bytes>>, u64), Failure> {
        let wanted = Wanted { method: Method::GET, repository, path: format!("blobs/{digest}"), accept: None, from };
        let response = self.fetch(&wanted).await?;
        let range = response.headers().get(header::CONTENT_RANGE).and_then(|range| range.to_str().ok());
        let is_part = response.status() == StatusCode::PARTIAL_CONTENT
            && range.is_some_and(|range| range.starts_with(&format!("bytes {from}-")));
        let stream = response.bytes_stream().map(|chunk| chunk.map_err(io::Error::other));
        if is_part && from > 0 {
            return Ok((stream.boxed(), from));
        }
        let mut verifier = Some(Verifier::new(digest));
        let checked = stream.map(Some).chain(futures::stream::iter([None])).filter_map(move |chunk| {
            let checked = match chunk {
                Some(Ok(chunk)) => {
                    if let Some(verifier) = &mut verifier {
                        verifier.update(&chunk);
                    }
                    Some(Ok(chunk))
                }
                Some(Err(error)) => {
                    verifier = None;
                    Some(Err(error))
                }
                None => {
                    let is_another = verifier.take().is_some_and(|verifier| !verifier.matches());
                    is_another.then(|| Err(io::Error::new(io::ErrorKind::InvalidData, Mismatch)))
                }
            };
            std::future::ready(checked)
        });
        Ok((checked.boxed(), 0))
    }

    /// Sends a request, follows redirects, and authenticates to each server that asks for it. The credentials are only
    /// for the first of these: for the registry behind a gateway, but not for the storage behind a registry.
    async fn fetch(&self, wanted: &Wanted<'_>) -> Result<Response, Failure> {
        let mut url = self.account.url(wanted)?;
        let mut credentials = Some(&self.account.credentials);
        for _ in 0..=MAX_REDIRECTS {
            let mut grant = self.grants.get(&url, wanted.repository);
            let mut response = self.send(&url, wanted, grant.as_ref()).await?;
            if response.status() == StatusCode::UNAUTHORIZED {
                let granted = self.authorize(response.headers(), wanted.repository, credentials).await?;
                response = self.send(&url, wanted, Some(&granted)).await?;
                if !response.status().is_client_error() {
                    self.grants.insert(&url, wanted.repository, granted.clone());
                }
                grant = Some(granted);
            }
            let Some(next) = self.redirection(&response)? else { return checked(response).await };
            if grant.is_some() && next.origin() != url.origin() {
                credentials = None;
            }
            url = next;
        }
        Err(Failure::Unusable(format!("it redirects more than {MAX_REDIRECTS} times")))
    }

    async fn send(&self, url: &Url, wanted: &Wanted<'_>, grant: Option<&Grant>) -> Result<Response, Failure> {
        let mut request = self.http_for(url).await?.request(wanted.method.clone(), url.clone());
        if let Some(grant) = grant {
            request = request.header(header::AUTHORIZATION, grant.header.clone());
        }
        if let Some(accept) = &wanted.accept {
            request = request.header(header::ACCEPT, accept);
        }
        if wanted.from > 0 {
            request = request.header(header::RANGE, format!("bytes={}-", wanted.from));
        }
        Ok(request.send().await?)
    }

    /// Returns the HTTP client for a URL. As in Docker and containerd, no proxy is asked for this machine.
    async fn http_for(&self, url: &Url) -> Result<&reqwest::Client, Failure> {
        let host = url.host_str().unwrap_or_default();
        // The resolver lets a proxy's name lead to this machine, which a URL with that name must not.
        if self.resolver.proxies.contains(host) && !self.resolver.is_registry(host) {
            let mut found = warren_lookup::host(host).await.into_iter().flatten();
            if found.any(is_local_address) {
                return Err(not_followed(url, LOCAL));
            }
        }
        Ok(self.direct.as_ref().filter(|_| crate::is_local(host)).unwrap_or(&self.http))
    }

    /// Returns where a response redirects to, if it does.
    fn redirection(&self, response: &Response) -> Result<Option<Url>, Failure> {
        let location = header_text(response, "location").filter(|_| response.status().is_redirection());
        let Some(location) = location else { return Ok(None) };
        let url = response.url().join(location);
        let url = url.map_err(|_| Failure::Unusable("it redirects to an invalid URL".to_owned()))?;
        self.check(&url)?;
        Ok(Some(url))
    }

    /// Checks whether a URL from a registry, of a redirect or a token server, may be followed.
    fn check(&self, url: &Url) -> Result<(), Failure> {
        let refused = |why: &str| Err(not_followed(url, why));
        match url.scheme() {
            "https" => {}
            "http" if self.account.plain => {}
            _ => return refused("its URL is not HTTPS"),
        }
        if !url.username().is_empty() || url.password().is_some() {
            return refused("its URL has a user name or password");
        }
        let Some(host) = url.host_str() else { return refused("its URL has no host") };
        let own = hostname(&self.account.host);
        if host != own && !crate::is_local(own) && (host == "localhost" || literal(host).is_some_and(is_local_address))
        {
            return refused(LOCAL);
        }
        Ok(())
    }
}

const LOCAL: &str = "it is a loopback or link-local address";

fn not_followed(url: &Url, why: &str) -> Failure {
    Failure::Unusable(format!("it refers to {}, which is not followed: {why}", url.host_str().unwrap_or("nowhere")))
}

fn header_text<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

fn announced_digest(response: &Response) -> Option<String> {
    header_text(response, "docker-content-digest").filter(|digest| warren_spec::is_digest(digest)).map(str::to_owned)
}

/// Describes a response with a temporary error.
fn busy(response: &Response) -> Failure {
    let why = match response.status() {
        StatusCode::TOO_MANY_REQUESTS => "too many requests, rate limit reached (HTTP 429)".to_owned(),
        status => format!("HTTP status {}", status.as_u16()),
    };
    match header_text(response, "retry-after").and_then(|value| warren_backoff::retry_after(value, SystemTime::now())) {
        Some(delay) => Failure::Busy(format!("{why}; retry after {} s", delay.as_secs()), delay),
        None => Failure::Busy(why, Duration::ZERO),
    }
}

/// Returns a successful response, and converts others to a [`Failure`].
async fn checked(response: Response) -> Result<Response, Failure> {
    #[derive(Deserialize)]
    struct Errors {
        errors: Vec<Coded>,
    }
    #[derive(Deserialize)]
    struct Coded {
        code: String,
    }

    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    match status {
        StatusCode::NOT_FOUND => return Err(Failure::NotFound),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => return Err(Failure::Unauthorized),
        _ if retry::is_temporary(status) => return Err(busy(&response)),
        _ => {}
    }
    let body = read_at_most(response, MAX_ERROR, "its error").await.unwrap_or_default();
    let errors = serde_json::from_slice::<Errors>(&body).map(|announced| announced.errors).unwrap_or_default();
    let has = |codes: &[&str]| errors.iter().any(|error| codes.contains(&error.code.as_str()));
    Err(if has(&["MANIFEST_UNKNOWN", "NAME_UNKNOWN", "NOT_FOUND", "BLOB_UNKNOWN"]) {
        Failure::NotFound
    } else if has(&["UNAUTHORIZED", "DENIED"]) {
        Failure::Unauthorized
    } else {
        Failure::Status(status)
    })
}

/// Reads a body of at most `most` bytes.
async fn read_at_most(mut response: Response, most: usize, what: &str) -> Result<Bytes, Failure> {
    let too_large = || Failure::Unusable(format!("{what} is larger than {most} bytes"));
    if response.content_length().is_some_and(|length| length > most as u64) {
        return Err(too_large());
    }
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > most {
            return Err(too_large());
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body.freeze())
}

/// Computes a digest and compares it with the expected one.
struct Verifier {
    digest: Digest,
    expected: String,
}

enum Digest {
    Sha256(Sha256),
    Sha512(Sha512),
}

impl Verifier {
    fn new(expected: &str) -> Self {
        let digest = match expected.split_once(':') {
            Some(("sha512", _)) => Digest::Sha512(Sha512::new()),
            _ => Digest::Sha256(Sha256::new()),
        };
        Self { digest, expected: expected.to_owned() }
    }

    fn update(&mut self, bytes: &[u8]) {
        match &mut self.digest {
            Digest::Sha256(digest) => digest.update(bytes),
            Digest::Sha512(digest) => digest.update(bytes),
        }
    }

    fn matches(self) -> bool {
        let own = match self.digest {
            Digest::Sha256(digest) => format!("sha256:{}", HEXLOWER.encode(&digest.finalize())),
            Digest::Sha512(digest) => format!("sha512:{}", HEXLOWER.encode(&digest.finalize())),
        };
        own == self.expected
    }
}

/// A host without its port.
fn hostname(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

/// Parses a host that is an IP address.
fn literal(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[').trim_end_matches(']').parse().ok()
}

/// Returns whether an address is this machine's own or only reachable on the local link.
fn is_local_address(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => {
            v4.is_loopback() || v4.is_link_local() || v4.is_unspecified() || v4.is_multicast() || v4.is_broadcast()
        }
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unicast_link_local() || v6.is_unspecified() || v6.is_multicast(),
    }
}

/// Returns the hosts of the proxies that the environment sets.
fn proxies() -> BTreeSet<String> {
    let matcher = Matcher::from_env();
    let host = |url: &'static str| Some(matcher.intercept(&Uri::from_static(url))?.uri().host()?.to_owned());
    // Asks for the proxy of a host that does not exist, and that `NO_PROXY` therefore does not name.
    ["https://registry.invalid", "http://registry.invalid"].into_iter().filter_map(host).collect()
}

/// DNS resolver that returns addresses of this machine and its link only for the configured registry and proxies.
#[derive(Debug)]
struct Resolver {
    own: String,
    proxies: BTreeSet<String>,
}

impl Resolver {
    /// Whether a host is the registry, or as close as it is.
    fn is_registry(&self, host: &str) -> bool {
        host == self.own || crate::is_local(&self.own) || self.own == "docker.io" && host == "registry-1.docker.io"
    }
}

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let host = name.as_str().to_owned();
        let is_own = self.is_registry(&host) || self.proxies.contains(&host);
        Box::pin(async move {
            let found = warren_lookup::host(&host).await?.into_iter().map(|address| SocketAddr::new(address, 0));
            let found: Vec<SocketAddr> = found.filter(|found| is_own || !is_local_address(found.ip())).collect();
            if found.is_empty() {
                return Err("the host has only loopback or link-local addresses: not followed".into());
            }
            Ok(Box::new(found.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arbitrary_input_is_parsed_or_rejected() {
        let client = Client::new(Account::new("registry.example", false, Credentials::Anonymous), Trust::new(""))
            .expect("a client");
        let good: [&[u8]; 3] = [
            br#"Bearer realm="https://auth.example/token",service="registry.example",scope="repository:a:pull""#,
            br#"Basic realm="x", Bearer realm=https://a.example, error="invalid_token""#,
            br#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"x","detail":{}}]}"#,
        ];
        warren_fuzz::fuzz(&good, |bytes| {
            let Ok(text) = std::str::from_utf8(bytes) else { return };
            for challenge in http_auth::ChallengeParser::new(text).flatten() {
                for (_, value) in &challenge.params {
                    if let Ok(url) = value.to_unescaped().parse::<Url>()
                        && client.check(&url).is_ok()
                    {
                        let is_followed = url.scheme() == "https" && url.username().is_empty();
                        assert!(is_followed && url.host_str() != Some("localhost"), "{url}");
                    }
                }
            }
            let _ = text.parse::<warren_spec::ImageName>();
        });
    }

    #[test]
    fn remote_registries_cannot_redirect_to_local_addresses() {
        let client = |host: &str, plain| {
            Client::new(Account::new(host, plain, Credentials::Anonymous), Trust::new("")).expect("a client")
        };
        let follows = |client: &Client, url: &str| client.check(&url.parse().expect("a URL")).is_ok();
        let far = client("registry.example:5000", false);
        for good in ["https://auth.example/token?a=b", "https://10.1.2.3/blob", "https://registry.example/x"] {
            assert!(follows(&far, good), "{good}");
        }
        for bad in [
            "http://registry.example:5000/x",
            "http://auth.example/token",
            "https://user:password@auth.example/",
            "https://127.0.0.1/",
            "https://127.1/",
            "https://2130706433/",
            "https://0.0.0.0/",
            "https://localhost:8443/",
            "https://169.254.169.254/latest/meta-data",
            "https://[::1]/",
            "https://[::ffff:169.254.169.254]/",
            "https://[fe80::1]/",
            "file:///etc/shadow",
            "gopher://registry.example/",
        ] {
            assert!(!follows(&far, bad), "{bad}");
        }
        let (near, plain) = (client("127.0.0.1:5000", true), client("registry.example", true));
        assert!(follows(&near, "http://127.0.0.1:5001/token"), "it is here already");
        assert!(follows(&plain, "http://registry.example:81/token") && !follows(&plain, "http://127.0.0.1/"));
    }

    #[tokio::test]
    async fn only_a_local_registry_may_resolve_to_loopback() {
        let resolve = |own: &str, name: &str| {
            Resolver { own: own.to_owned(), proxies: BTreeSet::new() }.resolve(name.parse().expect("a name"))
        };
        assert!(resolve("registry.example", "localhost").await.is_err());
        assert!(resolve("localhost", "localhost").await.is_ok_and(|mut found| found.next().is_some()));
    }

    #[tokio::test]
    async fn blobs_are_verified_against_their_digest() {
        for (digest, good) in [
            ("sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad", true),
            ("sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ae", false),
            (
                "sha512:ddaf35a193617abacc417349ae20413112e6fa4e89a97ea20a9eeee64b55d39a\
                 2192992a274fc1a836ba3c23a3feebbd454d4423643ce80e2a9ac94fa54ca49f",
                true,
            ),
        ] {
            let mut verifier = Verifier::new(digest);
            verifier.update(b"a");
            verifier.update(b"bc");
            assert_eq!(verifier.matches(), good, "{digest}");
        }
    }
}
