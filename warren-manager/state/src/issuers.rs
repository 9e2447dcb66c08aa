//! Which operator issued each join token and invitation, so that they are revoked with that operator.
//!
//! Issuers are taken from events, which every schema has: this also covers what was issued before an upgrade.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use warren_pki::Role;

use super::{Event, JoinToken, Operator, Rejection, SCHEMA_17, State, Voucher};
use crate::ids::OperatorId;

/// Returns the id of a join token in events and lists.
fn token_id(token: &JoinToken) -> &str {
    token.hash.get(..12).unwrap_or(&token.hash)
}

/// Returns the name of the operator who issued a join token or an invitation in this event.
fn issuer_name(event: &Event) -> Option<&str> {
    let actor = &event.origin.actor;
    let is_issue = matches!(event.kind.as_str(), "token.created" | "operator.invited");
    (is_issue && actor.role == Role::Admin.name() && actor.id != "root").then_some(actor.id.as_str())
}

impl State {
    /// Returns the join tokens that an operator created.
    pub fn tokens_issued_by(&self, issuer: &OperatorId) -> impl Iterator<Item = &Arc<JoinToken>> {
        self.tokens().filter(move |token| self.issuers.get(token_id(token)) == Some(issuer))
    }

    /// Returns the operators that an operator created, whether or not they have logged in.
    pub fn operators_invited_by(&self, issuer: &OperatorId) -> impl Iterator<Item = &Arc<Operator>> {
        self.operators().filter(move |operator| self.issuers.get(operator.id.as_str()) == Some(issuer))
    }

    /// Records the issuer, if the event has one. Rejected if that operator was removed or demoted during the call.
    pub(super) fn record_issuer(&mut self, event: &Event) -> Result<(), Rejection> {
        let Some(name) = issuer_name(event).filter(|_| self.schema() >= SCHEMA_17) else { return Ok(()) };
        // A session ends by itself, and what it has issued must outlast that.
        let is_session = || self.sessions().any(|it| it.name == name && it.grant.is_admin() && !it.is_page());
        if self.operator_named(name).is_none() && is_session() {
            return Ok(());
        }
        let issuer = self.operator_named(name).ok_or_else(|| Rejection::NotFound(format!("operator {name:?}")))?;
        if !issuer.grant.is_admin() {
            return Err(Rejection::Conflict(format!("operator {name:?}")));
        }
        self.issuers.insert(event.id.clone(), issuer.id.clone());
        self.prune_issuers();
        Ok(())
    }

    /// Records the issuers in all events that are still kept, and revokes what removed operators have left behind.
    pub(super) fn recover_issuers(&mut self) {
        // Names can be reused. Going back in time, a name belongs to the operator whose removal was seen last.
        let mut ids: BTreeMap<_, _> =
            self.operators().map(|operator| (operator.name.clone(), operator.id.clone())).collect();
        let mut removed = Vec::new();
        for event in self.events.iter().rev() {
            if event.kind == "operator.removed" {
                let id = OperatorId::from(event.id.as_str());
                ids.insert(event.name.clone(), id.clone());
                removed.push(id);
            } else if let Some(issuer) = issuer_name(event).and_then(|name| ids.get(name)) {
                self.issuers.insert(event.id.clone(), issuer.clone());
            }
        }
        for issuer in &removed {
            self.revoke_issued_by(issuer);
        }
        self.prune_issuers();
    }

    /// Revokes the join tokens and usable invitations that an operator created. Returns their number.
    pub(super) fn revoke_issued_by(&mut self, issuer: &OperatorId) -> usize {
        let count = |state: &Self| state.tokens().count() + state.operators().count();
        let before = count(self);
        // An operator with a reusable token goes with its issuer, and may have issued tokens itself.
        let (mut pending, mut revoked) = (vec![issuer.clone()], BTreeSet::new());
        while let Some(id) = pending.pop() {
            if revoked.insert(id.clone()) {
                pending.extend(
                    self.operators_invited_by(&id).filter(|it| it.has_reusable_token()).map(|it| it.id.clone()),
                );
            }
        }
        let is_issued = |id: &str| self.issuers.get(id).is_some_and(|issuer| revoked.contains(issuer));
        self.tokens.retain(|token| !is_issued(token_id(token)));
        self.operators.retain(|operator| operator.invitation.is_none() || !is_issued(operator.id.as_str()));
        self.prune_issuers();
        let count = before - count(self);
        for id in revoked.into_iter().filter(|id| id != issuer) {
            self.end_sessions_of(&Voucher::Operator(id));
        }
        count
    }

    /// Forgets the issuers of tokens and operators that are gone.
    fn prune_issuers(&mut self) {
        let operators = self.operators.values().map(|operator| operator.id.as_str());
        let known: BTreeSet<_> = self.tokens.values().map(|token| token_id(token)).chain(operators).collect();
        self.issuers = self.issuers.clone().into_iter().filter(|(id, _)| known.contains(id.as_str())).collect();
    }
}
