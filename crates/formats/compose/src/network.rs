//! A service's networks, and its names in DNS.

use warren_proto::v1::{self, EndpointMode, NetworkMode};

use crate::{
    context::{Context, Draft},
    field::Field,
    names,
};

/// Stands for Docker's default bridge, whose containers cannot reach those on a project's networks.
const BRIDGE: &str = "docker-bridge";

pub(crate) fn translate(context: &mut Context<'_>, draft: &mut Draft<'_>) {
    let source = draft.source.clone();
    draft.container.ipv4_only = true;
    match source.get("network_mode") {
        Some(field) => mode(context, draft, &field),
        None => networks(context, draft),
    }
    draft.container.extra_hosts = source.texts("extra_hosts");
    draft.container.dns_search = source.texts("dns_search");
    draft.container.dns_search.retain(|domain| !matches!(domain.as_str(), "" | "."));
    if let Some(field) = source.get("hostname") {
        hostname(context, draft, &field);
    }
    if draft.spec.name != draft.name {
        draft.notes.push(format!("is {} in the project", draft.name));
    }
    draft.container.docker_dns = draft.has_own_network();
    draft.container.ipv4_only &= draft.has_own_network();
    if draft.has_own_network() && !draft.is_job() {
        let modes = [("vip", EndpointMode::Vip), ("dnsrr", EndpointMode::Dnsrr)];
        draft.spec.set_endpoint_mode(source.choice("deploy.endpoint_mode", &modes).unwrap_or_default());
        draft.spec.allow_from = source.texts("x-warren.allow_from");
        aliases(context, draft);
    }
}

fn mode(context: &Context<'_>, draft: &mut Draft<'_>, field: &Field<'_>) {
    let text = field.to_text();
    match text.split_once(':').unwrap_or((&text, "")) {
        ("host", "") => draft.container.set_network(NetworkMode::Host),
        ("none", "") => draft.container.set_network(NetworkMode::None),
        ("bridge" | "default", "") => draft.spec.networks = vec![BRIDGE.to_owned()],
        ("service", owner) => {
            let name = context.service_name(owner);
            draft.container.set_network(NetworkMode::None);
            draft.container.network_of.clone_from(&name);
            if draft.spec.depends_on.iter().all(|known| known.name != name) {
                draft.spec.depends_on.push(v1::Dependency {
                    name,
                    condition: v1::DependencyCondition::Started.into(),
                    optional: false,
                });
            }
        }
        _ => field
            .refuse(format!("{text:?} is not supported: use host, none, bridge, service:NAME, or the key networks")),
    }
}

fn networks(context: &Context<'_>, draft: &mut Draft<'_>) {
    let attachments = draft.source.entries("networks");
    draft.spec.internal = !attachments.is_empty();
    for (key, attachment) in attachments {
        let Some(definition) = context.definition("networks", key, &attachment) else { continue };
        definition.choice("driver", &[("bridge", ()), ("overlay", ()), ("default", ())]);
        let name = context.defined_name(key, &definition);
        match (definition.is_true("external"), name.as_str()) {
            // This is how Swarm's stacks ask for these modes.
            (true, "host") => draft.container.set_network(NetworkMode::Host),
            (true, "none") => draft.container.set_network(NetworkMode::None),
            (true, _) => definition.warn(
                "is external, but connects only this project's services: admit other stacks with x-warren.allow_from",
            ),
            (false, _) => {}
        }
        draft.spec.internal &= definition.is_true("internal");
        draft.container.ipv4_only &= !definition.is_true("enable_ipv6");
        draft.spec.networks.push(if warren_spec::is_network_name(key) {
            key.to_owned()
        } else {
            names::hashed(key, key)
        });
    }
    // A network that all services share isolates nothing, and the default one needs no rules on the nodes.
    let is_shared = |key: &String| context.relations.is_shared(key);
    // Other names are kept where possible: services that are deployed at different times must agree on them.
    let may_omit = draft.spec.networks == ["default"] || context.facts.is_default_stack;
    if (may_omit && draft.spec.networks.iter().any(is_shared)) || !draft.has_own_network() {
        draft.spec.networks.clear();
    }
}

fn hostname(context: &Context<'_>, draft: &mut Draft<'_>, field: &Field<'_>) {
    let name = field.to_text();
    if name.len() > 63 || !name.to_ascii_lowercase().split('.').all(warren_spec::is_dns_label) {
        field.warn(format!(
            "{name:?} does not become the containers' hostname: use up to 63 letters, digits, '-' and '.'"
        ));
    } else if name != draft.spec.name && context.is_service_name(&name) {
        field.ignore(&format!("{name:?} is the name of another service"));
    } else {
        draft.container.hostname = name;
    }
}

fn aliases(context: &mut Context<'_>, draft: &mut Draft<'_>) {
    let source = &draft.source;
    let of_networks = source.entries("networks").into_iter().flat_map(|(_, network)| network.items("aliases"));
    let own = source.get("container_name").into_iter().chain(source.get("hostname")).chain(of_networks);
    let links = context.relations.links.get(draft.name).cloned().unwrap_or_default();
    let mut wanted = vec![(draft.name.to_owned(), source.clone())];
    wanted.extend(own.map(|field| (field.to_text(), field)).chain(links));
    for (alias, field) in wanted {
        let alias = alias.to_ascii_lowercase();
        if alias.is_empty() || alias == draft.spec.name || draft.spec.aliases.contains(&alias) {
            continue;
        }
        if context.is_service_name(&alias) {
            field.warn(format!("{alias:?} resolves to the service of that name, not to this one"));
        } else if alias == "localhost" || !warren_spec::is_alias(&alias) {
            field.warn(format!("{alias:?} cannot be a name in DNS: connect to {}", draft.spec.name));
        } else {
            if let Some(other) = isolated_namesake(context, &draft.spec, &alias) {
                field
                    .warn(format!("{alias:?} also resolves to {other}, since names apply to all networks: rename one"));
            }
            draft.trace(&format!("aliases[{}]", draft.spec.aliases.len()), &field);
            let holder = (draft.spec.name.clone(), draft.spec.networks.clone());
            context.aliases.entry(alias.clone()).or_default().push(holder);
            draft.spec.aliases.push(alias);
        }
    }
}

/// Returns a service that already has an alias, and shares no network with `own`.
fn isolated_namesake<'a>(context: &'a Context<'_>, own: &v1::ServiceSpec, alias: &str) -> Option<&'a str> {
    context.aliases.get(alias)?.iter().find_map(|(other, networks)| {
        let is_connected = own.networks == *networks || own.networks.iter().any(|network| networks.contains(network));
        (!is_connected).then_some(other.as_str())
    })
}
