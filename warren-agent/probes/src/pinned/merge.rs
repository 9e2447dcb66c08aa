//! Merges the entries of a map, each exactly once even if the agent is killed.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    ptr, slice,
};

use aya::{
    Pod,
    maps::{Array, MapData, MapError},
};
use warren_agent_ebpf::abi::{
    group,
    provisional::{self, Provisional, stage},
};

use super::{Hash, bytes};

/// Adds the entries of provisional groups to those of their workloads.
pub(crate) struct Merger<'a> {
    pub(crate) provisional: &'a Hash<u32, Provisional>,
    pub(crate) intent: &'a mut Array<MapData, u64>,
}

impl Merger<'_> {
    /// Merges the entries of a map. `groups` returns the fields of a key that are groups.
    pub(super) fn merge<K: Pod, V: Pod, const N: usize>(
        &mut self,
        (name, map): (&str, &mut Hash<K, V>),
        groups: fn(&mut K) -> [&mut u32; N],
    ) -> Result<(), MapError> {
        let keys: Vec<_> = map.keys().flatten().collect();
        for from in keys {
            let mut to = from;
            groups(&mut to).into_iter().for_each(|group| *group = self.target(*group));
            if bytes(&to) == bytes(&from) {
                continue;
            }
            // The sum's fingerprint is stored before the sum. If the agent is killed before the removal, the next one
            // comes to this entry first, and sees that it has been added.
            let (value, known) = (map.get(&from, 0)?, map.get(&to, 0).ok());
            if known.map(|known| fingerprint(name, &from, &known)) == Some(self.intent.get(&0, 0)?) {
                map.remove(&from)?;
                continue;
            }
            let sum = known.map_or(value, |known| add(known, &value));
            self.intent.set(0, fingerprint(name, &from, &sum), 0)?;
            let inserted = map.insert(to, sum, 0);
            map.remove(&from)?;
            // A full map has room only now.
            inserted.or_else(|_| map.insert(to, sum, 0))?;
        }
        Ok(())
    }

    /// Returns the group to which the entries of one are added; itself if they stay.
    fn target(&self, number: u32) -> u32 {
        if !provisional::is_provisional(number) {
            return number;
        }
        match self.provisional.get(&number, 0) {
            Ok(found) if found.stage == stage::MERGING => provisional::merged(found.group),
            Ok(_) => number,
            // A socket has outlived its group.
            Err(_) => provisional::merged(group::UNASSIGNED),
        }
    }
}

fn fingerprint(map: &str, key: &impl Pod, value: &impl Pod) -> u64 {
    let mut hasher = DefaultHasher::new();
    (map, bytes(key), bytes(value)).hash(&mut hasher);
    hasher.finish()
}

/// Adds two values that consist of counts of 64 bits.
fn add<V: Pod>(mut sum: V, other: &V) -> V {
    const { assert!(align_of::<V>() == align_of::<u64>()) };
    // SAFETY: aligned, and any bytes are a value of plain old data.
    let counts: &mut [u64] = unsafe { slice::from_raw_parts_mut(ptr::from_mut(&mut sum).cast(), size_of::<V>() / 8) };
    for (count, more) in counts.iter_mut().zip(bytes(other).as_chunks().0) {
        *count = count.wrapping_add(u64::from_ne_bytes(*more));
    }
    sum
}
