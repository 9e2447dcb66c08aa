//! Counts a service's replicas in nested groups of nodes: one level for each label of `placement.spread`, and the single
//! nodes as the last. Nodes are indices of a round.

use std::{cmp::Ordering, collections::BTreeMap};

use warren_manager_state::Node;
use warren_proto::v1;

/// The groups of nodes, and the number of replicas in each.
#[derive(Debug)]
pub(super) struct Topology {
    /// By node: its groups, widest first, as indices of `counts`.
    groups: Vec<Vec<usize>>,
    /// The single nodes come first, at their own indices.
    counts: Vec<u32>,
    max_per_node: u32,
}

impl Topology {
    /// Groups the nodes. Those without a label are one group, as if they had the same value.
    pub(super) fn new<'a>(nodes: impl ExactSizeIterator<Item = &'a Node>, placement: &v1::Placement) -> Self {
        let labels: Vec<_> = placement.spread.iter().filter_map(|it| it.strip_prefix("node.labels.")).collect();
        let mut counts = vec![0; nodes.len()];
        let mut known = BTreeMap::new();
        let mut groups = Vec::new();
        for (at, node) in nodes.enumerate() {
            let mut own = Vec::new();
            for label in &labels {
                let group = known.entry((own.last().copied(), node.label(label))).or_insert_with(|| {
                    counts.push(0);
                    counts.len() - 1
                });
                own.push(*group);
            }
            own.push(at);
            groups.push(own);
        }
        Self { groups, counts, max_per_node: placement.max_per_node }
    }

    pub(super) fn add(&mut self, node: usize) {
        self.groups[node].iter().for_each(|group| self.counts[*group] += 1);
    }

    pub(super) fn remove(&mut self, node: usize) {
        self.groups[node].iter().for_each(|group| self.counts[*group] -= 1);
    }

    /// Whether a node would be above the limit with `more` further replicas. One can be, if the limit was lowered.
    pub(super) fn exceeds_limit(&self, node: usize, more: u32) -> bool {
        self.max_per_node > 0 && self.counts[node] + more > self.max_per_node
    }

    /// Returns the node that should lose a replica first.
    pub(super) fn fullest(&self, nodes: impl Iterator<Item = usize>) -> Option<usize> {
        nodes.max_by(|&one, &other| {
            let by_limit = self.exceeds_limit(one, 0).cmp(&self.exceeds_limit(other, 0));
            by_limit.then_with(|| self.compare([one, other], None, |_| 0))
        })
    }

    /// Orders two nodes by the replicas in their groups, widest first. Ties go to the groups of the node `home`, so that
    /// a replica moves only if that makes the spread more even. `penalty` is added to the count of a single node.
    pub(super) fn compare(&self, nodes: [usize; 2], home: Option<usize>, penalty: impl Fn(usize) -> u32) -> Ordering {
        let [one, other] = nodes.map(|node| {
            let penalty = penalty(node);
            self.groups[node].iter().enumerate().map(move |(level, &group)| {
                let is_away = home.is_none_or(|home| self.groups[home][level] != group);
                (self.counts[group] + if group == node { penalty } else { 0 }, is_away)
            })
        });
        one.cmp(other)
    }
}
