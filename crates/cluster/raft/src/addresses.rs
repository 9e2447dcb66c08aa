//! Addresses of members, which may move.
//!
//! Addresses are part of the membership, and changing that takes a quorum. When a majority has moved, there is none at
//! the recorded addresses. Members therefore tell each other where they are, and use that until it is committed.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

/// Where a member says that it is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Location {
    pub(crate) id: u64,
    pub(crate) address: String,
}

/// The answer to a member that has announced its location.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Locations {
    pub(crate) own: Location,
    /// Where the answering member expects the others. These may be outdated, so they are only places to ask.
    pub(crate) others: Vec<String>,
}

/// The current addresses of all members. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Addresses(Arc<Mutex<Known>>);

#[derive(Debug)]
struct Known {
    own: Location,
    members: BTreeMap<u64, Whereabouts>,
}

#[derive(Debug)]
struct Whereabouts {
    recorded: String,
    announced: Option<String>,
}

impl Addresses {
    pub(crate) fn new(own: Location) -> Self {
        Self(Arc::new(Mutex::new(Known { own, members: BTreeMap::new() })))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock()
    }

    pub(crate) fn own(&self) -> Location {
        self.known().own.clone()
    }

    pub(crate) fn set_own(&self, address: &str) {
        address.clone_into(&mut self.known().own.address);
    }

    /// Notes the address that the membership has for a member. If it is new, it replaces an announced one.
    pub(crate) fn record(&self, id: u64, recorded: &str) {
        let mut known = self.known();
        if known.members.get(&id).is_none_or(|member| member.recorded != recorded) {
            known.members.insert(id, Whereabouts { recorded: recorded.to_owned(), announced: None });
        }
    }

    /// Notes where a member says that it is.
    pub(crate) fn announce(&self, Location { id, address }: Location) {
        if let Some(member) = self.known().members.get_mut(&id) {
            member.announced = Some(address);
        }
    }

    /// Returns the address to use for a member; empty if none was recorded.
    pub(crate) fn of(&self, id: u64) -> String {
        self.known()
            .members
            .get(&id)
            .map(|it| it.announced.as_ref().unwrap_or(&it.recorded).clone())
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announcement_applies_until_the_membership_changes() {
        let addresses = Addresses::new(Location { id: 1, address: "own".to_owned() });
        addresses.record(2, "a");
        addresses.announce(Location { id: 2, address: "b".to_owned() });
        addresses.record(2, "a");
        assert_eq!(addresses.of(2), "b");
        addresses.record(2, "c");
        assert_eq!(addresses.of(2), "c", "the membership is newer");
        addresses.record(2, "a");
        assert_eq!(addresses.of(2), "a", "it has moved back");
    }
}
