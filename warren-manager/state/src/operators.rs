//! Operators: people and programs that use the cluster from other machines.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_proto::v1::SessionKind;

use super::{Grant, OLDEST_WRITTEN_SCHEMA, Record, Rejection, SCHEMA_17, SCHEMA_20, State, Table, events::EventDraft};
use crate::{clock::Timestamp, ids::OperatorId};

/// A person or program that uses the cluster from another machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    /// Id in the operator's certificate. Never reused: an operator that is removed and created again gets a new one.
    pub id: OperatorId,
    /// The name in events. It is unique, except for sessions.
    pub name: String,
    /// When the operator was created.
    pub created_at: Timestamp,
    /// Invitation for the first login; `None` after it, unless it is reusable.
    pub invitation: Option<Invitation>,
    /// What the operator may do.
    #[serde(default = "grant_before_roles", skip_serializing_if = "Grant::is_admin")]
    pub grant: Grant,
    /// When all of the operator's access ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// Set if it is a session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<Session>,
}

/// What makes an operator a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// What it is used by.
    pub kind: SessionKind,
    /// Who has vouched for it.
    pub voucher: Voucher,
}

/// Who has vouched for a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Voucher {
    /// The provider with this name.
    Provider(String),
    /// The operator or session whose link it is.
    Operator(OperatorId),
    /// Root at a manager's socket, with a link.
    Root,
}

fn grant_before_roles() -> Grant {
    Grant::ADMIN
}

impl Operator {
    /// Whether the operator's token is valid for any number of logins.
    pub fn has_reusable_token(&self) -> bool {
        self.invitation.as_ref().is_some_and(|invitation| invitation.is_reusable)
    }

    /// Returns when the token for the operator's only login expires, unless it has been used.
    pub fn invited_until(&self) -> Option<Timestamp> {
        self.invitation.as_ref().filter(|invitation| !invitation.is_reusable).map(|invitation| invitation.expires_at)
    }

    /// Whether it can no longer be used.
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }

    /// Returns the first schema that can store it. Managers of earlier ones would take it for a permanent admin.
    pub fn since(&self) -> u32 {
        let Self { id: _, name: _, created_at: _, invitation: _, grant, expires_at, session } = self;
        if session.is_some() {
            return SCHEMA_20;
        }
        let is_plain = grant.is_admin() && expires_at.is_none() && !self.has_reusable_token();
        if is_plain { OLDEST_WRITTEN_SCHEMA } else { SCHEMA_17 }
    }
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
        self.session.is_none().then(|| self.name.clone())
    }

    fn label(&self) -> String {
        format!("operator {:?}", self.name)
    }
}

/// A token for logging in, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// Hash of the token's secret.
    pub hash: String,
    /// When the token expires.
    pub expires_at: Timestamp,
    /// Whether logins do not use it up. It then expires with its operator.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_reusable: bool,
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
        self.operator_with_token(hash).filter(|operator| {
            !operator.has_expired(now) && operator.invitation.as_ref().is_some_and(|it| it.expires_at > now)
        })
    }

    /// Like [`Self::invited`], but also if the invitation has expired.
    pub fn operator_with_token(&self, hash: &str) -> Option<&Arc<Operator>> {
        self.operators().find(|operator| operator.invitation.as_ref().is_some_and(|invitation| invitation.hash == hash))
    }

    pub(super) fn create_operator(&mut self, operator: &Operator) -> Result<EventDraft, Rejection> {
        self.operators.create(operator.clone(), self.revision)?;
        let words = if operator.grant.is_admin() { String::new() } else { operator.grant.to_string() };
        Ok(EventDraft::new("operator.invited", &operator.id, &operator.name, words))
    }

    pub(super) fn update_operator(
        &mut self,
        id: &OperatorId,
        from: &Grant,
        to: &Grant,
        expires_at: Option<Timestamp>,
    ) -> Result<EventDraft, Rejection> {
        let mut operator = Operator::clone(self.operators.find(id)?);
        if operator.grant != *from {
            return Err(Rejection::Conflict(operator.label()));
        }
        operator.grant = to.clone();
        let mut words = vec![if from == to { to.to_string() } else { format!("{from} -> {to}") }];
        if let Some(at) = expires_at {
            operator.expires_at = Some(at);
            if let Some(invitation) = operator.invitation.as_mut().filter(|invitation| invitation.is_reusable) {
                invitation.expires_at = at;
            }
            words.push("expiry changed".to_owned());
        }
        if !to.is_admin() {
            words.extend(self.revoke_tokens_of(id));
        }
        let draft = EventDraft::new("operator.updated", id, &operator.name, words.join("; "));
        self.operators.put(operator, self.revision);
        self.end_sessions_of(&Voucher::Operator(id.clone()));
        Ok(draft)
    }

    pub(super) fn admit_operator(&mut self, id: &OperatorId, hash: &str) -> Result<EventDraft, Rejection> {
        let invites =
            |operator: &&Arc<Operator>| operator.invitation.as_ref().is_some_and(|invitation| invitation.hash == hash);
        let invited = self.operators.get(id).filter(invites);
        let invited = invited.ok_or_else(|| Rejection::Conflict(format!("operator {id}")))?;
        let operator = Operator { invitation: None, ..Operator::clone(invited) };
        let kind = if operator.session.is_some() { "session.opened" } else { "operator.admitted" };
        let draft = EventDraft::new(kind, id, &operator.name, "");
        self.operators.put(operator, self.revision);
        Ok(draft)
    }

    pub(super) fn delete_operator(&mut self, id: &OperatorId) -> Result<EventDraft, Rejection> {
        let operator = self.operators.remove(id)?;
        self.end_sessions_of(&Voucher::Operator(id.clone()));
        let words = self.revoke_tokens_of(id).unwrap_or_default();
        Ok(EventDraft::new("operator.removed", id, &operator.name, words))
    }

    /// Revokes the tokens that an operator created. Returns the words for an event, if there were any.
    fn revoke_tokens_of(&mut self, id: &OperatorId) -> Option<String> {
        let revoked = self.revoke_issued_by(id);
        (revoked > 0).then(|| format!("join and login tokens revoked: {revoked}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OperatorRole;

    #[test]
    fn operators_of_earlier_schemas_are_admins_and_only_these_fit_there() {
        let stored = r#"{"id":"a","name":"ada","created_at":1,"invitation":{"hash":"h","expires_at":2}}"#;
        let ada: Operator = serde_json::from_str(stored).expect("an operator");
        assert_eq!((&ada.grant, ada.since()), (&Grant::ADMIN, OLDEST_WRITTEN_SCHEMA));
        assert_eq!(serde_json::to_string(&ada).expect("JSON"), stored);
        let grant = Grant { role: OperatorRole::Viewer, ..Grant::ADMIN };
        assert_eq!(Operator { grant, ..ada.clone() }.since(), SCHEMA_17);
        assert_eq!(Operator { expires_at: Some(Timestamp(3)), ..ada }.since(), SCHEMA_17);
    }
}
