//! Names of CPU architectures.

/// Returns the name that most images use for a CPU architecture, given that name or the kernel's.
#[must_use]
pub fn architecture(name: &str) -> &str {
    match name {
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        "i386" | "i486" | "i586" | "i686" => "386",
        "armhf" | "armel" => "arm",
        other => other,
    }
}
