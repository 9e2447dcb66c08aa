//! First program of a container that has secrets in its environment. Its arguments are a file of `NAME=value` entries,
//! each terminated by a zero byte, and a command. It executes the command with these variables. Their values are
//! therefore in no container spec, and not on disk.
//!
//! With `--open-stdin` in place of the file, it executes the command with a standard input that never ends.
//!
//! Linked statically, because it is mounted into any image. Exit codes are those of a shell: 127 if the command does
//! not exist, 126 if it cannot be executed.

use std::{
    env,
    ffi::OsStr,
    fs::{self, File},
    io::{self, ErrorKind},
    os::{
        fd::AsRawFd as _,
        unix::{ffi::OsStrExt as _, process::CommandExt as _},
    },
    process::{Command, ExitCode},
};

fn main() -> ExitCode {
    let mut arguments = env::args_os().skip(1);
    let (Some(file), Some(program)) = (arguments.next(), arguments.next()) else {
        eprintln!("usage: env FILE|--open-stdin COMMAND [ARGUMENT]...");
        return ExitCode::from(126);
    };
    let mut command = Command::new(&program);
    command.args(arguments);
    let prepared = if file == "--open-stdin" { open_stdin(&mut command) } else { set_variables(&mut command, &file) };
    if let Err(error) = prepared {
        eprintln!("{}: {error}", file.display());
        return ExitCode::from(126);
    }
    let error = command.exec();
    eprintln!("{}: {error}", program.display());
    ExitCode::from(if error.kind() == ErrorKind::NotFound { 127 } else { 126 })
}

fn set_variables(command: &mut Command, file: &OsStr) -> io::Result<()> {
    match fs::read(file) {
        Ok(entries) => {
            for entry in entries.split(|byte| *byte == 0) {
                let Some(end) = entry.iter().position(|byte| *byte == b'=') else { continue };
                let (name, value) = (OsStr::from_bytes(&entry[..end]), OsStr::from_bytes(&entry[end + 1..]));
                // Variables that a user sets for a command in the container take precedence.
                if env::var_os(name).is_none() {
                    command.env(name, value);
                }
            }
        }
        // The command runs as a user other than the container's.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            eprintln!("secret environment variables are left out: only the container's user may read them");
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Gives the command a pipe that is open for writing too, so that it has a writer for as long as it has a reader.
fn open_stdin(command: &mut Command) -> io::Result<()> {
    let (reader, _writer) = io::pipe()?;
    command.stdin(File::options().read(true).write(true).open(format!("/proc/self/fd/{}", reader.as_raw_fd()))?);
    Ok(())
}
