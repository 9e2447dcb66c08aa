//! Paths as text, without a look at any file.

use std::path::{Component, Path, PathBuf};

/// Returns the normal form of a path in a container or an image, where a relative one begins at the root.
#[must_use]
pub fn from_root(path: impl AsRef<Path>) -> PathBuf {
    normalize(&Path::new("/").join(path))
}

/// Removes `.`, `..` and repeated or trailing slashes. A relative path keeps the `..` that lead out of it.
#[must_use]
pub fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir if normal.has_root() || normal.file_name().is_some() => _ = normal.pop(),
            _ => normal.push(component),
        }
    }
    normal
}

/// Returns whether a path is absolute and normalized: no empty, `.` or `..` component, no trailing slash (except in
/// `/`), no NUL, and at most 4095 bytes (PATH_MAX without its NUL).
#[must_use]
pub fn absolute(path: &str) -> bool {
    let Some(rest) = path.strip_prefix('/') else { return false };
    let plain = |component: &str| !component.is_empty() && component != "." && component != "..";
    path.len() < 4096 && !path.contains('\0') && (rest.is_empty() || rest.split('/').all(plain))
}

/// Returns whether a path is `directory` or below it. Both must be normalized as for [`absolute`].
#[must_use]
pub fn inside(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/') || directory == "/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_normalized_absolute_paths_are_accepted() {
        for path in ["/", "/a", "/a/b.c/..d"] {
            assert!(absolute(path), "{path}");
        }
        for path in ["", "a", "/a/", "/a//b", "/a/../b", "/./a", "/a\0b", &format!("/{}", "a".repeat(4095))] {
            assert!(!absolute(path), "{path}");
        }
        assert!(inside("/proc/sys", "/proc") && inside("/proc", "/proc") && inside("/x", "/"));
        assert!(!inside("/process", "/proc") && !inside("/", "/proc"));
    }
}
