//! Finds members that have moved, and lets them find this one. Neither needs a quorum.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;

use super::{Member, Node};
use crate::{
    addresses::{Location, Locations},
    network::Message,
};

const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

impl Node {
    /// Returns the address at which a member is expected: the one that it has announced, else the recorded one.
    #[must_use]
    pub fn address_of(&self, member: &Member) -> String {
        self.addresses.record(member.id, &member.address);
        self.addresses.of(member.id)
    }

    /// Sets the address that this manager announces, and takes over those that have changed in the membership.
    pub fn refresh_addresses(&self, own: &str) {
        self.addresses.set_own(own);
        for member in self.status().members {
            self.addresses.record(member.id, &member.address);
        }
    }

    /// Exchanges addresses with all members, and with the managers at `hints`. Returns where these expect the other
    /// members, as hints for the next call.
    pub async fn announce(&self, hints: impl IntoIterator<Item = String>) -> BTreeSet<String> {
        let places: BTreeSet<_> = self.addresses_of_others().into_iter().chain(hints).collect();
        join_all(places.iter().map(|address| self.announce_to(address))).await.into_iter().flatten().flatten().collect()
    }

    async fn announce_to(&self, address: &str) -> Option<Vec<String>> {
        let message = serde_json::to_vec(&Message::Announce(self.addresses.own())).ok()?;
        let answer = self.transport.call(None, address, message, ANNOUNCE_TIMEOUT).await.ok()?;
        let Locations { own, others } = serde_json::from_slice(&answer).ok()?;
        self.addresses.announce(own);
        Some(others)
    }

    /// Handles another member's announcement.
    pub(super) fn announced(&self, location: Location) -> Locations {
        self.addresses.announce(location);
        Locations { own: self.addresses.own(), others: self.addresses_of_others() }
    }

    /// Returns the addresses at which the other members are expected.
    #[must_use]
    pub fn addresses_of_others(&self) -> Vec<String> {
        let status = self.status();
        status.members.iter().filter(|member| member.id != status.id).map(|member| self.address_of(member)).collect()
    }
}
