//! The location and the credentials of a restic repository.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use clap::Args;
use warren_proto::v1;

use crate::{
    content::input::{self, text_of},
    error::Error,
};

/// Maximum size of each file, in bytes.
const MAX_FILE: usize = 512 << 10;

#[derive(Args, Debug)]
pub(crate) struct RepositoryArguments {
    /// The restic repository: s3:HOST/BUCKET, sftp:USER@HOST:PATH, rest:URL, or a directory that all machines share.
    #[arg(long, value_name = "URL", requires = "password_file")]
    repository: Option<String>,
    /// File with the repository's password, or - for standard input.
    #[arg(long, value_name = "FILE", requires = "repository")]
    password_file: Option<PathBuf>,
    /// File with lines AWS_ACCESS_KEY_ID=..., AWS_SECRET_ACCESS_KEY=... and optionally AWS_DEFAULT_REGION=... [default:
    /// these variables]
    #[arg(long, value_name = "FILE", requires = "repository")]
    env_file: Option<PathBuf>,
    /// PEM file with the CA of an S3 or REST server [default: the system's CAs]
    #[arg(long, value_name = "FILE", requires = "repository")]
    ca_file: Option<PathBuf>,
    /// Private key for SFTP, without a passphrase [default: root's on each machine]
    #[arg(long, value_name = "FILE", requires = "repository")]
    ssh_key_file: Option<PathBuf>,
    /// The SFTP server's keys, as from ssh-keyscan [default: root's known hosts on each machine]
    #[arg(long, value_name = "FILE", requires = "repository")]
    ssh_known_hosts_file: Option<PathBuf>,
}

impl RepositoryArguments {
    /// Reads the files, if a repository was given.
    pub(crate) fn read(self) -> Result<Option<v1::BackupRepository>, Error> {
        let Some(url) = self.repository else { return Ok(None) };
        let url = url.strip_prefix("local:").map_or_else(|| url.clone(), str::to_owned);
        let text = |path: Option<PathBuf>| {
            path.map_or(Ok(String::new()), |path| text_of(path, |path| input::read(path, MAX_FILE)))
        };
        let lines = |path| text(path).map(|text| text.replace("\r\n", "\n"));

        let names = warren_spec::repository_variables(&url).unwrap_or_default();
        let mut env = match self.env_file {
            Some(path) => variables(&path, &text(Some(path.clone()))?)?,
            None => names.iter().filter_map(|name| Some(((*name).to_owned(), std::env::var(name).ok()?))).collect(),
        };
        // A file for restic by hand has its other variables too.
        env.retain(|name, _| {
            !["RESTIC_REPOSITORY", "RESTIC_PASSWORD", "RESTIC_PASSWORD_FILE"].contains(&name.as_str())
        });
        Ok(Some(v1::BackupRepository {
            url,
            password: text(self.password_file)?,
            env,
            ca_certificates: self
                .ca_file
                .map(|path| text_of(path, warren_input::read_pem))
                .transpose()?
                .unwrap_or_default(),
            ssh_key: lines(self.ssh_key_file)?,
            ssh_known_hosts: lines(self.ssh_known_hosts_file)?,
            key_id: String::new(),
        }))
    }
}

/// Parses lines like `export NAME="VALUE"`. Errors never quote them.
fn variables(path: &Path, text: &str) -> Result<BTreeMap<String, String>, Error> {
    let mut found = BTreeMap::new();
    for (number, line) in
        (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
    {
        let (name, value) = line
            .trim_start_matches("export ")
            .split_once('=')
            .ok_or_else(|| Error::Usage(format!("{}:{number}: expected NAME=VALUE", path.display())))?;
        found.insert(name.trim().to_owned(), value_of(value).to_owned());
    }
    // Other tools prefer this name, which restic does not know.
    if let Some(region) = found.remove("AWS_REGION") {
        found.entry("AWS_DEFAULT_REGION".to_owned()).or_insert(region);
    }
    Ok(found)
}

/// Returns a value without its quotes, and without a comment after a blank. Nothing is expanded: keys may contain `$`.
fn value_of(text: &str) -> &str {
    let comments = text.match_indices('#').map(|(at, _)| at).filter(|at| text[..*at].ends_with([' ', '\t']));
    let mut candidates = comments.chain([text.len()]).map(|end| text[..end].trim());
    candidates.clone().find_map(unquoted).or(candidates.next()).unwrap_or_default()
}

fn unquoted(text: &str) -> Option<&str> {
    ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_are_no_part_of_a_key() {
        for (line, value) in [("K=a#b$c # note", "a#b$c"), ("export K=\"a #b\"\t# \"old\"", "a #b"), ("K= # none", "")]
        {
            assert_eq!(variables(Path::new(""), line).expect("valid")["K"], value);
        }
    }
}
