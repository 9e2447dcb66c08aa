//! Resolves image tags to digests when a service is created or changed, so that all its containers run the same image.

use std::{collections::HashMap, fmt, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Mutex as AsyncMutex, time::Instant};
use warren_image::Declarations;
use warren_registry::{Credentials, Error, Polled, Registries};
use warren_spec::{ImageName, Reference};

use crate::blobs::documents;

/// Timeout of a registry, after which nodes resolve the tag themselves.
const MAX_WAIT: Duration = Duration::from_secs(5);
/// Timeout of a registry whose answer a change cannot do without.
const MAX_WAIT_REQUIRED: Duration = Duration::from_secs(20);
/// Timeout of reading what an image declares.
pub(crate) const MAX_WAIT_INSPECTION: Duration = Duration::from_secs(10);
/// Number of images whose declarations are cached.
const CACHED_DECLARATIONS: usize = 256;

/// Resolves an image's tag to a digest. This is a trait because simulations have no registries.
#[tonic::async_trait]
pub trait DigestResolver: Send + Sync + fmt::Debug + 'static {
    /// Returns the digest; `None` if no registry could be reached.
    ///
    /// # Errors
    ///
    /// If the registry answers that the image does not exist, or that these credentials give no access to it.
    async fn digest(&self, image: &ImageName, credentials: &Credentials) -> Result<Option<String>, Error>;

    /// Returns the digest, and waits longer for it.
    ///
    /// # Errors
    ///
    /// Also if no registry could be reached.
    async fn required_digest(&self, image: &ImageName, credentials: &Credentials) -> Result<String, Error>;

    /// Asks for the digest once, for a caller that will ask again.
    ///
    /// # Errors
    ///
    /// Also if no registry could be reached.
    async fn poll(&self, image: &ImageName, credentials: &Credentials) -> Result<Polled, Error> {
        self.required_digest(image, credentials).await.map(Polled::Digest)
    }

    /// Returns the digest, and what the image declares for an architecture.
    ///
    /// # Errors
    ///
    /// Also if no registry could be reached.
    async fn inspect(
        &self,
        image: &ImageName,
        _: &Credentials,
        _architecture: &str,
    ) -> Result<(String, Declarations), Error> {
        Err(disabled(image))
    }
}

fn disabled(image: &ImageName) -> Error {
    Error::Unavailable { registry: image.registry().to_owned(), why: "registries are disabled".to_owned() }
}

/// A resolver that leaves all tags to the nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoRegistries;

#[tonic::async_trait]
impl DigestResolver for NoRegistries {
    async fn digest(&self, _: &ImageName, _: &Credentials) -> Result<Option<String>, Error> {
        Ok(None)
    }

    async fn required_digest(&self, image: &ImageName, _: &Credentials) -> Result<String, Error> {
        Err(disabled(image))
    }
}

/// Resolves tags with the images' registries. A registry that has timed out is skipped for a while; otherwise it would
/// delay each service of a manifest in turn.
#[derive(Debug)]
pub struct RegistryResolver {
    registries: Registries,
    /// When each of these registries timed out.
    slow: Mutex<HashMap<String, Instant>>,
    /// By digest and architecture. Registries limit the downloads of manifests, but not the requests for digests.
    declared: AsyncMutex<HashMap<(String, String), Declarations>>,
}

impl RegistryResolver {
    /// Creates a resolver that uses these registries.
    #[must_use]
    pub fn new(registries: Registries) -> Self {
        Self { registries, slow: Mutex::default(), declared: AsyncMutex::default() }
    }

    fn slow(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.slow.lock()
    }

    /// Whether a registry has timed out recently.
    fn is_slow(&self, registry: &str) -> bool {
        let mut slow = self.slow();
        slow.retain(|_, since| since.elapsed() < AGAIN);
        slow.contains_key(registry)
    }

    async fn declarations(
        &self,
        image: &ImageName,
        credentials: &Credentials,
        architecture: &str,
    ) -> Result<(String, Declarations), Error> {
        let digest = self.registries.resolve(image, credentials).await?;
        let key = (digest.clone(), architecture.to_owned());
        if let Some(declarations) = self.declared.lock().await.get(&key) {
            return Ok((digest, declarations.clone()));
        }
        let (repository, manifest) = self.registries.find(&image.at(&digest), credentials).await?;
        let declarations = documents::declarations(&repository, manifest.bytes.into(), architecture).await?;
        let mut declared = self.declared.lock().await;
        if declared.len() >= CACHED_DECLARATIONS {
            declared.clear();
        }
        declared.insert(key, declarations.clone());
        Ok((digest, declarations))
    }
}

/// How long a registry is skipped after a timeout.
const AGAIN: Duration = Duration::from_secs(10);

#[tonic::async_trait]
impl DigestResolver for RegistryResolver {
    async fn digest(&self, image: &ImageName, credentials: &Credentials) -> Result<Option<String>, Error> {
        if let Reference::Digest(digest) = image.reference() {
            return Ok(Some(digest.clone()));
        }
        if self.is_slow(image.registry()) {
            return Ok(None);
        }
        match tokio::time::timeout(MAX_WAIT, self.registries.resolve(image, credentials)).await {
            Ok(Ok(digest)) => Ok(Some(digest)),
            // Imported images have `localhost` as their registry. Whatever answers there is not a registry, but a
            // service that is published on port 80.
            Ok(Err(error)) if image.registry() == "localhost" => {
                tracing::debug!(%image, %error, "no such image on localhost; nodes resolve the tag");
                Ok(None)
            }
            Ok(Err(error)) if error.is_transient() => {
                tracing::warn!(%image, %error, "could not resolve a tag to a digest; nodes resolve it");
                Ok(None)
            }
            Ok(Err(error)) => Err(error),
            Err(_) => {
                self.slow().insert(image.registry().to_owned(), Instant::now());
                tracing::warn!(%image, "could not resolve a tag to a digest in time; nodes resolve it");
                Ok(None)
            }
        }
    }

    async fn required_digest(&self, image: &ImageName, credentials: &Credentials) -> Result<String, Error> {
        if let Reference::Digest(digest) = image.reference() {
            return Ok(digest.clone());
        }
        let resolved = tokio::time::timeout(MAX_WAIT_REQUIRED, self.registries.resolve(image, credentials)).await;
        resolved.unwrap_or_else(|_| {
            let why = format!("no digest in {} s", MAX_WAIT_REQUIRED.as_secs());
            Err(Error::Unavailable { registry: image.registry().to_owned(), why })
        })
    }

    async fn poll(&self, image: &ImageName, credentials: &Credentials) -> Result<Polled, Error> {
        self.registries.poll(image, credentials).await
    }

    async fn inspect(
        &self,
        image: &ImageName,
        credentials: &Credentials,
        architecture: &str,
    ) -> Result<(String, Declarations), Error> {
        let registry = image.registry().to_owned();
        if !self.is_slow(&registry) {
            let declarations = self.declarations(image, credentials, architecture);
            if let Ok(answer) = tokio::time::timeout(MAX_WAIT_INSPECTION, declarations).await {
                return answer;
            }
            self.slow().insert(registry.clone(), Instant::now());
        }
        Err(Error::Unavailable { registry, why: "no answer in time".to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_registry_delays_only_the_first_request() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let image: ImageName = format!("{}/a:1", silent.local_addr().expect("bound")).parse().expect("a name");
        let asking = RegistryResolver::new(Registries::new(warren_registry::Options::default()).expect("no files"));
        let began = Instant::now();
        for _ in 0..3 {
            assert_eq!(asking.digest(&image, &Credentials::Anonymous).await.expect("nobody says no"), None);
        }
        let took = began.elapsed();
        assert!((MAX_WAIT..MAX_WAIT * 2).contains(&took), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_inspection_gives_up_on_a_silent_registry() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let image: ImageName = format!("{}/a:1", silent.local_addr().expect("bound")).parse().expect("a name");
        let asking = RegistryResolver::new(Registries::new(warren_registry::Options::default()).expect("no files"));
        let began = Instant::now();
        let error = asking.inspect(&image, &Credentials::Anonymous, "amd64").await.expect_err("nobody answers");
        assert!(error.is_transient() && began.elapsed() < MAX_WAIT_INSPECTION * 2, "{error}");
    }
}
