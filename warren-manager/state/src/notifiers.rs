//! Notifiers, and what each must remember across an election.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use warren_proto::v1::{NotifierType, Severity};
use warren_spec::Stack;

use super::{Record, Rejection, Sealed, State, Table, events::EventDraft};
use crate::{clock::Timestamp, ids::NotifierId};

/// A receiver of notifications.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Notifier {
    /// Its id.
    pub id: NotifierId,
    /// Its name.
    pub name: String,
    /// When it was created.
    pub created_at: Timestamp,
    /// The format that its receiver expects.
    pub kind: NotifierType,
    /// Encrypted, because it may hold a token.
    pub url: Sealed,
    /// The part of the URL that may be shown.
    pub host: String,
    /// In PEM; empty for the system's.
    pub ca_certificates: String,
    /// What it is told of.
    pub selection: Selection,
    /// The interval of a heartbeat.
    pub interval: Option<Duration>,
    /// What it was told, and is yet to be told.
    pub ledger: Ledger,
}

/// What a notifier is told.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Selection {
    /// Empty for all stacks and the cluster itself.
    pub stacks: BTreeSet<Stack>,
    /// The lowest severity.
    pub severity: Severity,
    /// Whether its messages quote no log. Since schema 20.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub omits_log_lines: bool,
}

/// What a notifier has been told, and is still to be told.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Ledger {
    /// Events up to this revision have been considered.
    pub events_until: u64,
    /// The problems whose beginning was announced, and whose end was not, by their id.
    pub open: BTreeMap<String, Notification>,
    /// Not delivered yet, oldest first.
    pub outbox: Vec<Notification>,
    /// The number of notifications for which the outbox had no room.
    pub omitted: usize,
}

/// Something that has happened. Most fields are those of `Problem` in the API.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Notification {
    /// Like `problem.began` or `job.failed`.
    pub event: String,
    /// The id of the problem; empty for other events.
    pub problem: String,
    /// When it happened.
    pub at: Timestamp,
    /// How serious it is.
    pub severity: Severity,
    /// The kind of its object, like `service`.
    pub object_kind: String,
    /// The stack of its object, if that has one.
    pub stack: Option<Stack>,
    /// The name of its object.
    pub name: String,
    /// What has happened.
    pub message: String,
    /// Lines that explain it.
    pub why: Vec<String>,
    /// What to do about it.
    pub next_step: String,
    /// The id of its incident, if any.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub incident: String,
}

/// A change of a notifier.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum NotifierChange {
    /// Creates one, which is told no earlier events.
    Create(Box<Notifier>),
    /// Replaces its ledger.
    Record(NotifierId, Ledger),
    /// Deletes it.
    Delete(NotifierId),
}

impl Record for Notifier {
    type Id = NotifierId;
    type Name = String;
    const KIND: &'static str = "notifier";

    fn table(state: &State) -> &Table<Self> {
        &state.notifiers
    }

    fn id(&self) -> &NotifierId {
        &self.id
    }

    fn name(&self) -> Option<String> {
        Some(self.name.clone())
    }

    fn label(&self) -> String {
        format!("notifier {:?}", self.name)
    }
}

impl State {
    /// All notifiers, by id.
    pub fn notifiers(&self) -> impl Iterator<Item = &Arc<Notifier>> {
        self.notifiers.values()
    }

    pub(super) fn change_notifier(&mut self, change: &NotifierChange) -> Result<Option<EventDraft>, Rejection> {
        match change {
            NotifierChange::Create(new) => {
                let ledger = Ledger { events_until: self.revision, ..Ledger::default() };
                self.notifiers.create(Notifier { ledger, ..Notifier::clone(new) }, self.revision)?;
                Ok(Some(EventDraft::new("notifier.created", &new.id, &new.name, "")))
            }
            NotifierChange::Record(id, ledger) => {
                let notifier = Notifier { ledger: ledger.clone(), ..Notifier::clone(self.notifiers.find(id)?) };
                self.notifiers.put(notifier, self.revision);
                Ok(None)
            }
            NotifierChange::Delete(id) => {
                let notifier = self.notifiers.remove(id)?;
                Ok(Some(EventDraft::new("notifier.removed", id, &notifier.name, "")))
            }
        }
    }
}
