//! Parses image names: registry, repository, and tag or digest.

use std::{fmt, str::FromStr};

const DEFAULT_REGISTRY: &str = "docker.io";

/// Tag or digest of an image.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reference {
    /// Mutable name, resolved by the registry.
    Tag(String),
    /// Digest of the manifest, like `sha256:...`.
    Digest(String),
}

/// An image's full name: registry, repository, and tag or digest. `nginx` is `docker.io/library/nginx:latest`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ImageName {
    registry: String,
    repository: String,
    reference: Reference,
}

impl ImageName {
    /// The registry's host, with a port if it has one.
    #[must_use]
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// The repository, like `library/nginx`.
    #[must_use]
    pub fn repository(&self) -> &str {
        &self.repository
    }

    /// The first part of the repository of a pushed image: `shop` for `localhost/shop/web`.
    #[must_use]
    pub fn local_namespace(&self) -> Option<&str> {
        let (namespace, _) = self.repository.split_once('/')?;
        (self.registry == "localhost").then_some(namespace)
    }

    /// The tag or digest.
    #[must_use]
    pub fn reference(&self) -> &Reference {
        &self.reference
    }

    /// The same repository at a digest.
    #[must_use]
    pub fn at(&self, digest: &str) -> Self {
        Self { reference: Reference::Digest(digest.to_owned()), ..self.clone() }
    }
}

/// Returns whether a string is an image digest: `sha256:` with 64 or `sha512:` with 128 hexadecimal digits in lower
/// case.
#[must_use]
pub fn is_digest(text: &str) -> bool {
    let hex = match text.split_once(':') {
        Some(("sha256", hex)) if hex.len() == 64 => hex,
        Some(("sha512", hex)) if hex.len() == 128 => hex,
        _ => return false,
    };
    hex.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
}

/// Error for a string that is not a valid image name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name:?} is not an image name: {why}")]
pub struct InvalidImageName {
    name: String,
    why: &'static str,
}

impl fmt::Display for ImageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.registry, self.repository)?;
        match &self.reference {
            Reference::Tag(tag) => write!(f, ":{tag}"),
            Reference::Digest(digest) => write!(f, "@{digest}"),
        }
    }
}

impl FromStr for ImageName {
    type Err = InvalidImageName;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let invalid = |why| InvalidImageName { name: name.to_owned(), why };
        if name.is_empty() {
            return Err(invalid("it is empty"));
        }
        if !name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-/:@".contains(&b)) {
            return Err(invalid("it has characters that are not allowed"));
        }
        let (rest, digest) = match name.split_once('@') {
            Some((rest, digest)) => (rest, Some(digest)),
            None => (name, None),
        };
        if digest.is_some_and(|digest| !is_digest(digest)) {
            return Err(invalid("the part after @ is not a digest"));
        }
        // The first component is a registry if it looks like a host; otherwise the image is on Docker Hub.
        let (registry, path) = match rest.split_once('/') {
            Some((first, path)) if first.contains(['.', ':']) || first == "localhost" => (first, path.to_owned()),
            Some(_) => (DEFAULT_REGISTRY, rest.to_owned()),
            None => (DEFAULT_REGISTRY, format!("library/{rest}")),
        };
        // Docker Hub has several hostnames, and its official images may omit `library/`.
        let (registry, path) = match registry {
            "docker.io" | "index.docker.io" | "registry-1.docker.io" if !path.contains('/') => {
                (DEFAULT_REGISTRY, format!("library/{path}"))
            }
            "index.docker.io" | "registry-1.docker.io" => (DEFAULT_REGISTRY, path),
            other => (other, path),
        };
        let (repository, tag) = match path.rsplit_once(':') {
            Some((repository, tag)) => (repository, Some(tag)),
            None => (path.as_str(), None),
        };
        let well_formed = |component: &str| {
            !component.is_empty()
                && component.starts_with(|c: char| c.is_ascii_alphanumeric())
                && !component.bytes().any(|b| b.is_ascii_uppercase() || b == b':')
        };
        // Only a rough check of HOST[:PORT]: resolving the host finds the other errors.
        if !registry.starts_with(|c: char| c.is_ascii_alphanumeric()) || registry.matches(':').count() > 1 {
            return Err(invalid("the part before the first slash is not a registry"));
        }
        if !repository.split('/').all(well_formed) {
            return Err(invalid("its repository must be lower-case words between slashes"));
        }
        if tag.is_some_and(|tag| tag.is_empty() || tag.len() > 128 || tag.contains('/')) {
            return Err(invalid("its tag is empty or too long"));
        }
        let reference = match (tag, digest) {
            (_, Some(digest)) => Reference::Digest(digest.to_owned()),
            (Some(tag), None) => Reference::Tag(tag.to_owned()),
            (None, None) => Reference::Tag("latest".to_owned()),
        };
        Ok(Self { registry: registry.to_owned(), repository: repository.to_owned(), reference })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_image_names_are_completed() {
        for (short, full) in [
            ("nginx", "docker.io/library/nginx:latest"),
            ("nginx:1.27", "docker.io/library/nginx:1.27"),
            ("docker.io/nginx", "docker.io/library/nginx:latest"),
            ("index.docker.io/nginx:1", "docker.io/library/nginx:1"),
            ("registry-1.docker.io/grafana/grafana", "docker.io/grafana/grafana:latest"),
            ("grafana/grafana", "docker.io/grafana/grafana:latest"),
            ("ghcr.io/a/b:v1", "ghcr.io/a/b:v1"),
            ("localhost/demo", "localhost/demo:latest"),
            ("localhost:5000/demo:x", "localhost:5000/demo:x"),
        ] {
            assert_eq!(short.parse::<ImageName>().map(|name| name.to_string()), Ok(full.to_owned()));
        }
        let digest = format!("sha256:{}", "ab".repeat(32));
        let name: ImageName = format!("nginx:1@{digest}").parse().expect("a name");
        assert_eq!(name.to_string(), format!("docker.io/library/nginx@{digest}"));
    }

    #[test]
    fn malformed_image_names_are_rejected() {
        for name in ["", "UPPER", "a b", "nginx:", "a//b", "nginx@sha256:12", "/nginx", "a:b:c", "../etc"] {
            assert!(name.parse::<ImageName>().is_err(), "{name:?}");
        }
    }
}
