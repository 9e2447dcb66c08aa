//! Keeps one stack's rules and certificate for all hosts away from the hosts of other stacks.

use std::collections::HashMap;

use warren_proto::v1;
use warren_spec::Stack;

/// The hosts and wildcards that rules without a host do not apply to. Managers let only one stack have such rules.
#[derive(Debug, Default)]
pub(super) struct ReservedHosts(HashMap<String, Stack>);

impl ReservedHosts {
    pub(super) fn new(ingresses: &[v1::IngressEntry]) -> Self {
        let specs = ingresses.iter().filter_map(|ingress| ingress.spec.as_ref());
        let hosts = specs.flat_map(|spec| spec.rules.iter().map(|rule| (&rule.host, Stack::split(&spec.name).0)));
        let Some((_, owner)) = hosts.clone().find(|(host, _)| host.is_empty()) else { return Self::default() };
        Self(hosts.filter(|(_, stack)| *stack != owner).map(|(host, stack)| (host.clone(), stack)).collect())
    }

    pub(super) fn contains(&self, host: &str) -> bool {
        !self.0.is_empty() && warren_routing::most_specific(&self.0, host).is_some()
    }

    /// Like [`warren_routing::most_specific`], but the entry for all hosts does not apply to reserved ones.
    pub(super) fn most_specific<'a, T>(
        &self,
        hosts: &'a HashMap<String, T>,
        host: &str,
    ) -> Option<(&'a String, &'a T)> {
        warren_routing::most_specific(hosts, host).filter(|(found, _)| !found.is_empty() || !self.contains(host))
    }
}
