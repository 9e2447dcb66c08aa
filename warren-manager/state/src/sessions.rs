//! Sessions, and the identity providers with which they are opened (ADR 80).
//!
//! A session is an [`Operator`] that expires, and has no unique name. So it is authenticated, confined and named in events
//! like any other. It ends with whatever has vouched for it: its provider's settings, or the operator whose link it is.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use warren_proto::v1::{self, SessionKind};

use super::{Ingress, Operator, Rejection, SCHEMA_21, Sealed, State, Voucher, events::EventDraft};
use crate::{clock::Timestamp, ids::OperatorId};

/// The most sessions of one name. A further one ends the oldest. Parallel pipelines of a branch share a name.
const MAX_PER_NAME: usize = 64;
/// The most sessions, and the most used tokens that have not expired.
const MAX_SESSIONS: usize = 4096;

/// An OpenID Connect provider.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct IdentityProvider {
    /// Validated, with their defaults.
    pub settings: v1::IdentityProvider,
    /// `None` for a public client, and for a CI system.
    pub client_secret: Option<Sealed>,
}

/// An ID token of a CI system that has opened a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedToken {
    /// The hash of what its signature covers.
    pub hash: String,
    /// When it would be refused anyway.
    pub expires_at: Timestamp,
}

/// A change of sessions or providers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SessionChange {
    /// Opens a session, or creates a link.
    Open {
        /// Its `session` is set.
        operator: Box<Operator>,
        /// The settings by whose rules it was admitted. It is rejected if they have changed since.
        provider: Option<Box<v1::IdentityProvider>>,
        /// It is rejected if this was used before.
        token: Option<UsedToken>,
    },
    /// Ends a session, if it exists.
    End(OperatorId),
    /// Forgets the sessions, links and used tokens that have expired by this time.
    Expire(Timestamp),
    /// Creates or replaces a provider, and ends its sessions.
    PutProvider(Box<IdentityProvider>),
    /// Deletes a provider, and ends its sessions.
    DeleteProvider(String),
}

/// All that is stored for single sign-on, besides the sessions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct SignOn {
    providers: OrdMap<String, Arc<IdentityProvider>>,
    /// When each expires, by hash.
    used_tokens: OrdMap<String, Timestamp>,
}

impl SignOn {
    pub(super) fn is_empty(&self) -> bool {
        self.providers.is_empty() && self.used_tokens.is_empty()
    }
}

impl Operator {
    /// Whether it is a session of the shared web UI.
    #[must_use]
    pub fn is_page(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.kind == SessionKind::Page)
    }

    fn is_lapsed_session(&self, now: Timestamp) -> bool {
        self.session.is_some() && (self.has_expired(now) || self.invited_until().is_some_and(|until| until <= now))
    }
}

impl State {
    /// Returns the sessions and the unused links.
    pub fn sessions(&self) -> impl Iterator<Item = &Arc<Operator>> {
        self.operators().filter(|operator| operator.session.is_some())
    }

    /// Returns the identity providers, by name.
    pub fn identity_providers(&self) -> impl Iterator<Item = &Arc<IdentityProvider>> {
        self.sign_on.providers.values()
    }

    /// Whether an ID token with this hash has opened a session.
    #[must_use]
    pub fn was_token_used(&self, hash: &str) -> bool {
        self.sign_on.used_tokens.contains_key(hash)
    }

    /// Whether [`SessionChange::Expire`] would forget anything.
    #[must_use]
    pub fn has_expired_sessions(&self, now: Timestamp) -> bool {
        self.sessions().any(|session| session.is_lapsed_session(now))
            || self.sign_on.used_tokens.values().any(|expires_at| *expires_at <= now)
    }

    /// Returns the ingress that serves the shared web UI, if there is one.
    #[must_use]
    pub fn ui_ingress(&self) -> Option<&Arc<Ingress>> {
        self.ingresses().find(|ingress| ingress.spec.ui_host().is_some())
    }

    /// Returns the host of the shared web UI, if an ingress serves that.
    #[must_use]
    pub fn ui_host(&self) -> Option<&str> {
        self.ui_ingress()?.spec.ui_host()
    }

    pub(super) fn change_sessions(&mut self, change: &SessionChange) -> Result<Option<EventDraft>, Rejection> {
        Ok(match change {
            SessionChange::Open { operator, provider, token } => {
                Some(self.open_session(operator, provider.as_deref(), token.as_ref())?)
            }
            SessionChange::End(id) => self.end_session(id),
            SessionChange::Expire(now) => {
                self.operators.retain(|operator| !operator.is_lapsed_session(*now));
                let unexpired = self.sign_on.used_tokens.clone().into_iter().filter(|(_, expires_at)| expires_at > now);
                self.sign_on.used_tokens = unexpired.collect();
                None
            }
            SessionChange::PutProvider(provider) => {
                let v1::IdentityProvider { name, issuer, .. } = &provider.settings;
                self.end_sessions_of(&Voucher::Provider(name.clone()));
                self.sign_on.providers.insert(name.clone(), Arc::new(IdentityProvider::clone(provider)));
                Some(EventDraft::new("sso.enabled", name, name, issuer.clone()))
            }
            SessionChange::DeleteProvider(name) => {
                self.sign_on.providers.remove(name).ok_or_else(|| Rejection::NotFound(format!("provider {name:?}")))?;
                self.end_sessions_of(&Voucher::Provider(name.clone()));
                Some(EventDraft::new("sso.disabled", name, name, ""))
            }
        })
    }

    fn open_session(
        &mut self,
        operator: &Operator,
        admitted_by: Option<&v1::IdentityProvider>,
        token: Option<&UsedToken>,
    ) -> Result<EventDraft, Rejection> {
        let voucher = operator.session.as_ref().map(|session| &session.voucher);
        let is_vouched_for = match voucher {
            Some(Voucher::Provider(name)) => {
                self.sign_on.providers.get(name).is_some_and(|it| Some(&it.settings) == admitted_by)
            }
            Some(Voucher::Operator(id)) => self.operator(id).is_some_and(|owner| owner.grant == operator.grant),
            Some(Voucher::Root) => true,
            None => false,
        };
        if !is_vouched_for || token.is_some_and(|token| self.was_token_used(&token.hash)) {
            return Err(Rejection::Conflict(format!("the access of {}", operator.name)));
        }

        let mut own = Vec::from_iter(self.sessions().filter(|known| known.name == operator.name).cloned());
        // Without its voucher, nothing would end a link.
        own.retain(|known| voucher != Some(&Voucher::Operator(known.id.clone())));
        own.sort_by_key(|known| known.created_at);
        for oldest in own.iter().rev().skip(MAX_PER_NAME - 1) {
            self.operators.remove(&oldest.id)?;
            self.end_sessions_of(&Voucher::Operator(oldest.id.clone()));
        }
        // A provider's users must not keep admins from their links.
        if admitted_by.is_some() && self.sessions().count().max(self.sign_on.used_tokens.len()) >= MAX_SESSIONS {
            let why = format!("there are {MAX_SESSIONS} already: end some with `warren session rm`, or wait");
            return Err(Rejection::Invalid { field: "sessions".to_owned(), why });
        }

        self.sign_on.used_tokens.extend(token.map(|token| (token.hash.clone(), token.expires_at)));
        self.operators.create(operator.clone(), self.revision)?;
        let kind = if operator.invitation.is_some() { "session.invited" } else { "session.opened" };
        Ok(EventDraft::new(kind, &operator.id, &operator.name, operator.grant.to_string()))
    }

    fn end_session(&mut self, id: &OperatorId) -> Option<EventDraft> {
        self.operator(id)?.session.as_ref()?;
        let session = self.operators.remove(id).ok()?;
        self.end_sessions_of(&Voucher::Operator(id.clone()));
        Some(EventDraft::new("session.ended", id, &session.name, ""))
    }

    /// Ends the sessions of pages if an ingress stops serving the web UI at its host. Browsers go on sending them to
    /// whoever has that host next.
    pub(super) fn leave_ui_host(&mut self, before: Option<&str>, after: Option<&str>) {
        if before.is_none() || before == after || self.schema() < SCHEMA_21 {
            return;
        }
        for id in Vec::from_iter(self.sessions().filter(|session| session.is_page()).map(|page| page.id.clone())) {
            self.end_session(&id);
        }
    }

    /// Ends the sessions that a voucher has opened, and the links of these.
    pub(super) fn end_sessions_of(&mut self, voucher: &Voucher) {
        let is_its = |operator: &&Arc<Operator>| operator.session.as_ref().is_some_and(|it| it.voucher == *voucher);
        for id in Vec::from_iter(self.operators().filter(is_its).map(|session| session.id.clone())) {
            self.end_session(&id);
        }
    }
}
