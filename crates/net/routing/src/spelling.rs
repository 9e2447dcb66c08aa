//! The spellings of one path.
//!
//! Rules match a path's [normal form](super::normalize). Servers differ from that in both directions: some decode nothing,
//! and others also ignore case and a final slash. Neither may let a request past the rule that guards its path.

use std::borrow::Cow;

use super::{Match, PathKind, lenient};

/// Returns the spelling of a request's path that its container gets: as much of the client's as `is_same` accepts.
/// Applications sign and compare paths byte by byte.
///
/// `normal` is the normal form of `sent`, and has selected the rule with the path `rule`. `is_same` tells whether another
/// spelling would select that rule too, if it were not decoded.
pub fn forwarded<'a>(sent: &'a str, normal: &'a str, rule: &str, is_same: impl Fn(&str) -> bool) -> Cow<'a, str> {
    if sent == normal || is_same(sent) {
        return Cow::Borrowed(sent);
    }
    // The normal form has the same segments: it decodes no slash.
    let matched = rule.trim_end_matches('/').split('/').count();
    let mixed = Vec::from_iter(normal.split('/').take(matched).chain(sent.split('/').skip(matched))).join("/");
    if is_same(&mixed) { Cow::Owned(mixed) } else { Cow::Borrowed(normal) }
}

/// Whether a path has a letter or a digit in percent-encoding, which no usual client sends.
#[must_use]
pub fn is_disguised(path: &str) -> bool {
    let is_alphanumeric = |hex: &str| u8::from_str_radix(hex, 16).is_ok_and(|byte| byte.is_ascii_alphanumeric());
    path.split('%').skip(1).filter_map(|rest| rest.get(..2)).any(is_alphanumeric)
}

/// Returns a normalized path as the most tolerant servers compare it: decoded, in lower case, and without a final slash.
#[must_use]
pub fn folded(path: &str) -> String {
    let lenient = lenient(path);
    let decoded = percent_encoding::percent_decode_str(lenient.as_deref().unwrap_or(path)).decode_utf8_lossy();
    let mut folded = decoded.to_lowercase();
    folded.truncate(folded.trim_end_matches('/').len().max(1));
    folded
}

impl Match {
    /// Returns the same rule for [`folded`] paths.
    #[must_use]
    pub fn folded(&self) -> Self {
        let path = if self.kind == PathKind::Pattern { format!("(?i){}", self.path) } else { folded(&self.path) };
        Self { path, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{is_below, normalize};

    #[test]
    fn only_what_a_rule_has_matched_loses_the_clients_spelling() {
        for (rule, sent, expected) in [
            ("/", "/%7Ebob/a%2fb", "/%7Ebob/a%2fb"),
            ("/files", "/files/caf%c3%a9.pdf", "/files/caf%c3%a9.pdf"),
            ("/files/", "/%66iles/caf%c3%a9/", "/files/caf%c3%a9/"),
        ] {
            let normal = normalize(sent).expect("a path");
            assert_eq!(forwarded(sent, &normal, rule, |path| is_below(path, rule.trim_end_matches('/'))), expected);
        }
    }
}
