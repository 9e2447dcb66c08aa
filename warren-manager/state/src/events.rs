//! Events: the most recent changes, each with its actor and time.

use std::{mem, sync::Arc};

use serde::{Deserialize, Serialize};
use warren_spec::Stack;

use super::{EVENTS, Rejection, State};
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

    /// Adds an event, and drops the oldest ones beyond `EVENTS`.
    pub fn record(&mut self, event: Event) {
        self.events.push_back(Arc::new(event));
        while self.events.len() > EVENTS {
            self.events.pop_front();
        }
    }
}
