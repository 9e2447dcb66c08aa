//! Managers, and join tokens.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Record, Rejection, State, Table, events::EventDraft};
use crate::clock::Timestamp;

/// A member of the Raft group, or a manager that is joining it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manager {
    /// Raft id; never reused.
    pub id: u64,
    /// The machine's name.
    pub hostname: String,
    /// When it joined.
    pub created_at: Timestamp,
    /// Whether it should be a voter; otherwise it is a learner.
    #[serde(default = "votes")]
    pub voter: bool,
}

fn votes() -> bool {
    true
}

impl Record for Manager {
    type Id = u64;
    type Name = String;
    const KIND: &'static str = "manager";

    fn table(state: &State) -> &Table<Self> {
        &state.managers
    }

    fn id(&self) -> &u64 {
        &self.id
    }

    fn name(&self) -> Option<String> {
        None
    }

    fn label(&self) -> String {
        format!("manager {}", self.id)
    }
}

/// The role that a join token grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenRole {
    /// A member of the Raft group.
    Manager,
    /// A node with an agent.
    Worker,
}

impl TokenRole {
    fn name(self) -> &'static str {
        match self {
            Self::Manager => "manager",
            Self::Worker => "worker",
        }
    }
}

/// A join token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// Hash of its secret.
    pub hash: String,
    /// The role that it grants.
    pub role: TokenRole,
    /// When it was created.
    pub created_at: Timestamp,
    /// When it expires.
    pub expires_at: Timestamp,
}

impl Record for JoinToken {
    type Id = String;
    type Name = String;
    const KIND: &'static str = "token";

    fn table(state: &State) -> &Table<Self> {
        &state.tokens
    }

    fn id(&self) -> &String {
        &self.hash
    }

    fn name(&self) -> Option<String> {
        None
    }

    fn label(&self) -> String {
        "token".to_owned()
    }
}

impl State {
    /// All managers, by id.
    pub fn managers(&self) -> impl Iterator<Item = &Arc<Manager>> {
        self.managers.values()
    }

    /// A manager by id.
    #[must_use]
    pub fn manager(&self, id: u64) -> Option<&Arc<Manager>> {
        self.managers.get(&id)
    }

    /// Returns the id for the next manager.
    #[must_use]
    pub fn next_manager(&self) -> u64 {
        self.next_manager.max(1)
    }

    /// Skips the next `count` manager ids, so that no manager gets them.
    pub fn skip_managers(&mut self, count: u64) {
        self.next_manager = self.next_manager() + count;
    }

    /// All join tokens, by hash.
    pub fn tokens(&self) -> impl Iterator<Item = &Arc<JoinToken>> {
        self.tokens.values()
    }

    /// A join token by hash.
    #[must_use]
    pub fn token(&self, hash: &str) -> Option<&Arc<JoinToken>> {
        self.tokens.get(&hash.to_owned())
    }

    pub(super) fn admit_manager(&mut self, manager: &Manager) -> Result<EventDraft, Rejection> {
        if manager.id != self.next_manager() {
            return Err(Rejection::Conflict(format!("the id of manager {}", manager.id)));
        }
        self.next_manager = manager.id + 1;
        self.managers.put(manager.clone(), self.revision);
        Ok(EventDraft::new("manager.admitted", manager.id, &manager.hostname, ""))
    }

    pub(super) fn set_manager(&mut self, id: u64, voter: bool) -> Result<EventDraft, Rejection> {
        let manager = Manager { voter, ..Manager::clone(self.managers.find(&id)?) };
        let draft =
            EventDraft::new(if voter { "manager.promoted" } else { "manager.demoted" }, id, &manager.hostname, "");
        self.managers.put(manager, self.revision);
        Ok(draft)
    }

    pub(super) fn rename_manager(&mut self, id: u64, hostname: &str) -> Result<EventDraft, Rejection> {
        let known = self.managers.find(&id)?;
        let draft = EventDraft::new("manager.renamed", id, hostname, format!("from {}", known.hostname));
        let manager = Manager { hostname: hostname.to_owned(), ..Manager::clone(known) };
        self.managers.put(manager, self.revision);
        Ok(draft)
    }

    pub(super) fn remove_manager(&mut self, id: u64) -> Result<EventDraft, Rejection> {
        let manager = self.managers.remove(&id)?;
        Ok(EventDraft::new("manager.removed", id, &manager.hostname, ""))
    }

    pub(super) fn put_token(&mut self, token: &JoinToken) -> EventDraft {
        self.tokens.retain(|known| known.expires_at > token.created_at);
        self.tokens.put(token.clone(), self.revision);
        let beginning: String = token.hash.chars().take(12).collect();
        EventDraft::new("token.created", beginning, "", token.role.name())
    }

    pub(super) fn revoke_tokens(&mut self, role: TokenRole) -> EventDraft {
        self.tokens.retain(|token| token.role != role);
        EventDraft::new("token.revoked", "", "", format!("all of role {}", role.name()))
    }
}
