//! Reads settings from a TOML file, and makes them the default values of command-line options.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use clap::{
    Arg, ArgAction, Command,
    builder::{BoolishValueParser, OsStr},
};
use toml::{Table, Value};

use super::{key, tree};

/// Error in a configuration file or in the arguments.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file exists and cannot be read.
    #[error("{} cannot be read: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// The file is not valid TOML.
    #[error("{}: {message}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// Line and description of the error.
        message: String,
    },
    /// The file has an unknown key.
    #[error("{}: there is no setting {key}; the settings are {known}", path.display())]
    UnknownKey {
        /// The file.
        path: PathBuf,
        /// The key as a flag's name.
        key: String,
        /// Names of all settings.
        known: String,
    },
    /// A setting is set twice, in two spellings.
    #[error("{}: {key} is set twice", path.display())]
    Twice {
        /// The file.
        path: PathBuf,
        /// The key as a flag's name.
        key: String,
    },
    /// A value has a type that no setting accepts, like a date.
    #[error("{}: {key} must be a string, a number, true or false, or a list of these", path.display())]
    BadType {
        /// The file.
        path: PathBuf,
        /// The key as a flag's name.
        key: String,
    },
    /// A value is invalid for its setting.
    #[error("{}: {message}", path.display())]
    BadValue {
        /// The file.
        path: PathBuf,
        /// Description of the error, with the setting's flag.
        message: String,
    },
    /// The arguments are invalid, or request help.
    #[error(transparent)]
    Usage(clap::Error),
}

/// Settings of a file: values by flag name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    path: PathBuf,
    values: BTreeMap<String, Vec<String>>,
}

impl Settings {
    /// Parses settings from TOML; `path` is only used in errors.
    ///
    /// # Errors
    ///
    /// When the text is not valid TOML, a value is neither a scalar nor a list of scalars, or a setting is set twice.
    pub fn parse(text: &str, path: &Path) -> Result<Self, Error> {
        let table: Table = text.parse().map_err(|error: toml::de::Error| {
            let line = error.span().map_or(1, |span| text[..span.start].matches('\n').count() + 1);
            let invisible = text.lines().nth(line - 1).and_then(|line| line.chars().find_map(warren_input::invisible));
            let hint = invisible.map(|name| format!("; the line has {name}")).unwrap_or_default();
            Error::Syntax { path: path.to_owned(), message: format!("line {line}: {}{hint}", error.message()) }
        })?;
        let mut settings = Self { path: path.to_owned(), values: BTreeMap::new() };
        settings.add("", table)?;
        Ok(settings)
    }

    /// Returns the value of a setting, by the name of its flag.
    #[must_use]
    pub fn get(&self, flag: &str) -> Option<&str> {
        self.values.get(flag)?.last().map(String::as_str)
    }

    fn add(&mut self, prefix: &str, table: Table) -> Result<(), Error> {
        for (name, value) in table {
            let key = format!("{prefix}{}", name.replace('_', "-"));
            let bad_type = || Error::BadType { path: self.path.clone(), key: key.clone() };
            let values = match value {
                Value::Table(table) => {
                    self.add(&format!("{key}-"), table)?;
                    continue;
                }
                Value::Array(values) => values.iter().map(scalar).collect::<Option<_>>().ok_or_else(bad_type)?,
                value => vec![scalar(&value).ok_or_else(bad_type)?],
            };
            if self.values.insert(key.clone(), values).is_some() {
                return Err(Error::Twice { path: self.path.clone(), key });
            }
        }
        Ok(())
    }

    /// Sets the settings as default values of the arguments of `command` and its subcommands.
    ///
    /// # Errors
    ///
    /// When a setting matches no argument.
    pub fn apply(&self, command: Command) -> Result<Command, Error> {
        let commands = tree(&command);
        let mut known: Vec<&str> =
            commands.iter().flat_map(|command| command.get_arguments()).filter_map(key).collect();
        if let Some(unknown) = self.values.keys().find(|name| !known.contains(&name.as_str())) {
            known.sort_unstable();
            known.dedup();
            return Err(Error::UnknownKey { path: self.path.clone(), key: unknown.clone(), known: known.join(", ") });
        }
        Ok(self.set_defaults(command))
    }

    fn set_defaults(&self, command: Command) -> Command {
        let with_default = |argument: Arg| match key(&argument).and_then(|key| self.values.get(key)) {
            Some(values) => argument.default_values(values.iter().map(OsStr::from)),
            None => argument,
        };
        // Boolean flags also accept values like 1 and 0, which are common in environment variables.
        let lenient = |argument: Arg| match argument.get_action() {
            ArgAction::SetTrue if key(&argument).is_some() => argument.value_parser(BoolishValueParser::new()),
            _ => argument,
        };
        command.mut_args(|argument| lenient(with_default(argument))).mut_subcommands(|inner| self.set_defaults(inner))
    }
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Float(number) => Some(number.to_string()),
        Value::Boolean(truth) => Some(truth.to_string()),
        Value::Datetime(_) | Value::Array(_) | Value::Table(_) => None,
    }
}
