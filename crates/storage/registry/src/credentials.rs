//! Credentials for registries, from `user:password` or Docker's `config.json`.

use std::{cmp::Reverse, collections::BTreeMap, fmt, path::Path};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::Deserialize;
use warren_spec::ImageName;

use crate::Error;

/// Credentials for a registry. `Debug` does not show the password.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub enum Credentials {
    /// No credentials.
    #[default]
    Anonymous,
    /// User and password, for the registry or its token server.
    Basic {
        /// The user.
        user: String,
        /// The password.
        password: String,
    },
    /// An OAuth refresh token, for the token server.
    IdentityToken(String),
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("Anonymous"),
            Self::IdentityToken(_) => f.write_str("IdentityToken"),
            Self::Basic { user, .. } => f.debug_struct("Basic").field("user", user).finish_non_exhaustive(),
        }
    }
}

/// `~/.docker/config.json`, as `docker login` writes it, or Podman's `auth.json`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DockerConfig {
    auths: BTreeMap<String, DockerAuth>,
    creds_store: Option<String>,
    cred_helpers: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct DockerAuth {
    auth: Option<String>,
    username: Option<String>,
    password: Option<String>,
    #[serde(default)]
    identitytoken: String,
}

impl DockerAuth {
    fn credentials(self) -> Option<Credentials> {
        if !self.identitytoken.is_empty() {
            return Some(Credentials::IdentityToken(self.identitytoken));
        }
        // `base64` wraps its lines.
        let decoded = self.auth.and_then(|auth| STANDARD.decode(auth.replace(char::is_whitespace, "")).ok());
        let pair = decoded.and_then(|pair| Credentials::pair(&String::from_utf8(pair).ok()?));
        pair.or(self.username.zip(self.password).map(|(user, password)| Credentials::Basic { user, password }))
    }
}

/// Returns how well a key of `config.json` matches an image: higher is better, `None` is another registry. A key may
/// have a part of the repository as its path.
fn specificity(key: &str, image: &ImageName) -> Option<usize> {
    let key = key.trim_start_matches("https://").trim_start_matches("http://");
    let (host, path) = key.split_once('/').unwrap_or((key, ""));
    let host = if matches!(host, "index.docker.io" | "registry-1.docker.io") { "docker.io" } else { host };
    host.eq_ignore_ascii_case(image.registry()).then(|| match path.trim_end_matches('/') {
        "" | "v1" | "v2" => 1,
        path if Path::new(image.repository()).starts_with(path) => 1 + path.len(),
        // Docker ignores paths.
        _ => 0,
    })
}

impl DockerConfig {
    fn credentials(self, image: &ImageName) -> Result<Credentials, String> {
        let registry = image.registry();
        let is_listed = self.auths.keys().any(|key| specificity(key, image).is_some());
        let usable = |(key, auth): (String, DockerAuth)| specificity(&key, image).zip(auth.credentials());
        if let Some((_, best)) = self.auths.into_iter().filter_map(usable).min_by_key(|(rank, _)| Reverse(*rank)) {
            return Ok(best);
        }
        let helper = self.cred_helpers.into_iter().find(|(key, _)| specificity(key, image).is_some());
        let store = self.creds_store.filter(|name| !name.is_empty()).map(|name| ("credsStore", name));
        Err(match helper.map(|(_, name)| ("credHelpers", name)).or(store) {
            Some((field, name)) => format!(
                "the Docker config.json leaves those for {registry} to the credential helper \
                 docker-credential-{name:.64} ({field}), which Warren does not run: use USER:PASSWORD instead"
            ),
            None if is_listed => format!("the entry for {registry} has no user and password"),
            None => format!("the Docker config.json has none for {registry}"),
        })
    }
}

impl Credentials {
    /// Parses credentials for an image: `user:password`, or a config file as written by `docker login`.
    ///
    /// # Errors
    ///
    /// When the text is neither, or the file has no credentials for the image's registry.
    pub fn parse(bytes: &[u8], image: &ImageName) -> Result<Self, Error> {
        let wrong = |why: &str| Error::Credentials(why.to_owned());
        let text = warren_input::decode(bytes).map_err(|error| wrong(&error.to_string()))?;
        let text = text.trim();
        if !text.starts_with('{') {
            return Self::pair(text).ok_or_else(|| wrong("they are neither user:password nor a Docker config.json"));
        }
        // The parser's message is dropped, because it would quote the file.
        let config: DockerConfig =
            serde_json::from_str(text).map_err(|_| wrong("they are not a valid Docker config.json"))?;
        config.credentials(image).map_err(Error::Credentials)
    }

    pub(crate) fn pair(text: &str) -> Option<Self> {
        let (user, password) = text.split_once(':')?;
        let plausible = !user.is_empty() && !user.contains(char::is_whitespace);
        plausible.then(|| Self::Basic { user: user.to_owned(), password: password.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(text: &str) -> Result<Credentials, String> {
        let image = "r.example:5000/team/web".parse().expect("a name");
        Credentials::parse(text.as_bytes(), &image).map_err(|error| error.to_string())
    }

    #[test]
    fn the_most_specific_entry_with_a_password_is_used() {
        let of = |user: &str| json!({ "username": user, "password": "x" });
        let config = json!({ "auths": {
            "r.example:5000": of("all"), "r.example:5000/team": of("team"), "r.example:5000/team/w": of("other"),
            "r.example:5000/team/web": {},
        }});
        assert_eq!(parse(&format!("\u{feff}{config}\r\n")).ok(), Credentials::pair("team:x"));
    }

    #[test]
    fn a_credential_helper_is_named_as_the_cause() {
        for (config, cause) in [
            (r#"{"auths":{"r.example:5000":{}},"credsStore":"desktop"}"#, "docker-credential-desktop (credsStore)"),
            (r#"{"credHelpers":{"r.example:5000":"gcr"},"credsStore":"x"}"#, "docker-credential-gcr (credHelpers)"),
            (r#"{"credHelpers":{"other.example":"gcr"}}"#, "has none for r.example:5000"),
        ] {
            let error = parse(config).expect_err(config);
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn registry_credentials_are_parsed_and_never_printed() {
        let basic = Credentials::Basic { user: "ann".to_owned(), password: "s3cret:x".to_owned() };
        assert_eq!(parse("ann:s3cret:x\n"), Ok(basic.clone()));
        let encoded = STANDARD.encode("ann:s3cret:x");
        assert_eq!(
            parse(&format!(r#"{{"auths":{{"https://r.example:5000/v2/":{{"auth":"{encoded}"}}}}}}"#)),
            Ok(basic.clone())
        );
        let named = r#"{"auths":{"r.example:5000":{"username":"ann","password":"s3cret:x"}},"credsStore":"x"}"#;
        assert_eq!(parse(named), Ok(basic.clone()));
        for wrong in [
            "s3cret",
            r#"{"auths":{"other":{"auth":"czNjcmV0"}}}"#,
            r#"{"auths": s3cret"#,
            r#"{"auths":{"r.example:5000":{}}}"#,
        ] {
            let error = parse(wrong).expect_err(wrong);
            assert!(!error.contains("s3cret"), "{error}");
        }
        let token = parse(r#"{"auths":{"r.example:5000":{"auth":"MDAwMDA6","identitytoken":"s3cret"}}}"#);
        assert_eq!(token, Ok(Credentials::IdentityToken("s3cret".to_owned())));
        assert!(!format!("{basic:?} {token:?}").contains("s3cret"));
    }
}
