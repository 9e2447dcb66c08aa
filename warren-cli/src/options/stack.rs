//! The arguments that name stacks.

use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches, parser::ValueSource};
use warren_spec::Stack;

use crate::{
    client::{ClientArguments, stack_name},
    options::complete,
};

/// The stack that a command reads.
#[derive(Args, Debug)]
pub(crate) struct StackArgument {
    /// Name of the stack [default: that of --stack]
    #[arg(value_parser = stack_name, add = complete::stacks())]
    name: Option<Stack>,
}

impl StackArgument {
    pub(crate) fn select(self, client: &ClientArguments) -> ClientArguments {
        client.in_stack(self.name.unwrap_or_else(|| client.stack()))
    }
}

/// Id and name of the global option that [`TypedStacks`] replaces.
const STACK: &str = "stack";

/// The values of `--stack`. Unlike the global option it can be repeated, and ignores `WARREN_STACK` and the configuration
/// file: the stack that an admin happens to work in must not become an operator's permission, or a notifier's filter.
#[derive(Debug)]
pub(crate) struct TypedStacks(pub(crate) Vec<String>);

impl Args for TypedStacks {
    fn augment_args(command: clap::Command) -> clap::Command {
        let help = "Stack that the role applies to; repeat it to name them all. A viewer without any sees all stacks";
        let option = Arg::new(STACK).long(STACK).value_name("NAME").help(help);
        command.arg(option.action(ArgAction::Append).value_delimiter(',').value_parser(stack_name))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for TypedStacks {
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
