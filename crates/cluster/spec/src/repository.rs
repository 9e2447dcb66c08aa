//! The kinds of restic repositories, and the variables that each may get.
//!
//! Nodes run restic as root, so nothing here may name a program or a file to run: that rules out `rclone:`.

const SCHEMES: [(&str, &[&str]); 4] = [
    ("s3:", &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_DEFAULT_REGION"]),
    ("rest:", &[]),
    ("sftp:", &[]),
    ("/", &[]),
];

/// Returns the names of the variables with the credentials for a repository; `None` if its kind is not supported.
#[must_use]
pub fn repository_variables(url: &str) -> Option<&'static [&'static str]> {
    SCHEMES.iter().find(|(scheme, _)| url.starts_with(scheme)).map(|(_, variables)| *variables)
}
