//! Operators: people and programs that use the cluster from other machines.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Record, Rejection, State, Table, events::EventDraft};
use crate::{clock::Timestamp, ids::OperatorId};

/// A person or program that uses the cluster from another machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    /// Id in the operator's certificate. Never reused: an operator that is removed and created again gets a new one.
    pub id: OperatorId,
    /// Unique name, which events contain.
    pub name: String,
    /// When the operator was created.
    pub created_at: Timestamp,
    /// Invitation for the first login; `None` after it.
    pub invitation: Option<Invitation>,
}

impl Record for Operator {
    type Id = OperatorId;
    type Name = String;
    const KIND: &'static str = "operator";

    fn table(state: &State) -> &Table<Self> {
        &state.operators
    }

    fn id(&self) -> &OperatorId {
        &self.id
    }

    fn name(&self) -> Option<String> {
        Some(self.name.clone())
    }

    fn label(&self) -> String {
        format!("operator {:?}", self.name)
    }
}

/// A token for one login, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// Hash of the token's secret.
    pub hash: String,
    /// When the token expires.
    pub expires_at: Timestamp,
}

impl State {
    /// All operators, including those that have not logged in yet, by id.
    pub fn operators(&self) -> impl Iterator<Item = &Arc<Operator>> {
        self.operators.values()
    }

    /// An operator by id.
    #[must_use]
    pub fn operator(&self, id: &OperatorId) -> Option<&Arc<Operator>> {
        self.operators.get(id)
    }

    /// An operator by name.
    #[must_use]
    pub fn operator_named(&self, name: &str) -> Option<&Arc<Operator>> {
        self.operators.named(name)
    }

    /// Returns the operator of an invitation that is neither used nor expired, by the hash of its secret.
    #[must_use]
    pub fn invited(&self, hash: &str, now: Timestamp) -> Option<&Arc<Operator>> {
        self.operators.values().find(|operator| {
            let invitation = operator.invitation.as_ref();
            invitation.is_some_and(|invitation| invitation.hash == hash && invitation.expires_at > now)
        })
    }

    pub(super) fn create_operator(&mut self, operator: &Operator) -> Result<EventDraft, Rejection> {
        self.operators.create(operator.clone(), self.revision)?;
        Ok(EventDraft::new("operator.invited", &operator.id, &operator.name, ""))
    }

    pub(super) fn admit_operator(&mut self, id: &OperatorId, hash: &str) -> Result<EventDraft, Rejection> {
        let invites =
            |operator: &&Arc<Operator>| operator.invitation.as_ref().is_some_and(|invitation| invitation.hash == hash);
        let invited = self.operators.get(id).filter(invites);
        let invited = invited.ok_or_else(|| Rejection::Conflict(format!("operator {id}")))?;
        let operator = Operator { invitation: None, ..Operator::clone(invited) };
        let draft = EventDraft::new("operator.admitted", id, &operator.name, "");
        self.operators.put(operator, self.revision);
        Ok(draft)
    }

    pub(super) fn delete_operator(&mut self, id: &OperatorId) -> Result<EventDraft, Rejection> {
        let operator = self.operators.remove(id)?;
        let words = match self.revoke_issued_by(id) {
            0 => String::new(),
            revoked => format!("join and login tokens revoked: {revoked}"),
        };
        Ok(EventDraft::new("operator.removed", id, &operator.name, words))
    }
}
