//! Attributes durations and outcomes of containers that had no group when they were recorded.
//!
//! On hosts of other engines, a container is named only after it has started. Until then, each of its durations and
//! outcomes is an entry of its own, which the agent adds to the container's group. Before it changes the group's value,
//! it writes the result into the entry: an agent that continues after a crash writes the same value, so
//! that nothing is lost or counted twice.

use std::{collections::HashMap, time::Duration};

use warren_agent_ebpf::abi::{
    container::{self, RecordKey, Unnamed, UnnamedKey},
    group,
    provisional::{self, stage},
};
use warren_histogram::{Histogram, slot};

use super::{
    Error, Maps,
    maps::{BPF_EXIST, Written},
};

/// Time after which the records of a container with neither a name nor a provisional group are accounted to `unknown`.
const MAX_WAIT: Duration = Duration::from_secs(30);

impl Maps {
    /// Returns the ids and cgroups of containers whose records or provisional groups wait for a name.
    pub fn unnamed(&self) -> Vec<(String, u64)> {
        let text = |id: &[u8]| String::from_utf8_lossy(id).trim_end_matches('\0').to_owned();
        let written = self.written();
        let records = written.unnamed.iter().flatten().map(|(key, record)| (text(&record.id), key.cgroup));
        let waiting = written.provisional.iter().flatten().filter(|(_, group)| group.stage == stage::WAITING);
        let mut found: Vec<_> = records.chain(waiting.map(|(_, group)| (text(&group.id), group.cgroup))).collect();
        found.sort();
        found.dedup();
        found
    }

    /// Adds the records and provisional groups of containers to groups, which are given by cgroup.
    ///
    /// # Errors
    ///
    /// When a map cannot be written. The next call of `attribute_unnamed` continues where this one stopped.
    pub fn attribute(&self, groups: &HashMap<u64, u32>) -> Result<(), Error> {
        let mut written = self.written();
        complete(&mut written)?;
        groups.iter().try_for_each(|(cgroup, group)| written.name_provisional(*cgroup, *group))?;
        let records = written.unnamed.iter().flatten();
        let own: Vec<_> = records.filter_map(|(key, record)| Some((key, record, *groups.get(&key.cgroup)?))).collect();
        own.into_iter().try_for_each(|(key, record, group)| add(&mut written, key, record, group))
    }

    /// Attributes the records of containers that have a group by now, and those older than `MAX_WAIT`.
    /// `now` is `CLOCK_MONOTONIC` time.
    ///
    /// # Errors
    ///
    /// When a map cannot be written. The next call continues where this one stopped.
    pub(super) fn attribute_unnamed(&self, now: Duration) -> Result<(), Error> {
        let mut written = self.written();
        complete(&mut written)?;
        let oldest = u64::try_from(now.saturating_sub(MAX_WAIT).as_nanos()).unwrap_or(u64::MAX);
        let records: Vec<_> = written.unnamed.iter().flatten().collect();
        for (key, record) in records {
            let current = written.groups.get(&key.cgroup, 0).ok().filter(|group| !provisional::is_unnamed(*group));
            let group = current.or_else(|| match written.provisional.get(&provisional::number(key.cgroup), 0) {
                Ok(found) => (found.stage != stage::WAITING).then_some(found.group),
                Err(_) => (record.at_ns < oldest).then_some(group::UNASSIGNED),
            });
            if let Some(group) = group {
                add(&mut written, key, record, group)?;
            }
        }
        Ok(())
    }
}

/// Adds a record to a group.
fn add(written: &mut Written, key: UnnamedKey, mut record: Unnamed, group: u32) -> Result<(), Error> {
    record.to = RecordKey { group, kind: key.kind as u16, by_agent: 1 };
    if key.kind < container::DURATIONS {
        let mut histogram = written.durations.get(&record.to, 0).unwrap_or(Histogram::EMPTY);
        histogram.observe(record.duration_ns);
        record.count = histogram.slots[slot(record.duration_ns)];
        record.sum_ns = histogram.sum_ns;
    } else {
        record.count = written.counts.get(&record.to, 0).unwrap_or(0) + 1;
    }
    written.unnamed.insert(key, record, BPF_EXIST).map_err(|source| Error::Map { map: "UNNAMED", source })?;
    finish(written, key, record)
}

/// Completes an operation that an earlier agent process did not finish. There is one at most.
fn complete(written: &mut Written) -> Result<(), Error> {
    let begun = written.unnamed.iter().flatten().find(|(_, record)| record.to != RecordKey::default());
    begun.map_or(Ok(()), |(key, record)| finish(written, key, record))
}

/// Writes a group's new value, and removes the record.
fn finish(written: &mut Written, key: UnnamedKey, record: Unnamed) -> Result<(), Error> {
    if key.kind < container::DURATIONS {
        let mut histogram = written.durations.get(&record.to, 0).unwrap_or(Histogram::EMPTY);
        histogram.slots[slot(record.duration_ns)] = record.count;
        histogram.sum_ns = record.sum_ns;
        written.durations.insert(record.to, histogram, 0)
    } else {
        written.counts.insert(record.to, record.count, 0)
    }
    .map_err(|source| Error::Map { map: "CONTAINER_DURATIONS", source })?;
    written.unnamed.remove(&key).map_err(|source| Error::Map { map: "UNNAMED", source })
}
