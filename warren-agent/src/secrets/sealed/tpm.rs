//! Encrypts data with the machine's TPM through `systemd-creds`, which supports the various kinds of TPM. Only the same
//! machine can decrypt it, and only while its Secure Boot settings are unchanged (PCR 7).

use std::{
    env,
    io::{self, Write as _},
    path::Path,
    process::{Command, Stdio},
};

use zeroize::Zeroizing;

/// The TPM device that programs can use concurrently.
const DEVICE: &str = "/dev/tpmrm0";
/// Environment variable that gives systemd's tools another device.
const OTHER_DEVICE: &str = "SYSTEMD_TPM2_DEVICE";
/// Stored with the encrypted data and checked when it is decrypted.
const NAME: &str = "--name=warren-secrets";
/// Timeout in seconds; some TPMs are slow.
const MAX_WAIT: &str = "20";

pub(super) fn is_there() -> bool {
    env::var_os(OTHER_DEVICE).is_some() || Path::new(DEVICE).exists()
}

pub(super) fn encrypt(plain: &[u8]) -> io::Result<Zeroizing<Vec<u8>>> {
    run(&["encrypt", "--with-key=tpm2", NAME, "-", "-"], plain)
}

pub(super) fn decrypt(encrypted: &[u8]) -> io::Result<Zeroizing<Vec<u8>>> {
    run(&["decrypt", NAME, "-", "-"], encrypted)
}

fn run(arguments: &[&str], input: &[u8]) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut command = Command::new("timeout");
    command.args([MAX_WAIT, "systemd-creds"]).args(arguments);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // Does not block, because a pipe holds more than a key. If the program ends early, the error below says why.
        let _ = stdin.write_all(input);
    }
    let output = child.wait_with_output()?;
    let answer = Zeroizing::new(output.stdout);
    if output.status.success() {
        return Ok(answer);
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let why = stderr.lines().last().filter(|line| !line.is_empty());
    Err(io::Error::other(why.map_or_else(|| format!("systemd-creds: {}", output.status), str::to_owned)))
}
