//! Runs scripts as root on another machine, with the system's `ssh`: keys, agents, jump hosts and known hosts are the user's.
//!
//! The user's login shell, which may be any, sees only fixed commands. Scripts and their variables go through standard
//! input, so no token is in a list of processes, and no name is ever parsed as shell.

use std::process::{Output, Stdio};

use tempfile::TempDir;
use tokio::{io::AsyncWriteExt as _, process::Command};

use crate::{
    error::Error,
    output::{printable, progress::TransferMeter, terminal},
};

/// The exit code of `ssh` when it has no connection.
const NO_CONNECTION: i32 = 255;

/// Printed before each script. What precedes it is from the user's login files.
const BEGINNING: &str = "warren:beginning";

/// One connection, which all commands share: a password or a key's touch is asked for once.
pub(super) struct SshSession {
    /// As the user has written it.
    destination: String,
    /// Has the connection's socket.
    directory: TempDir,
    privilege: Privilege,
}

/// How the user becomes root.
enum Privilege {
    IsRoot,
    Sudo,
    SudoWithPassword(String),
}

impl SshSession {
    pub(super) async fn open(destination: &str) -> Result<Self, Error> {
        // The path of a socket is short, and macOS has a long TMPDIR.
        let directory = tempfile::Builder::new().prefix("warren-ssh-").tempdir_in("/tmp")?;
        let mut session = Self { destination: destination.to_owned(), directory, privilege: Privilege::IsRoot };

        // The connection outlives this command, and would keep a pipe open. So ssh itself says what is wrong.
        let mut first = session.ssh(&[], "true");
        let status = first.stdin(Stdio::null()).stdout(Stdio::null()).status().await;
        let status = status.map_err(|error| session.error(format!("cannot run ssh: {error}")))?;
        if matches!(status.code(), Some(NO_CONNECTION) | None) {
            return Err(Error::NoSsh { destination: destination.to_owned() });
        }
        session.become_root().await?;
        Ok(session)
    }

    pub(super) fn destination(&self) -> &str {
        &self.destination
    }

    pub(super) fn error(&self, why: String) -> Error {
        Error::Machine { destination: self.destination.clone(), why }
    }

    /// Returns the host that ssh connects to, after the user's configuration.
    pub(super) async fn host(&self) -> Result<String, Error> {
        let settings = self.ssh(&["-G"], "true").output().await?.stdout;
        let settings = String::from_utf8_lossy(&settings);
        let host = settings.lines().find_map(|line| line.strip_prefix("hostname "));
        host.map(str::to_owned).ok_or_else(|| self.error("`ssh -G` has not named its host".to_owned()))
    }

    /// Runs a script with these variables, and returns its output.
    pub(super) async fn run(&self, script: &str, variables: &[(&str, &str)]) -> Result<String, Error> {
        let output = self.exchange("sh", program(script, variables).as_bytes(), |_| {}).await?;
        let greeting = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        let is_direct = matches!(self.privilege, Privilege::IsRoot) && output.status.code() != Some(NO_CONNECTION);
        if is_direct && !greeting.is_empty() && !greeting.contains(BEGINNING) {
            // Cloud images give root's keys a fixed command, which names the user to log in as.
            return Err(self.error(format!("it runs no command for this user, and says: {}", printable(&greeting))));
        }
        let printed = self.printed(output)?;
        Ok(printed.split_once(BEGINNING).map_or("", |(_, own)| own.trim()).to_owned())
    }

    /// Writes a file into a new directory. Both names must be plain words.
    pub(super) async fn upload(&self, content: &[u8], directory: &str, file: &str) -> Result<(), Error> {
        let mut meter = TransferMeter::new(Some(content.len() as u64));
        let command = format!("sh -c 'mkdir -m 755 {directory} && cat >{directory}/{file}'");
        let output = self.exchange(&command, content, |sent| meter.show(sent)).await?;
        self.printed(output).map(drop)
    }

    async fn become_root(&mut self) -> Result<(), Error> {
        if self.run("id -u", &[]).await? == "0" {
            return Ok(());
        }
        if self.run("command -v sudo", &[]).await.is_err() {
            return Err(self.error("the user is not root, and sudo is not installed: connect as root".to_owned()));
        }
        self.privilege = Privilege::Sudo;
        if self.run("true", &[]).await.is_ok() {
            return Ok(());
        }
        if !terminal::is_input() {
            let why = "sudo needs a password, or is not allowed: run this at a terminal, or connect as root";
            return Err(self.error(why.to_owned()));
        }
        let password = terminal::read_password(&format!("password for sudo on {}: ", self.destination))?;
        self.privilege = Privilege::SudoWithPassword(password);
        // Without further input, which sudo would take for further attempts.
        self.printed(self.exchange("true", &[], |_| {}).await?).map(drop)
    }

    /// Runs a command as root, and reports how many bytes of its input have been sent.
    async fn exchange(&self, command: &str, input: &[u8], mut progress: impl FnMut(u64)) -> Result<Output, Error> {
        let (sudo, first_line) = match &self.privilege {
            Privilege::IsRoot => ("", String::new()),
            Privilege::Sudo => ("sudo -n ", String::new()),
            // With -k, sudo always reads the password, which thus never reaches the command.
            Privilege::SudoWithPassword(password) => ("sudo -k -S -p '' ", format!("{password}\n")),
        };
        let mut ssh = self.ssh(&[], &format!("{sudo}{command}"));
        let mut child = ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let stdin = child.stdin.take();
        let send = async {
            let (mut stdin, mut sent) = (stdin?, 0);
            stdin.write_all(first_line.as_bytes()).await.ok()?;
            for chunk in input.chunks(1 << 16) {
                stdin.write_all(chunk).await.ok()?;
                sent += chunk.len() as u64;
                progress(sent);
            }
            Some(())
        };
        // A command that does not read all its input has failed, and its output says why.
        Ok(tokio::join!(send, child.wait_with_output()).1?)
    }

    fn printed(&self, output: Output) -> Result<String, Error> {
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        let why = stderr.trim().trim_start_matches("error: ");
        Err(self.error(match output.status.code() {
            Some(NO_CONNECTION) | None => format!("the connection was lost; repeat this command to go on. {why}"),
            Some(code) if why.is_empty() => format!("a command has failed with exit code {code}"),
            Some(_) => why.to_owned(),
        }))
    }

    fn ssh(&self, options: &[&str], command: &str) -> Command {
        let mut ssh = Command::new("ssh");
        ssh.arg("-S").arg(self.directory.path().join("socket")).args(options).arg("-T");
        for option in ["ControlMaster=auto", "ControlPersist=120", "RemoteCommand=none", "ServerAliveInterval=15"] {
            ssh.args(["-o", option]);
        }
        ssh.arg("--").arg(for_ssh(&self.destination)).arg(command);
        ssh
    }
}

impl Drop for SshSession {
    fn drop(&mut self) {
        let mut exit = self.ssh(&["-O", "exit"], "true");
        let _ = exit.as_std_mut().stdin(Stdio::null()).stderr(Stdio::null()).status();
    }
}

/// Returns a destination as ssh takes it, which is `USER@HOST:PORT` only as a URI.
fn for_ssh(destination: &str) -> String {
    let has_port = match destination.rsplit_once(':') {
        Some((host, port)) => port.parse::<u16>().is_ok() && (!host.contains(':') || host.ends_with(']')),
        None => false,
    };
    if has_port && !destination.starts_with("ssh://") { format!("ssh://{destination}") } else { destination.to_owned() }
}

/// Returns the input for `sh`. It reads all of it before it runs any, so a lost connection runs no half of a script.
fn program(script: &str, variables: &[(&str, &str)]) -> String {
    let quoted = |value| shlex::Quoter::new().allow_nul(true).quote(value).expect("only NUL can be refused");
    let assignments: String = variables.iter().map(|(name, value)| format!("{name}={}\n", quoted(value))).collect();
    format!("{{\nPATH=$PATH:/usr/sbin:/sbin\necho {BEGINNING}\n{assignments}{script}\n}} </dev/null\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_stays_text_in_the_shell() {
        let value = "a'b\"; $(exit 1) `false`\n} \\ *";
        let program = program(r#"printf %s "$name""#, &[("name", value)]);
        let output = std::process::Command::new("sh").args(["-c", &program]).output().expect("a shell");
        assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{BEGINNING}\n{value}"));
    }

    #[test]
    fn a_destination_may_have_a_port() {
        for (given, passed) in [
            ("me@host", "me@host"),
            ("me@host:2222", "ssh://me@host:2222"),
            ("me@2001:db8::1", "me@2001:db8::1"),
            ("me@[2001:db8::1]:22", "ssh://me@[2001:db8::1]:22"),
            ("ssh://host:22", "ssh://host:22"),
        ] {
            assert_eq!(for_ssh(given), passed);
        }
    }
}
