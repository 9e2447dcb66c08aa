//! Masks the log lines that are in the state already: an earlier release has stored them as they were (ADR 74).
//!
//! Each new leader does so before it goes on with incidents and notifications, so this also covers a restored backup.

use std::collections::{BTreeMap, BTreeSet};

use warren_findings::logs::LogSample;
use warren_masking::{Mask, secrets_in_env};
use warren_proto::v1;
use warren_spec::Stack;

use crate::{
    state::{Incident, Ledger, State},
    trust::vault::Vault,
};

/// The masks of the stacks that are quoted. With another stack's secrets, a mask would confirm a guess of them.
struct StackMasks<'a> {
    state: &'a State,
    vault: &'a Vault,
    made: BTreeMap<Stack, Mask>,
}

impl StackMasks<'_> {
    /// Returns the mask for the lines of a service, which is named as within the stack `own`.
    fn of(&mut self, own: &Stack, service: &str) -> &Mask {
        let (stack, _) = own.resolve(service);
        self.made.entry(stack).or_insert_with_key(|stack| of_stack(self.state, self.vault, stack))
    }

    fn mask_cause(&mut self, own: &Stack, cause: &mut v1::RootCause) {
        for line in &mut cause.log_lines {
            line.text = mask_line(&line.text, self.of(own, &line.service));
        }
        for other in cause.others.iter_mut().chain(cause.within_stack.as_deref_mut()) {
            self.mask_cause(own, other);
        }
    }
}

/// Returns a mask with the secrets of a stack's services, in their kept revisions too.
fn of_stack(state: &State, vault: &Vault, stack: &Stack) -> Mask {
    let mut values = BTreeSet::new();
    let services = state.services().filter(|service| service.stack == *stack);
    for revision in services.flat_map(|service| state.revisions_of(&service.id)) {
        values.extend(secrets_in_env(&revision.spec.env));
        for mount in &revision.spec.secrets {
            let kind = v1::SecretKind::Secret;
            let current = state.secret_named(stack, kind, &mount.source);
            for secret in current.into_iter().chain(state.value_in(revision, kind, mount)) {
                values
                    .extend(vault.open_sealed(&secret.id, secret.sequence, &secret.sealed).map(|value| value.to_vec()));
            }
        }
    }
    Mask::new(values)
}

/// Returns the incidents that quote a secret, with that hidden.
pub(crate) fn incidents(state: &State, vault: &Vault) -> Vec<Incident> {
    let mut masks = StackMasks { state, vault, made: BTreeMap::new() };
    let mut changed = Vec::new();
    for stored in state.incidents() {
        let mut incident = Incident::clone(stored);
        for part in &mut incident.parts {
            let own = part.stack.parse().unwrap_or_default();
            part.cause.iter_mut().chain(&mut part.earlier_causes).for_each(|cause| masks.mask_cause(&own, cause));
        }
        if incident != **stored {
            changed.push(incident);
        }
    }
    changed
}

/// Hides the secrets in the notifications that wait for delivery.
pub(crate) fn outbox(ledger: &mut Ledger, state: &State, vault: &Vault) {
    let mut masks = StackMasks { state, vault, made: BTreeMap::new() };
    for notification in ledger.outbox.iter_mut() {
        let own = notification.stack.clone().unwrap_or_default();
        for line in &mut notification.why {
            if let Some((service, quoted)) = line.split_once(" logs: ") {
                *line = format!("{service} logs: {}", mask_line(quoted, masks.of(&own, service)));
            }
        }
    }
}

/// The line may have been cut in the middle of a secret, which no mask finds then. So it loses its last word.
fn mask_line(line: &str, mask: &Mask) -> String {
    /// What the cut at a character's boundary and the trimming of an indented line may have taken.
    const SLACK: usize = 8;
    let may_be_cut = line.len() + SLACK >= LogSample::WIDTH && !line.ends_with('…');
    if !may_be_cut {
        return mask.apply_to_str(line);
    }
    let is_separator = |character: char| character.is_whitespace() || character == '"';
    mask.apply_to_str(line.trim_end_matches(|character| !is_separator(character))) + "…"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_was_cut_within_a_secret_loses_its_last_word_once() {
        let start = "failed ".repeat(40);
        let masked = mask_line(&format!("{start}postgres://app:hunt"), &Mask::default());
        assert_eq!(masked, format!("{start}…"));
        assert_eq!(mask_line(&masked, &Mask::default()), masked);
    }
}
