//! Adds to a converted project what its keys imply: default networks, names, targets and dependencies.

use crate::{
    env_files,
    error::Error,
    node::{Node, Value, Variables},
    paths,
    reader::Reader,
    schema::PROJECT,
    short,
};

pub(crate) fn normalize(root: &mut Node, name: &str, variables: &Variables, reader: &mut Reader) -> Result<(), Error> {
    root.remove("version");
    root.insert("name", root.here(name));
    for service in root.find_mut("services.*") {
        add_network(service);
        add_dependencies(service);
        add_defaults(service, reader)?;
        tidy(service);
        if let Some(build) = service.get_mut("build") {
            env_files::pass_through(build, "args", variables, reader)?;
            build.extract("args", |_, value| value.is_null());
        }
    }
    root.add_entry("networks", "default", root.here(root.map_here([("ipam", Value::EMPTY_MAP)])));
    for section in ["networks", "volumes", "secrets", "configs"] {
        for (key, object) in root.entries_of_mut(section) {
            reader.charge(name.len(), &object.location)?;
            object.set_default("name", if object.flag("external") { key.clone() } else { format!("{name}_{key}") });
        }
    }
    PROJECT.remove_zeros(root);
    Ok(())
}

fn add_network(service: &mut Node) {
    if !service.has("network_mode") && !service.has("provider") && service.entries_of("networks").next().is_none() {
        service.add_entry("networks", "default", service.here(Value::Null));
    }
}

/// A service depends on those that it links to, and on those whose namespaces or volumes it shares.
fn add_dependencies(service: &mut Node) {
    let mut implied = Vec::new();
    let mut imply = |node: &Node, reference: Option<&str>, restart: bool| {
        if let Some(name) = reference.and_then(|reference| reference.split(':').next()) {
            let mut dependency = node.here(short::started(node));
            dependency.set_default("restart", restart);
            implied.push((name.to_owned(), dependency));
        }
    };
    for link in service.items_of("links") {
        imply(link, link.as_str(), true);
    }
    for mode in ["network_mode", "ipc", "pid", "uts"].into_iter().filter_map(|key| service.get(key)) {
        imply(mode, mode.as_str().and_then(|mode| mode.strip_prefix("service:")), true);
    }
    for source in service.items_of("volumes_from") {
        imply(source, source.as_str().filter(|source| !source.starts_with("container:")), false);
    }
    implied.into_iter().for_each(|(name, dependency)| service.add_entry("depends_on", &name, dependency));
}

/// Adds the defaults that depend on other keys.
fn add_defaults(service: &mut Node, reader: &mut Reader) -> Result<(), Error> {
    if let Some(build) = service.get_mut("build").filter(|build| !build.has("dockerfile_inline")) {
        build.set_default("dockerfile", "Dockerfile");
    }
    for secret in service.find_mut("secrets.*") {
        secret.set_default("target", format!("/run/secrets/{}", secret.str_of("source").unwrap_or_default()));
    }
    for pattern in ["gpus.*", "deploy.resources.reservations.devices.*"] {
        for request in service.find_mut(pattern).into_iter().filter(|request| !request.has("device_ids")) {
            request.set_default("count", Value::Integer(-1));
        }
    }
    for (from, pattern, to) in [("image", "pre_start.*", "image"), ("scale", "deploy", "replicas")] {
        if let Some(node) = service.get(from).cloned() {
            for record in service.find_mut(pattern).into_iter().filter(|record| !record.has(to)) {
                record.insert(to, reader.copy(&node, &node.location)?);
            }
        }
    }
    Ok(())
}

/// Chooses one of several ways to write the same.
fn tidy(service: &mut Node) {
    for target in service.find_mut("volumes.*.target") {
        target.value = paths::clean(target.as_str().unwrap_or_default()).into();
    }
    for bind in service.find_mut("volumes.*.bind").into_iter().filter(|bind| bind.flag("create_host_path")) {
        bind.remove("create_host_path");
    }
    if let Some(Node { value: Value::List(servers), .. }) = service.get_mut("dns") {
        servers.retain(|server| server.as_str() != Some(""));
    }
    for pattern in ["extra_hosts", "build.extra_hosts"] {
        if let Some(Node { value: Value::List(hosts), .. }) = service.find_mut(pattern).pop() {
            hosts.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
        }
    }
}
