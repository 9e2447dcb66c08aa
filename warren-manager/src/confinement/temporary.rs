//! Keeps a caller whose access expires, like a session, from granting access that would outlast its own.

use super::denial::Denial;
use crate::{
    caller::Caller,
    state::{BackupChange, Change, Grant, SessionChange, State},
};

pub(super) fn check(state: &State, changes: &[Change]) -> Result<(), Denial> {
    changes.iter().find_map(granted_access).map_or(Ok(()), |action| check_permanent(state, action))
}

/// Checks that the access of the current task's caller does not expire.
pub(crate) fn check_permanent(state: &State, action: &str) -> Result<(), Denial> {
    let Some(caller) = Caller::current().filter(Caller::is_operator) else { return Ok(()) };
    match state.operator(&caller.id.as_str().into()) {
        Some(own) if own.expires_at.is_none() => Ok(()),
        _ => Err(Denial::new(format!(
            "your own access expires, so you cannot {action}: ask a permanent admin, or run this as root on a manager"
        ))),
    }
}

/// Describes a change that gives somebody access, or more of it.
fn granted_access(change: &Change) -> Option<&'static str> {
    match change {
        Change::CreateOperator(_) => Some("create an operator"),
        Change::UpdateOperator { expires_at: Some(_), .. } => Some("change when an operator expires"),
        Change::UpdateOperator { from, to, .. } if is_wider(to, from) => Some("give an operator more rights"),
        // A member that joins stays for good.
        Change::PutToken(_) => Some("create a join token"),
        Change::Session(SessionChange::PutProvider(_)) => Some("change who can sign in"),
        // A backup has the key of the CA.
        Change::Backup(BackupChange::Enable(_)) => Some("choose where backups go"),
        _ => None,
    }
}

fn is_wider(new: &Grant, old: &Grant) -> bool {
    let gains_all_stacks = new.stacks.is_empty() && !old.stacks.is_empty();
    new.role > old.role || gains_all_stacks || new.stacks.iter().any(|stack| !old.covers(stack))
}
