//! Whether the cluster supports stacks: managers of earlier versions know only `default`.

use warren_spec::Stack;

use crate::{
    api::{Error, lookup},
    messages::validate::Invalid,
    state::{SCHEMA_17, State},
};

/// Parses the field `stack` of a request that creates objects, and checks that all managers can store them.
pub(in crate::api) fn writable_stack(state: &State, name: &str) -> Result<Stack, Error> {
    let stack = lookup::stack(name)?;
    if !stack.is_default() && state.schema() < SCHEMA_17 {
        return Err(Invalid::unsupported("stack").into());
    }
    Ok(stack)
}
