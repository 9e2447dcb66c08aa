//! The requests of an edge or a container, from both maps that count them.

use aya::Pod;
use warren_agent_ebpf::abi::requests::{Rejections, Requests};

use crate::pinned::Hash;

#[derive(Clone, Copy)]
pub(crate) struct RequestTally {
    pub(crate) all: Requests,
    pub(crate) rejected: Rejections,
}

impl RequestTally {
    pub(crate) const NONE: Self = Self { all: Requests::NONE, rejected: [0; _] };

    pub(super) fn read<K: Pod>(all: &Hash<K, Requests>, rejected: &Hash<K, Rejections>, key: &K) -> Self {
        // The part first, so that it never exceeds the whole.
        let rejected = rejected.get(key, 0).unwrap_or_default();
        Self { all: all.get(key, 0).unwrap_or(Requests::NONE), rejected }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.all.merge(&other.all);
        self.rejected.iter_mut().zip(other.rejected).for_each(|(sum, count)| *sum += count);
    }
}
