//! Hides secrets in what containers have written, before Warren quotes or stores it (ADR 74). No I/O.
//!
//! A [`Mask`] finds them in two ways:
//!
//! - by value, if it was made from them: as they are, escaped for a URL, JSON or HTML, and in base64;
//! - by form, for any text: a password in a URL, a value after `password=` or `Bearer`, and the like.
//!
//! A text must be masked before it is shortened. Half a secret has neither its value nor its form.

mod escapes;
mod forms;
mod spellings;
#[cfg(test)]
mod tests;

use std::ops::Range;

use self::spellings::Spellings;

/// What stands in place of a secret.
const HIDDEN: &[u8] = b"(hidden)";

/// Hides secrets in texts. The default knows no values, and finds credentials by their form alone.
#[derive(Default)]
pub struct Mask(Spellings);

impl std::fmt::Debug for Mask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mask").finish_non_exhaustive()
    }
}

impl Mask {
    /// Creates a mask for the values of some secrets.
    pub fn new(secrets: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        Self(Spellings::new(secrets))
    }

    /// Returns a text with `(hidden)` in place of each secret.
    #[must_use]
    pub fn apply(&self, text: &[u8]) -> Vec<u8> {
        let mut secrets = self.values_in(text);
        secrets.extend(forms::credentials_in(text));
        secrets.sort_by_key(|secret| secret.start);

        let mut masked = Vec::with_capacity(text.len());
        // Secrets that overlap or touch become one.
        let mut hidden_until = None;
        for secret in secrets {
            if hidden_until.is_none_or(|end| end < secret.start) {
                masked.extend_from_slice(&text[hidden_until.unwrap_or(0)..secret.start]);
                masked.extend_from_slice(HIDDEN);
            }
            hidden_until = hidden_until.max(Some(secret.end));
        }
        masked.extend_from_slice(&text[hidden_until.unwrap_or(0)..]);
        masked
    }

    /// Like [`Self::apply`], for a string.
    #[must_use]
    pub fn apply_to_str(&self, text: &str) -> String {
        String::from_utf8_lossy(&self.apply(text.as_bytes())).into_owned()
    }

    /// Returns where a text has the values of this mask's secrets, in any spelling.
    #[must_use]
    pub fn values_in(&self, text: &[u8]) -> Vec<Range<usize>> {
        let mut found = self.0.find(text);
        if !self.0.is_empty() {
            for unescaped in escapes::readings(text) {
                found.extend(self.0.find(&unescaped.text).into_iter().map(|range| unescaped.source_of(range)));
            }
        }
        found
    }
}

/// Returns the secrets among environment variables: the values of those like `DB_PASSWORD`, and credentials within the
/// others, like the password in `DATABASE_URL`.
pub fn secrets_in_env(variables: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> Vec<Vec<u8>> {
    let mut secrets = Vec::new();
    for (name, value) in variables {
        let value = value.as_ref().as_bytes();
        if forms::is_secret_variable(name.as_ref(), value) {
            secrets.push(value.to_vec());
        } else {
            secrets.extend(forms::credentials_in(value).into_iter().map(|found| value[found].to_vec()));
        }
    }
    secrets
}
