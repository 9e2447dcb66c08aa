//! Configuration of Warren's processes. Flags take precedence over `WARREN_*` environment variables, and these over a
//! file in `/etc/warren`.
//!
//! A *setting* is a command-line argument that has an environment variable; its key in the file is the name of its
//! flag. The words of a key are joined by `-` or `_`, or nested as TOML tables: `otlp-endpoint = "..."` and `[otlp]
//! endpoint = "..."` are the same key. A key that no command of the program has is an error.
//!
//! This crate defines no settings: it takes them from the definitions of the program's commands.

mod file;
mod reference;

use std::{
    env,
    ffi::OsString,
    io, iter,
    path::{Path, PathBuf},
    process,
};

use clap::{
    Arg, ArgMatches, Command, Parser,
    builder::StyledStr,
    error::{ContextKind, ContextValue, ErrorKind},
};

pub use file::{Error, Settings};
pub use reference::markdown;

/// Default directory of configuration files; [`DIRECTORY_VARIABLE`] overrides it.
pub const DIRECTORY: &str = "/etc/warren";
/// Environment variable with the directory of configuration files.
pub const DIRECTORY_VARIABLE: &str = "WARREN_CONFIG_DIR";

/// Parses the process's arguments, with defaults from `file` in the configuration directory. Prints errors and exits
/// with code 2, as `clap` does.
#[must_use]
pub fn parse<T: Parser>(file: &str) -> T {
    let directory = env::var_os(DIRECTORY_VARIABLE).map_or_else(|| PathBuf::from(DIRECTORY), PathBuf::from);
    match parse_from(env::args_os(), &directory.join(file)) {
        Ok(parsed) => parsed,
        Err(Error::Usage(error)) => error.exit(),
        Err(error) => {
            eprintln!("error: {error}");
            process::exit(2);
        }
    }
}

/// Parses `arguments`. The file at `path`, if it exists, has the defaults for settings that neither the arguments nor
/// the environment set.
///
/// # Errors
///
/// When the file cannot be read, is not valid TOML, or has an unknown key or an invalid value; when the arguments are
/// invalid or request help.
pub fn parse_from<T: Parser>(arguments: impl IntoIterator<Item = OsString>, path: &Path) -> Result<T, Error> {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let text = match warren_input::read_text(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(source) => return Err(Error::Unreadable { path: path.to_owned(), source }),
    };
    let settings = Settings::parse(&text, path)?;
    let command = settings.apply(T::command())?;
    let parsed = command.try_get_matches_from(&arguments).and_then(|mut matches| T::from_arg_matches_mut(&mut matches));
    parsed.map_err(|mut error| {
        let namesakes = match error.get(ContextKind::InvalidSubcommand) {
            Some(ContextValue::String(name)) => commands_named(&T::command(), name),
            _ => Vec::new(),
        };
        if !namesakes.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(namesakes));
        }
        if error.get(ContextKind::Usage).is_some() {
            error.insert(ContextKind::Usage, ContextValue::StyledStr(usage(T::command(), &arguments)));
        }
        let of_a_value = matches!(error.kind(), ErrorKind::InvalidValue | ErrorKind::ValueValidation);
        // The arguments are valid without the file, so the invalid value is in the file.
        if of_a_value && T::command().try_get_matches_from(&arguments).is_ok() {
            Error::BadValue { path: path.to_owned(), message: first_line(&error) }
        } else {
            Error::Usage(error)
        }
    })
}

/// Returns the usage line of the subcommand that `arguments` name, as in its help. The one in clap's errors lists options
/// from the environment as if they were required.
fn usage(mut command: Command, arguments: &[OsString]) -> StyledStr {
    let matches = command.clone().ignore_errors(true).try_get_matches_from(arguments).ok();
    command.build();
    let names = iter::successors(matches.as_ref().and_then(ArgMatches::subcommand), |(_, inner)| inner.subcommand());
    let mut named = names.fold(&command, |outer, (name, _)| outer.find_subcommand(name).unwrap_or(outer)).clone();
    named.render_usage()
}

/// Returns the commands below `command` that have this name or alias, like `warren service ps` for `ps`.
fn commands_named(command: &Command, name: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for inner in command.get_subcommands() {
        if inner.get_name() == name || inner.get_all_aliases().any(|alias| alias == name) {
            paths.push(inner.get_name().to_owned());
        }
        paths.extend(commands_named(inner, name));
    }
    paths.into_iter().map(|path| format!("{} {path}", command.get_name())).collect()
}

fn first_line(error: &clap::Error) -> String {
    let text = error.to_string();
    text.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned()
}

/// Returns the key of a setting; `None` for arguments that are not settings.
fn key(argument: &Arg) -> Option<&str> {
    argument.get_env()?;
    argument.get_long()
}

/// Returns a command and all its subcommands, at any depth.
fn tree(command: &Command) -> Vec<&Command> {
    let mut all = vec![command];
    let mut next = 0;
    while let Some(command) = all.get(next).copied() {
        all.extend(command.get_subcommands());
        next += 1;
    }
    all
}

#[cfg(test)]
mod tests;
