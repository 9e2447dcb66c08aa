//! Names of secrets and configs.

/// Returns whether a name is valid for a secret or config: 1 to 64 letters, digits, `.`, `_` and `-`, starting with a
/// letter or digit. Such a name is a safe file name: it cannot lead out of a directory.
#[must_use]
pub fn secret_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=64).contains(&name.len())
        && name.bytes().all(allowed)
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_names_cannot_contain_paths() {
        for name in ["a", "db-password", "tls.key", "A_1"] {
            assert!(secret_name(name), "{name}");
        }
        for name in ["", ".", "..", "../a", "a/b", ".hidden", "-a", "a b", "a\0", &"a".repeat(65)] {
            assert!(!secret_name(name), "{name}");
        }
    }
}
