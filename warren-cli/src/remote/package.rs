//! Finds the package for a machine, and checks it against the SHA256SUMS beside it.
//!
//! This computer downloads it, with the system's `curl`: a machine at the edge may reach no other server.

use std::{path::Path, process::Stdio};

use tokio::process::Command;

use crate::output;

const CHECKSUMS: &str = "SHA256SUMS";

/// The architectures, as `uname` and rpm name them, and as Debian does.
const ARCHITECTURES: [(&str, &str); 2] = [("x86_64", "amd64"), ("aarch64", "arm64")];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PackageFormat {
    Deb,
    Rpm,
}

/// A package whose checksum is right.
pub(super) struct Package {
    pub(super) name: String,
    pub(super) format: PackageFormat,
    pub(super) content: Vec<u8>,
}

impl PackageFormat {
    fn extension(self) -> &'static str {
        match self {
            Self::Deb => ".deb",
            Self::Rpm => ".rpm",
        }
    }

    /// Returns how the name of a package ends, for an architecture of [`ARCHITECTURES`].
    fn ending(self, (machine, debian): (&str, &str)) -> String {
        match self {
            Self::Deb => format!("_{debian}.deb"),
            Self::Rpm => format!(".{machine}.rpm"),
        }
    }
}

impl Package {
    /// `source` is a file, a directory, or the URL of either. The error is a sentence.
    pub(super) async fn fetch(source: &str, format: PackageFormat, architecture: &str) -> Result<Self, String> {
        let is_file =
            [".deb", ".rpm"].iter().any(|extension| source.ends_with(extension)) || Path::new(source).is_file();
        let (directory, named) = match source.rsplit_once('/') {
            _ if !is_file => (source.trim_end_matches('/'), None),
            Some((directory, name)) => (directory, Some(name)),
            None => (".", Some(source)),
        };
        // Anywhere in the URL, because a password may have a slash.
        if source.contains("://") && source.contains('@') {
            return Err("the package's URL has credentials, which others could see: put them in ~/.netrc, and write any other @ as %40".to_owned());
        }
        if source.starts_with("http://") {
            output::warn("over HTTP, the checksum does not show that the package is genuine: use HTTPS");
        }

        let sums = read(&format!("{directory}/{CHECKSUMS}")).await?;
        let sums = String::from_utf8_lossy(&sums);
        let (name, expected) = select(&sums, named, format, architecture).map_err(|why| format!("{source} {why}"))?;
        let content = read(&format!("{directory}/{name}")).await?;
        if !warren_image::digest(&content).eq_ignore_ascii_case(&format!("sha256:{expected}")) {
            return Err(format!("{directory}/{name} does not have the checksum in {CHECKSUMS}: fetch both again"));
        }
        Ok(Self { name: name.to_owned(), format, content })
    }
}

/// Returns the name and the checksum of the package that is `named`, or else of the only one that fits. The error is the
/// rest of a sentence about the source.
fn select<'a>(
    sums: &'a str,
    named: Option<&str>,
    format: PackageFormat,
    architecture: &str,
) -> Result<(&'a str, &'a str), String> {
    // `*` marks the binary mode of sha256sum.
    let mut listed = sums.trim_start_matches('\u{feff}').lines().filter_map(|line| {
        let (checksum, name) = line.split_once(' ')?;
        Some((name.trim().trim_start_matches('*').trim_start_matches("./"), checksum))
    });
    let (own, others): (Vec<_>, Vec<_>) = ARCHITECTURES.into_iter().partition(|(machine, _)| *machine == architecture);
    let is_for = |architectures: &[(&str, &str)], name: &str| {
        architectures.iter().any(|architecture| name.ends_with(&format.ending(*architecture)))
    };
    let wanted = format!("{} for {architecture}", format.extension());

    if let Some(named) = named {
        // A package may have been renamed. If that hides its architecture, the package manager checks it.
        if !named.ends_with(format.extension()) || is_for(&others, named) {
            return Err(format!("does not fit: the machine needs a {wanted}"));
        }
        return listed.find(|(name, _)| *name == named).ok_or_else(|| format!("is not listed in {CHECKSUMS}"));
    }
    match listed.filter(|(name, _)| name.starts_with("warren") && is_for(&own, name)).collect::<Vec<_>>()[..] {
        [only] => Ok(only),
        [] => Err(format!("has no {wanted} in its {CHECKSUMS}")),
        _ => Err(format!("has more than one {wanted}: name the file")),
    }
}

async fn read(location: &str) -> Result<Vec<u8>, String> {
    if !location.starts_with("https://") && !location.starts_with("http://") {
        return tokio::fs::read(location).await.map_err(|error| format!("cannot read {location}: {error}"));
    }
    let mut curl = Command::new("curl");
    curl.args([
        "--fail",
        "--silent",
        "--show-error",
        "--location",
        "--netrc-optional",
        "--globoff",
        "--proto-redir",
        "=https",
    ]);
    curl.args(["--connect-timeout", "30", "--speed-time", "60", "--url", location]).stdin(Stdio::null());
    let output = curl.output().await.map_err(|error| format!("cannot run curl to download the package: {error}"))?;
    if !output.status.success() {
        return Err(format!("cannot download {location}: {}", String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(output.stdout)
}

#[cfg(test)]
mod tests {
    use super::{PackageFormat::*, *};

    #[test]
    fn the_package_is_chosen_by_format_and_architecture() {
        let sums =
            "1  warren_0.3.0_amd64.deb\r\n2 *warren_0.3.0_arm64.deb\n3  ./warren-0.3.0-1.x86_64.rpm\n4  my.deb\n";
        let checksum = |named, format, architecture| select(sums, named, format, architecture).map(|(_, sum)| sum);
        assert_eq!(checksum(None, Deb, "x86_64"), Ok("1"));
        assert_eq!(checksum(None, Deb, "aarch64"), Ok("2"));
        assert_eq!(checksum(None, Rpm, "x86_64"), Ok("3"));
        assert_eq!(checksum(Some("my.deb"), Deb, "aarch64"), Ok("4"));

        let why = |named, format| checksum(named, format, "aarch64").expect_err("none fits");
        assert_eq!(why(None, Rpm), "has no .rpm for aarch64 in its SHA256SUMS");
        assert_eq!(why(Some("warren_0.3.0_amd64.deb"), Deb), "does not fit: the machine needs a .deb for aarch64");
        assert_eq!(why(Some("other.deb"), Deb), "is not listed in SHA256SUMS");
    }
}
