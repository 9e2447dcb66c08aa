//! Keeps the resource attributes of workloads beside their counts. An engine forgets a container that has been removed,
//! and a store would take the same counts under other attributes for new ones.

use std::collections::BTreeMap;

use super::{
    Error, Maps,
    pinned::{Hash, pinned_maps},
};

/// Names and values, each followed by a zero.
type Encoded = [u8; 1024];

pinned_maps! {
    pub(super) struct AttributeMaps {
        by_group: Hash<u32, Encoded> = "GROUP_ATTRIBUTES".copied().by_group(|group| *group),
    }
}

impl Maps {
    /// Returns the attributes that were saved for a group, if any.
    #[must_use]
    pub fn attributes(&self, group: u32) -> Option<BTreeMap<String, String>> {
        let encoded = AttributeMaps::open(self.directory()).ok()?.by_group.get(&group, 0).ok()?;
        let text = String::from_utf8_lossy(&encoded);
        let mut parts = text.trim_end_matches('\0').split('\0').map(str::to_owned);
        Some(std::iter::from_fn(|| parts.next().zip(parts.next())).collect())
    }

    /// Saves the attributes of a group, as far as they fit.
    ///
    /// # Errors
    ///
    /// When the map cannot be written.
    pub fn save_attributes(&self, group: u32, attributes: &BTreeMap<String, String>) -> Result<(), Error> {
        let text = String::from_iter(attributes.iter().map(|(name, value)| format!("{name}\0{value}\0")));
        let mut encoded: Encoded = [0; _];
        encoded.iter_mut().zip(text.bytes()).for_each(|(slot, byte)| *slot = byte);
        AttributeMaps::open(self.directory())?
            .by_group
            .insert(group, encoded, 0)
            .map_err(Error::map("GROUP_ATTRIBUTES"))
    }
}
