//! Gives restic the location of a repository, and its credentials.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;
use warren_proto::v1;

use crate::error::Error;

/// The variables of this process that restic gets.
const INHERITED: [&str; 12] = [
    "PATH",
    "HOME",
    "TMPDIR",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "GOMAXPROCS",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
];
/// Without these, restic would ask the machine's metadata service for keys.
const S3_KEYS: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];

const DIRECTORY: &str = "/dev/shm";
const PREFIX: &str = "warren-restic-";

/// The credentials of a repository, as private files in memory.
#[derive(Debug)]
pub(crate) struct Access {
    pub(crate) repository: v1::BackupRepository,
    files: TempDir,
    /// Tells other processes that the files are in use.
    _lock: File,
    cache: Option<PathBuf>,
}

/// Checks the form of a repository's URL and credentials.
fn check_access(repository: &v1::BackupRepository) -> Result<(), Error> {
    let v1::BackupRepository { url, env, password, .. } = repository;
    let invalid = |why: &str| Err(Error::Invalid(why.to_owned()));
    let Some(allowed) = warren_spec::repository_variables(url) else {
        return invalid("its URL must be an absolute path, or begin with s3:, sftp: or rest:");
    };
    if let Some(name) = env.keys().find(|name| !allowed.contains(&name.as_str())) {
        return invalid(&format!("the variable {name} does not apply to this repository"));
    }
    if url.starts_with("s3:") && S3_KEYS.iter().any(|name| env.get(*name).is_none_or(String::is_empty)) {
        return invalid("S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY: set them, or use --env-file");
    }
    if url.starts_with("sftp:") && ssh_destination(url).is_none() {
        return invalid("write the repository as sftp:USER@HOST:PATH or sftp://USER@HOST:PORT/PATH");
    }
    if password.trim().is_empty() { invalid("the password is empty") } else { Ok(()) }
}

/// Returns a repository's URL without its password.
#[must_use]
pub fn public_url(url: &str) -> String {
    password_in(url).map_or_else(|| url.to_owned(), |password| url.replacen(&format!(":{password}@"), "@", 1))
}

/// Deletes the credentials of processes that were killed while they used a repository.
pub fn remove_abandoned_credentials() {
    let entries = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX)) {
        // A new one is locked before it has files.
        let path = entry.path();
        if path.join("url").exists() && File::open(path.join(".")).is_ok_and(|files| files.try_lock().is_ok()) {
            let _ = fs::remove_dir_all(path);
        }
    }
}

fn password_in(url: &str) -> Option<&str> {
    let (user_and_password, _) = url.split_once("://")?.1.rsplit_once('@')?;
    Some(user_and_password.split_once(':')?.1)
}

/// Returns the server of an SFTP repository as an argument for ssh, unless that could be taken for something else.
fn ssh_destination(url: &str) -> Option<String> {
    let (scheme, (server, _)) = match url.strip_prefix("sftp://") {
        Some(rest) => ("ssh://", rest.split_once('/')?),
        None => ("", url.strip_prefix("sftp:")?.split_once(':')?),
    };
    let is_plain =
        |part: &str| !part.starts_with('-') && part.chars().all(|c| c.is_ascii_alphanumeric() || "-._:[]".contains(c));
    (server.split('@').all(is_plain) && password_in(url).is_none()).then(|| format!("{scheme}{server}"))
}

impl Access {
    pub(crate) fn new(repository: v1::BackupRepository, cache: Option<&Path>) -> Result<Self, Error> {
        check_access(&repository)?;
        let mut builder = tempfile::Builder::new();
        builder.prefix(PREFIX).permissions(Permissions::from_mode(0o700));
        let files = builder.tempdir_in(DIRECTORY).or_else(|_| builder.tempdir())?;
        let lock = File::open(&files)?;
        lock.lock()?;
        Ok(Self { repository, files, _lock: lock, cache: cache.map(std::path::absolute).transpose()? })
    }

    /// Stores a text, and returns its path.
    pub(crate) fn file(&self, name: &str, text: &str) -> io::Result<String> {
        let path = self.files.path().join(name);
        // ssh needs the last line of a key to end, and its file to be private.
        fs::write(&path, format!("{}\n", text.trim()))?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        Ok(path.display().to_string())
    }

    /// Returns a call of restic for the repository.
    pub(crate) fn command(&self) -> io::Result<Command> {
        let repository = &self.repository;
        let mut command = Command::new("restic");
        command
            .env_clear()
            .envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
            .envs(&repository.env)
            .env("RESTIC_REPOSITORY_FILE", self.file("url", &repository.url)?)
            .env("RESTIC_PASSWORD_FILE", self.file("password", &repository.password)?)
            .env("RESTIC_KEY_HINT", &repository.key_id);
        match &self.cache {
            Some(cache) => command.arg("--cache-dir").arg(cache).arg("--cleanup-cache"),
            None => command.arg("--no-cache"),
        };
        if !repository.ca_certificates.is_empty() {
            command.args(["--cacert", &self.file("ca", &repository.ca_certificates)?]);
        }
        if let Some(destination) = ssh_destination(&repository.url) {
            command.args(["--option", &format!("sftp.command={} {destination} -s sftp", self.ssh()?)]);
        }
        Ok(command)
    }

    fn ssh(&self) -> io::Result<String> {
        let v1::BackupRepository { ssh_key, ssh_known_hosts, .. } = &self.repository;
        let mut ssh = "ssh -o BatchMode=yes -o ConnectTimeout=20 -o ServerAliveInterval=30".to_owned();
        if !ssh_key.is_empty() {
            ssh += &format!(" -o IdentitiesOnly=yes -i {}", self.file("identity", ssh_key)?);
        }
        if !ssh_known_hosts.is_empty() {
            ssh += &format!(" -o UserKnownHostsFile={}", self.file("known_hosts", ssh_known_hosts)?);
        }
        Ok(ssh)
    }

    /// Removes the storage's credentials from a line of output.
    pub(crate) fn redact(&self, line: &str) -> String {
        /// A shorter key could be a word of the message, by which errors are told apart.
        const MIN_KEY: usize = 8;
        let mut line = line.to_owned();
        if let Some(password) = password_in(&self.repository.url) {
            line = line.replace(&format!(":{password}@"), "@");
        }
        let keys = S3_KEYS.iter().filter_map(|name| self.repository.env.get(*name));
        keys.filter(|key| key.len() >= MIN_KEY).fold(line, |line, key| line.replace(key, "(hidden)"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repository(url: &str) -> v1::BackupRepository {
        v1::BackupRepository { url: url.to_owned(), password: "secret".to_owned(), ..Default::default() }
    }

    #[test]
    fn a_repository_cannot_name_a_program() {
        for url in ["/srv/backup", "sftp:me@nas:backup", "sftp://me@[::1]:23//srv", "rest:https://me:pw@nas/"] {
            check_access(&repository(url)).expect(url);
        }
        for url in ["backup", "rclone:x:y", "sftp:-oProxyCommand=x:y", "sftp:-F:y", "sftp:a b:c", "s3:host/keyless"] {
            check_access(&repository(url)).expect_err(url);
        }
        let env = [("RESTIC_PASSWORD_COMMAND".to_owned(), "id".to_owned())].into();
        check_access(&v1::BackupRepository { env, ..repository("/srv") }).expect_err("a command");
    }

    #[test]
    fn a_password_in_the_url_is_never_shown() {
        let url = "rest:https://me:p@ss/word@nas:8000/x";
        let access = Access::new(repository(url), None).expect("valid");
        assert_eq!([public_url(url), access.redact(url)], ["rest:https://me@nas:8000/x"; 2]);
        assert!(!format!("{:?}", access.command()).contains("p@ss"));
    }
}
