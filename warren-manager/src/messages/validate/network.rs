//! Validates by which names a service is reached, and by whom.

use warren_proto::v1::{self, NetworkMode};
use warren_spec::{AllowedClient, is_alias, is_network_name};

use super::{Invalid, entries, invalid};

pub(super) fn check(spec: &v1::ServiceSpec) -> Result<(), Invalid> {
    // The clients need not exist, so stacks can be applied in any order.
    entries("spec.allow_from", &spec.allow_from, |it| it.parse::<AllowedClient>().err())?;
    entries("spec.aliases", &spec.aliases, |it| {
        (!is_alias(it)).then(|| format!("{it:?} is not a DNS name: use a-z, 0-9, '-', '_' and '.'"))
    })?;
    entries("spec.networks", &spec.networks, |it| {
        (!is_network_name(it)).then(|| format!("{it:?} is not a network's name"))
    })?;
    let Some(container) = &spec.container else { return Ok(()) };
    let (mode, owner) = (container.network(), &container.network_of);
    if (mode == NetworkMode::Host || !owner.is_empty()) && (spec.internal || !spec.networks.is_empty()) {
        let field = if spec.internal { "spec.internal" } else { "spec.networks" };
        return invalid(field, "cannot be enforced: its containers have no network of their own");
    }
    if !owner.is_empty() && (mode != NetworkMode::None || spec.depends_on.iter().all(|it| it.name != *owner)) {
        return invalid("spec.container.network_of", format!("needs the network none, and a dependency on {owner:?}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use crate::messages::validate::{Policy, service_spec};

    #[test]
    fn names_that_would_break_the_files_or_rules_of_a_node_are_refused() {
        let policy = Policy { containers: warren_spec::Policy::everything(), ..Policy::default() };
        for (mut spec, field) in [
            (json!({"aliases": ["my_db.local", "a b"]}), "aliases[1]"),
            (json!({"networks": ["front", "a\"b"]}), "networks[1]"),
            (json!({"internal": true, "container": {"network": "NETWORK_MODE_HOST"}}), "internal"),
            (json!({"container": {"network": "NETWORK_MODE_NONE", "networkOf": "vpn"}}), "container.network_of"),
            (json!({"container": {"extraHosts": ["a=host-gateway", "a\nb=::1"]}}), "container.extra_hosts[1]"),
            (json!({"container": {"dnsSearch": ["Example.org.", "a\nb"]}}), "container.dns_search[1]"),
        ] {
            spec["name"] = json!("web");
            spec["container"]["image"] = json!("a");
            let refusal = service_spec(from_value(spec).expect("a spec"), &policy).expect_err(field);
            assert_eq!(refusal.field, format!("spec.{field}"));
        }
    }
}
