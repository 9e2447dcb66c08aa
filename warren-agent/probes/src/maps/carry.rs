//! Copies the entries that change on their way to another layout.

use std::path::Path;

use warren_agent_ebpf::abi::{
    container::{Container, flag, state},
    counter, dns,
};

use super::{Control, Written};
use crate::{
    Error,
    pinned::{CopyEntries as _, Hash, open},
};

/// Copies the containers that have started, so that their stops are timed whole. The others are counted as lost: a
/// start during the pause would look like one that has failed. The agent adds them again once they run.
pub(super) fn copy_started(from: &Path, to: &Path) -> Result<(), Error> {
    let containers: Hash<u64, Container> = open(from, "CONTAINERS")?;
    let aliases: Hash<u64, u64> = open(from, "ALIASES")?;
    let mut new = Written::open(to)?;
    let alive = containers.iter().flatten().filter(|(_, it)| it.state != state::EXITED);
    let (started, others): (Vec<_>, Vec<_>) = alive.partition(|(_, it)| it.state >= state::RUNNING);
    for (cgroup, mut container) in started {
        container.flags |= flag::SEEDED;
        new.ids.insert(container.id, cgroup, 0).map_err(Error::map("IDS"))?;
        new.containers.insert(cgroup, container, 0).map_err(Error::map("CONTAINERS"))?;
    }
    for (inner, owner) in aliases.iter().flatten().filter(|(_, owner)| new.containers.get(owner, 0).is_ok()) {
        new.aliases.insert(inner, owner, 0).map_err(Error::map("ALIASES"))?;
    }
    Control::open(to)?.count(counter::LIFECYCLE_ABANDONED, others.len())
}

/// Copies the pending queries of another layout. Those of a layout without tallies end before [`dns::Pending::name`].
pub(super) fn copy_pending(from: &Path, to: &Path) -> Result<(), Error> {
    const MAP: &str = "DNS_PENDING";
    type Words<const N: usize> = Hash<dns::PendingKey, [u64; N]>;
    let mut new: Words<{ size_of::<dns::Pending>() / 8 }> = open(to, MAP)?;
    match open::<Words<4>>(from, MAP) {
        Ok(old) => old.iter().flatten().try_for_each(|(key, [a, b, c, d])| new.insert(key, [a, b, c, d, 0, 0], 0)),
        Err(_) => open::<Words<6>>(from, MAP)?.copy_to(&mut new),
    }
    .map_err(Error::map(MAP))
}
