//! The argument that names a stack.

use clap::Args;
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
