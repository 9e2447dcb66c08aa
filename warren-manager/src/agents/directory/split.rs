//! How a deployment divides the traffic of a service between its old and new containers.

use warren_proto::v1;

use crate::{ids::ServiceId, state::State};

/// The weight of all traffic.
const ALL: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Split {
    from: u64,
    to: u64,
    /// Percentage of the traffic for the new containers.
    weight: u32,
}

impl Split {
    /// Returns a service's split; `None` if its ready containers get equal shares.
    pub(super) fn of(state: &State, service: &ServiceId) -> Option<Self> {
        let deployment = state.active_deployment(service)?;
        Some(Self { from: deployment.from, to: deployment.to, weight: deployment.weight?.min(ALL) })
    }

    /// Returns the services whose split differs between two states. One may be repeated.
    pub(super) fn changed<'a>(old: &'a State, new: &'a State) -> impl Iterator<Item = &'a ServiceId> {
        let deployments = old.active_deployments().chain(new.active_deployments());
        deployments.map(|deployment| &deployment.service).filter(|id| Self::of(old, id) != Self::of(new, id))
    }

    /// Returns the revision and weight of the side to which a container of this revision belongs.
    fn side(self, revision: u64) -> (u64, u32) {
        if revision >= self.to { (self.to, self.weight) } else { (self.from, ALL - self.weight) }
    }

    /// Sets the weights of endpoints, which are given with their containers' revisions. Sets none if all that are ready
    /// would get no traffic: the wrong revision is better than none.
    pub(super) fn weigh(self, endpoints: &mut [(u64, v1::Endpoint)]) {
        let ready = endpoints.iter().filter(|(_, endpoint)| endpoint.healthy);
        if ready.map(|(revision, _)| self.side(*revision).1).max() == Some(0) {
            return;
        }
        for (revision, endpoint) in endpoints {
            let (revision, weight) = self.side(*revision);
            (endpoint.revision, endpoint.weight) = (revision, Some(weight));
            endpoint.healthy &= weight > 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Weighs containers, given by revision and readiness, in a deployment from revision 1 to 3.
    fn weighed<const N: usize>(weight: u32, containers: [(u64, bool); N]) -> [(u64, Option<u32>, bool); N] {
        let mut endpoints =
            containers.map(|(revision, healthy)| (revision, v1::Endpoint { healthy, ..Default::default() }));
        Split { from: 1, to: 3, weight }.weigh(&mut endpoints);
        endpoints.map(|(_, endpoint)| (endpoint.revision, endpoint.weight, endpoint.healthy))
    }

    #[test]
    fn all_earlier_revisions_share_the_old_weight() {
        let (old, new) = ((1, Some(90), true), (3, Some(10), true));
        assert_eq!(weighed(10, [(1, true), (2, true), (3, true), (4, true)]), [old, old, new, new]);
    }

    /// Compare <https://github.com/argoproj/argo-rollouts/issues/3420>.
    #[test]
    fn a_side_without_weight_gets_traffic_only_if_the_other_is_not_ready() {
        assert_eq!(weighed(0, [(1, true), (3, true)]), [(1, Some(100), true), (3, Some(0), false)]);
        assert_eq!(weighed(100, [(1, true), (3, true)]), [(1, Some(0), false), (3, Some(100), true)]);
        assert_eq!(weighed(0, [(1, false), (3, true)]), [(0, None, false), (0, None, true)]);
        assert_eq!(weighed(100, [(1, true)]), [(0, None, true)]);
    }
}
