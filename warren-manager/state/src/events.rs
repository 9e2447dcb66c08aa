//! Events: the most recent changes, each with its actor and time.

use std::{mem, sync::Arc};

use serde::{Deserialize, Serialize};
use warren_spec::Stack;

use super::{EVENTS, Rejection, SCHEMA_20, State};
use crate::clock::Timestamp;

/// The caller that made a change. The default stands for the cluster itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actor {
    /// `root`, an operator's name, or the id of a node or manager; empty for a caller without a certificate.
    pub id: String,
    /// Role, as in certificates; empty for a caller without one.
    pub role: String,
    /// Address of the caller.
    pub address: String,
}

/// Actor and time of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The caller that requested it.
    pub actor: Actor,
    /// When it was requested.
    pub at: Timestamp,
}

/// A change that a caller made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Index of the log entry that made the change.
    pub revision: u64,
    /// Kind of change, like `service.updated`.
    pub kind: String,
    /// Id of the changed object.
    pub id: String,
    /// Stack of the changed object; `default` for objects that are in none, like nodes.
    #[serde(default, skip_serializing_if = "Stack::is_default")]
    pub stack: Stack,
    /// Name of the changed object.
    pub name: String,
    /// What changed, as text.
    pub message: String,
    /// Actor and time of the change.
    pub origin: Origin,
}

/// Description of a change, for its event.
#[derive(Clone, Debug)]
pub(super) struct EventDraft {
    kind: String,
    id: String,
    stack: Stack,
    name: String,
    message: String,
}

impl EventDraft {
    /// Describes a change: its kind, like `service.updated`; the changed object's id and name; and what changed, as
    /// text.
    pub(super) fn new(
        kind: impl Into<String>,
        id: impl ToString,
        name: impl ToString,
        message: impl Into<String>,
    ) -> Self {
        Self {
            kind: kind.into(),
            id: id.to_string(),
            stack: Stack::DEFAULT,
            name: name.to_string(),
            message: message.into(),
        }
    }

    /// Sets the stack of the changed object.
    pub(super) fn in_stack(self, stack: &Stack) -> Self {
        Self { stack: stack.clone(), ..self }
    }

    pub(super) fn event(self, revision: u64, origin: Origin) -> Event {
        let Self { kind, id, stack, name, message } = self;
        Event { revision, kind, id, stack, name, message, origin }
    }
}

/// Whether events of a kind happen all day, and say nothing of who has changed what.
pub fn is_routine(kind: &str, has_actor: bool) -> bool {
    kind.starts_with("container.")
        || (!has_actor && matches!(kind, "service.woke" | "service.slept" | "service.scaled"))
}

/// Returns the position of the event that a full list drops, given which of them [are routine](is_routine), the oldest
/// first. It is in the older half, so the newer half stays complete.
pub fn first_to_drop(routine: impl ExactSizeIterator<Item = bool>) -> usize {
    let half = routine.len() / 2;
    routine.take(half).position(|is_routine| is_routine).unwrap_or(0)
}

impl State {
    /// Returns the most recent events, oldest first.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &Arc<Event>> {
        self.events.iter()
    }

    /// Adds an event to the change that is being applied. It is recorded for the control loops too.
    pub(super) fn emit(&mut self, draft: EventDraft) {
        self.emitted.push(draft);
    }

    /// Ends a change: records its own event if a caller has made it, and then those that it has emitted.
    pub(super) fn record_change(&mut self, own: Option<EventDraft>, origin: Option<&Origin>) -> Result<(), Rejection> {
        if let Some((draft, origin)) = own.zip(origin) {
            let event = draft.event(self.revision, origin.clone());
            self.record_issuer(&event)?;
            self.record(event);
        }
        let at = mem::take(&mut self.at);
        for draft in mem::take(&mut self.emitted) {
            let actor = origin.map(|origin| origin.actor.clone()).unwrap_or_default();
            self.record(draft.event(self.revision, Origin { actor, at }));
        }
        Ok(())
    }

    /// Adds an event, and drops those beyond `EVENTS`.
    pub fn record(&mut self, event: Event) {
        self.events.push_back(Arc::new(event));
        while self.events.len() > EVENTS {
            let routine = self.events.iter().map(|it| is_routine(&it.kind, it.origin.actor != Actor::default()));
            let position = if self.schema() >= SCHEMA_20 { first_to_drop(routine) } else { 0 };
            self.events.remove(position);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Change, SCHEMA,
        fixtures::{apply, founded},
    };

    #[test]
    fn wake_ups_do_not_push_out_who_changed_what() {
        let mut state = founded();
        apply(&mut state, [Change::RaiseSchema(SCHEMA)]);
        let mut record = |kind: &str, actor: &str| {
            let origin = Origin { actor: Actor { id: actor.to_owned(), ..Actor::default() }, at: Timestamp(1) };
            state.record(EventDraft::new(kind, "w", "web", "").event(1, origin));
        };
        record("service.scaled", "root");
        for _ in 0..EVENTS {
            record("service.woke", "");
            record("service.slept", "");
        }
        assert_eq!(state.events().count(), EVENTS);
        assert!(state.events().any(|event| event.kind == "service.scaled"));
    }
}
