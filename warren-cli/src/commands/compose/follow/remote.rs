//! Runs the system's `git` for a repository, and keeps its token out of arguments, files and messages.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use percent_encoding::percent_decode_str;
use tokio::process::Command;
use url::{Position, Url};

use crate::{content::input, error::Error, output};

/// The longest that one command may take. A server that has stopped answering must not stop the follower.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The seconds for which an HTTP server may be silent.
const MAX_SILENCE: &str = "30";

/// Answers Git's request for credentials from the environment; see gitcredentials(7).
const HELPER: &str = r#"!f() { printf 'username=%s\npassword=%s\n' "$WARREN_GIT_USER" "$WARREN_GIT_PASSWORD"; }; f"#;

/// GitHub, GitLab and Gitea take a token with any user name.
const DEFAULT_USER: &str = "warren";

/// A user name of this length without a password is a token, as GitHub and Gitea take it. Those of GitLab have 26 characters.
const MIN_TOKEN: usize = 20;

/// A repository.
pub(super) struct GitRemote {
    /// Without the user and the password of HTTP.
    pub(super) url: String,
    user: Option<String>,
    password: Option<String>,
    token_file: Option<PathBuf>,
}

impl GitRemote {
    pub(super) fn new(text: &str, token_file: Option<PathBuf>) -> Result<Self, Error> {
        let usage = |why: &str| Err(Error::Usage(why.to_owned()));
        let url = parse(text)?;
        let Some(url) = url.filter(|url| matches!(url.scheme(), "http" | "https")) else {
            if token_file.is_some() {
                return usage("--token-file needs a URL that begins with https://");
            }
            // Git runs in the checkout, where a relative path would mean something else.
            let url = fs::canonicalize(text).map_or_else(|_| text.to_owned(), |path| path.display().to_string());
            return Ok(Self { url, user: None, password: None, token_file });
        };
        if url.query().is_some() {
            return usage("the URL cannot have a query: put a token in a file, for --token-file");
        }
        // Not in the normal form: the stack has stored the repository's name as it was written.
        let location = match text.rsplit_once('@') {
            Some((_, location)) => format!("{}://{location}", url.scheme()),
            None => text.to_owned(),
        };

        let (user, password) = (url.username(), url.password().unwrap_or_default());
        let decoded =
            |text: &str| (!text.is_empty()).then(|| percent_decode_str(text).decode_utf8_lossy().into_owned());
        let (user, password) = match (decoded(user), decoded(password)) {
            (Some(token), None) if token.len() >= MIN_TOKEN && token_file.is_none() => (None, Some(token)),
            both => both,
        };
        if url.scheme() == "http" && (password.is_some() || token_file.is_some()) {
            output::warn("over HTTP, the token is not encrypted: use HTTPS");
        }
        Ok(Self { url: location, user, password, token_file })
    }

    /// Runs Git in a directory, and returns its output.
    pub(super) async fn git(&self, directory: &Path, arguments: &[&str]) -> Result<String, Error> {
        let password = self.password()?;
        let mut git = Command::new("git");
        git.args(self.credential_options(password.is_some())).args(arguments).current_dir(directory);
        // A hook that runs this command has these set for its own repository.
        for variable in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"] {
            git.env_remove(variable);
        }
        git.env("WARREN_GIT_USER", self.user.as_deref().unwrap_or(DEFAULT_USER));
        git.env("WARREN_GIT_PASSWORD", password.as_deref().unwrap_or_default());
        git.env("GIT_HTTP_LOW_SPEED_LIMIT", "1").env("GIT_HTTP_LOW_SPEED_TIME", MAX_SILENCE);
        git.env("GIT_TERMINAL_PROMPT", "0").stdin(Stdio::null()).kill_on_drop(true);

        let failed = |why: String| Error::Git(format!("git {} failed for {}: {why}", arguments[0], self.url));
        let output = match tokio::time::timeout(TIMEOUT, git.output()).await {
            Ok(output) => output.map_err(|error| Error::Git(format!("cannot run git: {error}")))?,
            Err(_) => return Err(failed(format!("no answer in {} s", TIMEOUT.as_secs()))),
        };
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let mut why = String::from_utf8_lossy(&output.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
        // Git prints no password, but a server's answer may.
        if let Some(token) = password.as_ref().filter(|token| token.len() >= MIN_TOKEN) {
            why = why.replace(token, "(hidden)");
        }
        Err(failed(why))
    }

    /// Reads the file anew each time, so that a token can be replaced.
    fn password(&self) -> Result<Option<String>, Error> {
        let Some(path) = &self.token_file else { return Ok(self.password.clone()) };
        let text = input::text_of(path.clone(), |path| input::read(path, warren_input::MAX_FILE));
        Ok(Some(text.map_err(|error| Error::Git(error.to_string()))?.trim().to_owned()))
    }

    /// Returns the options that give Git the credentials for this server, and for no other that a submodule may name.
    fn credential_options(&self, has_password: bool) -> Vec<String> {
        if !has_password && self.user.is_none() {
            return Vec::new();
        }
        let server = self.url.split('/').take(3).collect::<Vec<_>>().join("/");
        let key = format!("credential.{server}.helper");
        // An empty value removes the user's own helpers, which would store the token.
        let helpers = if has_password { &["", HELPER][..] } else { &[HELPER] };
        helpers.iter().flat_map(|helper| ["-c".to_owned(), format!("{key}={helper}")]).collect()
    }
}

/// Parses a URL, and refuses one whose password could be shown or stored. `None` for a path, or for `HOST:PATH`.
fn parse(text: &str) -> Result<Option<Url>, Error> {
    const NEEDS_HTTPS: &str = "a URL with a password must begin with https://";
    const ENCODE: &str = "percent-encode the password, like / as %2F, or use --token-file";
    if text.starts_with(['/', '.']) || text.starts_with("file://") {
        return Ok(None);
    }
    if !text.contains("://") {
        let has_password = text.rsplit_once('@').is_some_and(|(credentials, _)| credentials.contains(':'));
        return if has_password { Err(Error::Usage(NEEDS_HTTPS.to_owned())) } else { Ok(None) };
    }
    let url = Url::parse(text).map_err(|error| Error::Usage(format!("the URL is invalid ({error}): {ENCODE}")))?;
    // A `/`, `?` or `#` in a password ends the host early.
    if url[Position::BeforeHost..].contains('@') {
        return Err(Error::Usage(format!("the URL has an @ after its host: {ENCODE}")));
    }
    if url.password().is_some() && !matches!(url.scheme(), "http" | "https") {
        return Err(Error::Usage(NEEDS_HTTPS.to_owned()));
    }
    Ok(Some(url))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_taken_out_of_a_url() {
        for (url, user, password) in [
            ("https://git.example.com/a/shop.git", None, None),
            ("https://ada@git.example.com/a/shop.git", Some("ada"), None),
            ("https://a-token-of-some-length@git.example.com/a/shop.git", None, Some("a-token-of-some-length")),
            ("https://ci:a%40b@git.example.com/a/shop.git", Some("ci"), Some("a@b")),
            ("https://ci:a%2Fb@c:d@git.example.com/a/shop.git", Some("ci"), Some("a/b@c:d")),
        ] {
            let remote = GitRemote::new(url, None).expect("valid");
            assert_eq!(remote.url, "https://git.example.com/a/shop.git");
            assert_eq!((remote.user.as_deref(), remote.password.as_deref()), (user, password));
        }
        let url = "https://git.example.com:443/a/bücher.git";
        for url in [url, "git@git.example.com:a/shop.git", "ssh://git@git.example.com:2222/a/shop.git"] {
            assert_eq!(GitRemote::new(url, None).expect("valid").url, url);
        }
        for url in [
            "htp://ada:secret@git.example.com/shop.git",
            "https://git.example.com/shop.git?token=secret",
            "https://ada:a/secret@git.example.com/shop.git",
            "https://ada:12/secret@git.example.com/shop.git",
            "https://ada:#secret@git.example.com/shop.git",
            "ada:secret@git.example.com:3000/shop.git",
            "https:/ada:secret@git.example.com/shop.git",
            "htps://ada:/secret@git.example.com/shop.git",
        ] {
            assert!(GitRemote::new(url, None).is_err_and(|error| !error.to_string().contains("secret")), "{url}");
        }
    }
}
