//! Client for OCI registries: resolves image names to manifests, and streams blobs. Mirrors are tried before the
//! registry. Connections use HTTPS, except to registries on this machine and to those configured for plain HTTP.

pub mod cli;
mod credentials;
mod http;
mod mirror;
mod retry;

pub use credentials::Credentials;
pub use mirror::Mirror;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    num::NonZeroUsize,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::stream::BoxStream;
use http::{Account, Client, Failure, Mismatch};
use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};
use warren_certificate::{Trust, root_cause};
use warren_image::json::not_json;
use warren_spec::{ImageName, Reference};

/// Total timeout of fetching a manifest.
const MANIFEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of asking a mirror for a digest, which leaves the caller time to ask the registry.
const MIRROR_DIGEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Accepted media types of manifests: those of OCI and Docker, for one platform or several.
const ACCEPTED: [&str; 4] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

/// How registries are reached.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Mirrors, by the registry's name, that are tried in order before the registry.
    pub mirrors: BTreeMap<String, Vec<Mirror>>,
    /// Hosts that are reached over plain HTTP.
    pub plain: BTreeSet<String>,
    /// PEM files with CA certificates that are trusted in addition to the system's.
    pub ca_files: Vec<PathBuf>,
}

/// The answer to [`Registries::poll`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Polled {
    /// The tag's digest.
    Digest(String),
    /// The registry is overloaded, or its rate limit is reached.
    Busy {
        /// The pause that it has asked for; zero if it has named none.
        retry_after: Duration,
    },
}

/// Why an image could not be fetched.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The registry does not have the image.
    #[error("{registry} has no image {image}")]
    NotFound {
        /// Host of the registry or mirror.
        registry: String,
        /// The image.
        image: String,
    },
    /// The credentials do not allow pulling the image.
    #[error("{registry} denied access to {image}: it does not exist, or needs other credentials")]
    Unauthorized {
        /// Host of the registry or mirror.
        registry: String,
        /// The image.
        image: String,
    },
    /// The registry does not answer, or is temporarily unavailable.
    #[error("request to {registry} failed: {why}")]
    Unavailable {
        /// Host of the registry or mirror.
        registry: String,
        /// The reason.
        why: String,
    },
    /// The registry is overloaded or failing, and the request has been retried as far as it allows.
    #[error("request to {registry} failed: {why}")]
    Busy {
        /// Host of the registry or mirror.
        registry: String,
        /// The reason.
        why: String,
    },
    /// The registry's response is invalid.
    #[error("{registry} sent an invalid answer for {image}: {why}")]
    Unusable {
        /// Host of the registry or mirror.
        registry: String,
        /// The image.
        image: String,
        /// The reason.
        why: String,
    },
    /// A file with CA certificates cannot be read.
    #[error("the certificates in {} cannot be read: {source}", path.display())]
    Certificates {
        /// The file.
        path: PathBuf,
        /// The reason.
        #[source]
        source: io::Error,
    },
    /// No CA certificates are installed, so registries cannot be reached over HTTPS.
    #[error("no CA certificates are installed, so {registry} cannot be reached: install the package ca-certificates")]
    NoAuthorities {
        /// Host of the registry or mirror.
        registry: String,
    },
    /// The credentials are invalid.
    #[error("the registry's credentials cannot be read: {0}")]
    Credentials(String),
}

impl Error {
    /// Returns whether a retry may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unavailable { .. } | Self::Busy { .. } | Self::NoAuthorities { .. })
    }

    fn of(failure: Failure, registry: &str, image: &str) -> Self {
        let (registry, image) = (registry.to_owned(), image.to_owned());
        match failure {
            Failure::NotFound => Self::NotFound { registry, image },
            Failure::Unauthorized => Self::Unauthorized { registry, image },
            Failure::Unavailable(why) => Self::Unavailable { registry, why },
            Failure::Busy(why, _) => Self::Busy { registry, why },
            Failure::Status(status) => Self::Unavailable { registry, why: format!("HTTP status {}", status.as_u16()) },
            Failure::Unusable(why) => Self::Unusable { registry, image, why },
        }
    }
}

/// A manifest as the registry stores it.
#[derive(Clone, Debug)]
pub struct Manifest {
    /// Digest of the bytes, like `sha256:...`.
    pub digest: String,
    /// Media type, from the manifest or derived from its content.
    pub media_type: String,
    /// JSON.
    pub bytes: Bytes,
}

impl Manifest {
    /// Determines the media type of a manifest or index with this digest.
    ///
    /// # Errors
    ///
    /// Why it cannot be parsed.
    pub fn parse(digest: String, bytes: Bytes) -> Result<Self, String> {
        #[derive(serde::Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Typed {
            media_type: Option<String>,
            manifests: Option<serde::de::IgnoredAny>,
        }
        let typed: Typed = serde_json::from_slice(&bytes).map_err(|error| not_json(&error))?;
        // Optional in OCI: a document with `manifests` is an index, others are manifests.
        let media_type =
            typed.media_type.unwrap_or_else(|| ACCEPTED[usize::from(typed.manifests.is_none())].to_owned());
        Ok(Self { digest, media_type, bytes })
    }
}

/// A blob that is being downloaded.
pub struct Blob {
    /// The content, in chunks.
    pub stream: BoxStream<'static, Result<Bytes, io::Error>>,
    /// Offset of the stream's first byte in the blob. If it is 0, the content is verified: the stream ends with an
    /// error if it does not match the digest.
    pub offset: u64,
}

impl std::fmt::Debug for Blob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Blob").field("offset", &self.offset).finish_non_exhaustive()
    }
}

/// Client for all registries and their mirrors.
#[derive(Clone, Debug)]
pub struct Registries {
    options: Options,
    /// The certificates of `options`.
    trust: Trust,
    clients: Clients,
}

/// Recently used clients, by host and credentials. A client keeps connections and tokens; creating one takes
/// milliseconds, because it reads the system's certificates.
#[derive(Clone)]
struct Clients(Arc<Mutex<LruCache<Account, Arc<Client>>>>);

const CLIENTS: NonZeroUsize = NonZeroUsize::new(32).unwrap();

impl Default for Clients {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(LruCache::new(CLIENTS))))
    }
}

impl std::fmt::Debug for Clients {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Clients").finish_non_exhaustive()
    }
}

impl Clients {
    fn known(&self) -> MutexGuard<'_, LruCache<Account, Arc<Client>>> {
        self.0.lock()
    }
}

/// The repository of an image, in a registry or a mirror of it.
pub struct Repository {
    client: Arc<Client>,
    account: Account,
    image: ImageName,
}

impl std::fmt::Debug for Repository {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Repository").field("image", &self.image).field("registry", &self.account.host).finish()
    }
}

/// Returns whether a host is this machine: connections to it cannot be intercepted, so they may use plain HTTP.
fn is_local(registry: &str) -> bool {
    // An IPv6 address with a port is in brackets.
    let host = match registry.strip_prefix('[') {
        Some(address) => address.split(']').next().unwrap_or_default(),
        None => registry.rsplit_once(':').map_or(registry, |(host, _)| host),
    };
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
}

impl Default for Registries {
    fn default() -> Self {
        Self { options: Options::default(), trust: Trust::new("--registry-ca"), clients: Clients::default() }
    }
}

impl Registries {
    /// Creates a client and reads the certificate files of `options`.
    ///
    /// # Errors
    ///
    /// When a file with certificates cannot be read.
    pub fn new(options: Options) -> Result<Self, Error> {
        let trust = options.ca_files.iter().try_fold(Self::default().trust, |trust, path| {
            let added = warren_input::read_pem(path).and_then(|pem| trust.and_any_in_pem(&pem));
            added.map_err(|source| Error::Certificates { path: path.clone(), source })
        })?;
        Ok(Self { options, trust, clients: Clients::default() })
    }

    fn is_plain(&self, host: &str) -> bool {
        self.options.plain.contains(host) || is_local(host)
    }

    /// Returns the accounts of a registry's mirrors. They have their own credentials, never those for the registry.
    fn mirrors(&self, registry: &str) -> Vec<Account> {
        let mirrors = self.options.mirrors.get(registry).into_iter().flatten();
        let accounts = mirrors.flat_map(|mirror| {
            mirror.roots().into_iter().map(move |root| Account {
                host: mirror.host.clone(),
                plain: mirror.plain.unwrap_or_else(|| self.is_plain(&mirror.host)),
                root,
                mirror_of: Some(registry.to_owned()),
                credentials: mirror.credentials.clone(),
            })
        });
        accounts.collect()
    }

    fn repository(&self, image: &ImageName, account: Account) -> Result<Repository, Error> {
        let client = self.client(&account, image)?;
        Ok(Repository { client, account, image: image.clone() })
    }

    fn client(&self, account: &Account, image: &ImageName) -> Result<Arc<Client>, Error> {
        if let Some(client) = self.clients.known().get(account) {
            return Ok(Arc::clone(client));
        }
        let trusted = self.trust.clone().and_system();
        if trusted.is_empty() && !account.plain {
            return Err(Error::NoAuthorities { registry: account.host.clone() });
        }
        let client = Client::new(account.clone(), trusted);
        let client = Arc::new(client.map_err(|failure| Error::of(failure, &account.host, &image.to_string()))?);
        self.clients.known().put(account.clone(), Arc::clone(&client));
        Ok(client)
    }

    /// Returns the repository of an image in its own registry, regardless of mirrors. Sends no request.
    ///
    /// # Errors
    ///
    /// When no CA certificates are installed.
    pub fn origin(&self, image: &ImageName, credentials: &Credentials) -> Result<Repository, Error> {
        self.repository(image, Account::new(image.registry(), self.is_plain(image.registry()), credentials.clone()))
    }

    /// Fetches the manifest or index of an image from the first mirror that has it, else from the registry.
    ///
    /// # Errors
    ///
    /// The registry's error, if neither a mirror nor the registry has the image.
    pub async fn find(&self, image: &ImageName, credentials: &Credentials) -> Result<(Repository, Manifest), Error> {
        self.ask_in_order(image, credentials, |repository| async move {
            let manifest = repository.manifest_at(repository.reference()).await?;
            Ok((repository, manifest))
        })
        .await
    }

    /// Resolves an image's name to a digest, without fetching its manifest if possible.
    ///
    /// # Errors
    ///
    /// The registry's error, if neither a mirror nor the registry has the image.
    pub async fn resolve(&self, image: &ImageName, credentials: &Credentials) -> Result<String, Error> {
        self.ask_in_order(image, credentials, Repository::digest).await
    }

    /// Like [`Self::resolve`], with one HEAD request, which Docker Hub does not count as a pull. It is not repeated.
    ///
    /// # Errors
    ///
    /// The registry's error, if neither a mirror nor the registry has the image.
    pub async fn poll(&self, image: &ImageName, credentials: &Credentials) -> Result<Polled, Error> {
        self.ask_in_order(image, credentials, Repository::poll).await
    }

    /// Returns the first answer of a mirror, else that of the registry.
    async fn ask_in_order<T, F: Future<Output = Result<T, Error>>>(
        &self,
        image: &ImageName,
        credentials: &Credentials,
        ask: impl Fn(Repository) -> F,
    ) -> Result<T, Error> {
        for account in self.mirrors(image.registry()) {
            let mirror = account.host.clone();
            let found = match self.repository(image, account) {
                Ok(repository) => ask(repository).await,
                Err(error) => Err(error),
            };
            match found {
                Ok(found) => return Ok(found),
                Err(error) => tracing::warn!(mirror, %error, "image not available from mirror; trying the next"),
            }
        }
        let repository = self.origin(image, credentials)?;
        let account = repository.account.clone();
        ask(repository).await.inspect_err(|error| {
            // A cached token may be the reason: drops the client with its tokens.
            if matches!(error, Error::Unauthorized { .. }) {
                self.clients.known().pop(&account);
            }
        })
    }
}

/// Limits the time of a request for a manifest.
async fn within<T>(limit: Duration, request: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let answered = tokio::time::timeout(limit, request).await;
    answered.unwrap_or_else(|_| Err(Failure::Unavailable(format!("no manifest in {} s", limit.as_secs()))))
}

impl Repository {
    fn failed(&self, failure: Failure) -> Error {
        Error::of(failure, &self.account.host, &self.image.to_string())
    }

    fn reference(&self) -> &str {
        let (Reference::Tag(reference) | Reference::Digest(reference)) = self.image.reference();
        reference
    }

    /// Whether this is a mirror's repository.
    #[must_use]
    pub fn is_mirror(&self) -> bool {
        self.account.mirror_of.is_some()
    }

    /// Repeats a request while the server is busy.
    async fn retrying<T, F: Future<Output = Result<T, Failure>>>(&self, request: impl Fn() -> F) -> Result<T, Failure> {
        let mut retries = if self.is_mirror() { retry::FOR_MIRROR } else { retry::FOR_REGISTRY };
        loop {
            let (why, requested) = match request().await {
                Err(Failure::Busy(why, requested)) => (why, requested),
                outcome => return outcome,
            };
            let Some(delay) = retries.next_delay(requested) else { return Err(Failure::Busy(why, requested)) };
            tracing::debug!(registry = self.host(), why, ?delay, "request failed; retrying");
            tokio::time::sleep(delay).await;
        }
    }

    /// Asks once for the digest of the image's manifest.
    async fn head(&self) -> Result<Option<String>, Failure> {
        let limit = if self.is_mirror() { MIRROR_DIGEST_TIMEOUT } else { MANIFEST_TIMEOUT };
        within(limit, self.client.digest(self.image.repository(), self.reference())).await
    }

    async fn digest(self) -> Result<String, Error> {
        match self.retrying(|| self.head()).await {
            Ok(Some(digest)) => Ok(digest),
            // A server that keeps failing without asking for a pause may be failing on the method.
            Ok(None) | Err(Failure::Busy(_, Duration::ZERO)) => Ok(self.manifest_at(self.reference()).await?.digest),
            Err(failure) => Err(self.failed(failure)),
        }
    }

    async fn poll(self) -> Result<Polled, Error> {
        match self.head().await {
            Ok(Some(digest)) => Ok(Polled::Digest(digest)),
            // It has no digest in its answer to HEAD.
            Ok(None) => Ok(Polled::Digest(self.manifest_at(self.reference()).await?.digest)),
            Err(Failure::Busy(_, retry_after)) if !self.is_mirror() => Ok(Polled::Busy { retry_after }),
            Err(failure) => Err(self.failed(failure)),
        }
    }

    /// Fetches a manifest by digest or tag.
    ///
    /// # Errors
    ///
    /// When the registry does not have it.
    pub async fn manifest_at(&self, reference: &str) -> Result<Manifest, Error> {
        let request = || within(MANIFEST_TIMEOUT, self.client.manifest(self.image.repository(), reference));
        let (bytes, digest) = self.retrying(request).await.map_err(|failure| self.failed(failure))?;
        Manifest::parse(digest, bytes).map_err(|why| self.unusable(why))
    }

    /// Host and port of the registry or mirror.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.account.host
    }

    /// Fetches a layer or image configuration from `offset` on, or from the start if the registry does not support
    /// range requests.
    ///
    /// # Errors
    ///
    /// When the registry does not have them.
    pub async fn blob(&self, digest: &str, offset: u64) -> Result<Blob, Error> {
        let repository = self.image.repository();
        if offset > 0 {
            match self.retrying(|| self.client.blob(repository, digest, offset)).await {
                Ok((stream, offset)) => return Ok(Blob { stream, offset }),
                // The next attempt continues after the data received so far.
                Err(why @ (Failure::Unavailable(_) | Failure::Busy(..))) => return Err(self.failed(why)),
                Err(why) => tracing::debug!(digest, ?why, "range request failed; downloading the whole blob"),
            }
        }
        let whole = self.retrying(|| self.client.blob(repository, digest, 0)).await;
        let (stream, offset) = whole.map_err(|failure| self.failed(failure))?;
        Ok(Blob { stream, offset })
    }

    /// Converts an error that occurred while reading a blob. A digest mismatch makes the blob unusable; other errors
    /// are transient.
    #[must_use]
    pub fn broken(&self, digest: &str, error: &io::Error) -> Error {
        let why = format!("{digest}: {}", root_cause(error));
        match error.get_ref() {
            Some(inner) if inner.is::<Mismatch>() => self.unusable(why),
            _ => self.interrupted(why),
        }
    }

    /// Returns the error for an interrupted transfer.
    #[must_use]
    pub fn interrupted(&self, why: String) -> Error {
        Error::Unavailable { registry: self.account.host.clone(), why }
    }

    /// Returns the error for an invalid response.
    #[must_use]
    pub fn unusable(&self, why: impl Into<String>) -> Error {
        Error::Unusable { registry: self.account.host.clone(), image: self.image.to_string(), why: why.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_certificates_may_be_empty() {
        assert!(Registries::new(Options { ca_files: vec!["/dev/null".into()], ..Options::default() }).is_ok());
    }

    #[test]
    fn only_loopback_registries_are_trusted_without_tls() {
        for local in ["localhost", "localhost:5000", "127.0.0.1:5000", "127.9.9.9"] {
            assert!(is_local(local), "{local}");
        }
        for other in ["docker.io", "192.0.2.1:5000", "localhost.example", "127.0.0.1.example:80"] {
            assert!(!is_local(other), "{other}");
        }
    }
}
