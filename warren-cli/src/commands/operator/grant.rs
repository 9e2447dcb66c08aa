//! An operator's role and stacks, on the command line and in output.

use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches, ValueEnum, parser::ValueSource};
use warren_proto::v1;
use warren_spec::Stack;

use crate::{client::stack_name, output};

/// Id and name of the global option that [`GrantedStacks`] replaces.
const STACK: &str = "stack";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum GrantedRole {
    /// Read objects, logs and measurements, without values that may be secret.
    Viewer,
    /// Read and change the stacks named with --stack.
    Deployer,
    /// Do everything.
    Admin,
}

/// The values of `--stack`. Unlike the global option it can be repeated, and ignores `WARREN_STACK` and the configuration
/// file: the stack that an admin happens to work in must not become another operator's permission.
#[derive(Debug)]
pub(super) struct GrantedStacks(pub(super) Vec<String>);

impl GrantedRole {
    pub(super) fn to_proto(self) -> v1::OperatorRole {
        match self {
            Self::Viewer => v1::OperatorRole::Viewer,
            Self::Deployer => v1::OperatorRole::Deployer,
            Self::Admin => v1::OperatorRole::Admin,
        }
    }
}

impl Args for GrantedStacks {
    fn augment_args(command: clap::Command) -> clap::Command {
        let help = "Stack that the role applies to; repeat it to name them all. A viewer without any sees all stacks";
        let option = Arg::new(STACK).long(STACK).value_name("NAME").help(help);
        command.arg(option.action(ArgAction::Append).value_delimiter(',').value_parser(stack_name))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for GrantedStacks {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_typed = matches.value_source(STACK) == Some(ValueSource::CommandLine);
        let stacks = matches.get_many::<Stack>(STACK).filter(|_| is_typed);
        Ok(Self(stacks.into_iter().flatten().map(Stack::to_string).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Formats an operator's role, stacks and expiry.
pub(super) fn describe(
    role: v1::OperatorRole,
    stacks: &[String],
    expires_at: Option<pbjson_types::Timestamp>,
) -> [String; 3] {
    let role = match role {
        v1::OperatorRole::Viewer => "viewer",
        v1::OperatorRole::Deployer => "deployer",
        // Managers without roles have only admins.
        v1::OperatorRole::Admin | v1::OperatorRole::Unspecified => "admin",
    };
    let expires = match output::left(expires_at.as_ref()) {
        None => "never".to_owned(),
        Some(Duration::ZERO) => output::ago(expires_at.as_ref()),
        Some(left) => format!("in {}", warren_spec::coarse(left)),
    };
    [role.to_owned(), if stacks.is_empty() { "(all)".to_owned() } else { stacks.join(",") }, expires]
}
