//! Answers `ListServiceUsage`: one row of figures for each service and node.

use warren_proto::v1;
use warren_spec::Stack;

use super::{
    excerpt::Excerpt,
    recording::Reporter,
    tally::{Tally, Topic},
};
use crate::{ids::NodeId, state::Service};

impl Excerpt<'_> {
    /// Returns the figures of the services of some stacks, and of all nodes.
    pub(crate) fn usage(&self, includes: impl Fn(&Stack) -> bool) -> v1::ListServiceUsageResponse {
        let state = self.present.state;
        let services = state.services().filter(|it| includes(&it.stack)).filter_map(|it| self.service_usage(it));
        let nodes = state.nodes().filter_map(|node| {
            let machine = self.reporting(&node.id)?.machine;
            let (cpu_cores, memory_bytes) = (machine.cpu_cores?, machine.memory_bytes as f64);
            Some(v1::NodeUsage { node_id: node.id.to_string(), cpu_cores, memory_bytes })
        });
        v1::ListServiceUsageResponse { services: services.collect(), nodes: nodes.collect() }
    }

    fn service_usage(&self, service: &Service) -> Option<v1::ServiceUsage> {
        let [mut requests, mut queries, mut connects] = <[Tally; 3]>::default();
        let sums = self.sums(service, |topic| matches!(topic, Topic::Requests | Topic::Queries | Topic::Peer(_)));
        for (topic, tally, _) in &sums {
            match topic {
                Topic::Requests => requests.merge(tally),
                Topic::Queries => queries.merge(tally),
                _ => connects.merge(tally),
            }
        }
        let running = self.present.state.containers_of(&service.id).filter(|it| !it.status.state.is_terminal());
        let used: Vec<_> = running.filter_map(|it| self.reporting(it.node.as_ref()?)?.containers.get(&it.id)).collect();
        (!sums.is_empty() || !used.is_empty()).then(|| v1::ServiceUsage {
            service_id: service.id.to_string(),
            stack: service.stack.to_string(),
            name: service.spec.name.clone(),
            cpu_cores: used.iter().filter_map(|it| it.cpu_cores).reduce(|a, b| a + b),
            memory_bytes: used.iter().map(|it| it.memory_bytes as f64).reduce(|a, b| a + b),
            request_rate: Some(requests.attempts() / self.seconds()).filter(|rate| *rate > 0.0),
            request_failure_share: requests.failure_share(),
            request_p99: requests.durations.summary().map(|times| times.p99),
            dns_failure_share: queries.failure_share(),
            connect_failure_share: connects.failure_share(),
        })
    }

    /// Returns what a node has reported, if its usage is current.
    fn reporting(&self, node: &NodeId) -> Option<&Reporter> {
        self.recording.nodes.get(node).filter(|node| node.usage.current(self.present.now).is_some())
    }
}
