//! Decides who is shown values that may be secret (ADR 85): those who may read them, and have asked for them.
//!
//! To get an object, or its log, is to ask for its values. A plan or a history is printed on the way to something else, often
//! into the log of a pipeline, so it has them only with the header [`SHOW_VALUES`].

use http::HeaderMap;
use warren_proto::{
    Method,
    redaction::{Redactor, SHOW_VALUES},
};

use crate::{
    caller::Caller,
    confinement::Protected,
    state::{OperatorRole, State},
};

/// A page of the shared web UI passes through a node, which is not trusted with values.
fn may_read_values(caller: &Caller) -> bool {
    caller.grant.role > OperatorRole::Viewer && !caller.is_page
}

/// Returns what rewrites the responses of a call, if anything must.
pub(super) fn redactor(caller: &Caller, path: &str, headers: &HeaderMap) -> Option<Redactor> {
    let method = Method::of(path)?;
    let has_asked = !method.has_differences || headers.contains_key(SHOW_VALUES);
    if may_read_values(caller) && has_asked { None } else { method.redact }
}

/// Whether the nodes must hide containers' secrets in the logs that a caller reads.
pub(crate) fn masks_logs(caller: &Caller, state: &State) -> bool {
    // A deployer can read a secret by running a command in a container, but not in a protected one.
    let mut stacks = caller.grant.stacks.iter();
    !may_read_values(caller) || stacks.any(|stack| !Protected::of(state, stack).is_empty())
}
