//! The records of outages.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_proto::v1;
use warren_spec::Stack;

use super::{Record, State, Table, stack_named, time_of};
use crate::{clock::Timestamp, ids::IncidentId};

/// One outage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Incident {
    /// Its id.
    pub id: IncidentId,
    /// What each stack has seen of it. The first is nearest to the users.
    pub parts: Vec<v1::Incident>,
}

/// A change of the incidents.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum IncidentChange {
    /// Creates or replaces one.
    Put(Incident),
    /// Deletes one, if it exists.
    Delete(IncidentId),
}

impl Incident {
    /// When it began.
    #[must_use]
    pub fn started_at(&self) -> Timestamp {
        self.parts.iter().map(|part| time_of(part.started_at)).min().unwrap_or_default()
    }

    /// Whether the service with this qualified name has suffered from it, or has caused it.
    #[must_use]
    pub fn touches(&self, service: &str) -> bool {
        self.parts.iter().any(|part| {
            let stack = stack_named(&part.stack);
            let chains = part.cause.iter().chain(&part.earlier_causes).flat_map(|cause| &cause.chain);
            part.services.iter().chain(chains).any(|name| stack.resolve(name) == Stack::split(service))
        })
    }

    /// When it ended; `None` while it lasts.
    #[must_use]
    pub fn ended_at(&self) -> Option<Timestamp> {
        self.parts.first()?.ended_at.as_ref().map(Timestamp::from_proto)
    }
}

impl Record for Incident {
    type Id = IncidentId;
    type Name = String;
    const KIND: &'static str = "incident";

    fn table(state: &State) -> &Table<Self> {
        &state.incidents
    }

    fn id(&self) -> &IncidentId {
        &self.id
    }

    fn name(&self) -> Option<String> {
        None
    }

    fn label(&self) -> String {
        format!("incident {}", self.id)
    }
}

impl State {
    /// All incidents, by id.
    pub fn incidents(&self) -> impl Iterator<Item = &Arc<Incident>> {
        self.incidents.values()
    }

    /// Those that have not ended.
    pub fn open_incidents(&self) -> impl Iterator<Item = &Arc<Incident>> {
        self.incidents().filter(|incident| incident.ended_at().is_none())
    }

    pub(super) fn change_incident(&mut self, change: &IncidentChange) {
        match change {
            IncidentChange::Put(incident) => self.incidents.put(incident.clone(), self.revision),
            IncidentChange::Delete(id) => drop(self.incidents.remove(id)),
        }
    }
}
