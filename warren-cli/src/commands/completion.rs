//! `warren completion`.

use crate::{error::Error, options::complete, output::say};

pub(crate) fn run(shell: clap_complete::Shell) -> Result<(), Error> {
    let shells = clap_complete::env::Shells::builtins();
    let completer = shells.completer(&shell.to_string());
    let completer = completer.ok_or_else(|| Error::Usage(format!("no completion for {shell}")))?;
    let mut script = Vec::new();
    completer.write_registration(complete::VARIABLE, "warren", "warren", "warren", &mut script)?;
    say!("{}", String::from_utf8_lossy(&script).trim_end());
    Ok(())
}
