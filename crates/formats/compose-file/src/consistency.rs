//! Checks that the parts of a project agree with each other.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    error::{Error, Within as _, suggestion},
    node::Node,
    project::{Project, references},
};

/// Keys of a service, and the keys below `deploy` that say the same.
const SYNONYMS: [(&str, &[&str]); 5] = [
    ("scale", &["deploy", "replicas"]),
    ("cpus", &["deploy", "resources", "limits", "cpus"]),
    ("mem_limit", &["deploy", "resources", "limits", "memory"]),
    ("pids_limit", &["deploy", "resources", "limits", "pids"]),
    ("mem_reservation", &["deploy", "resources", "reservations", "memory"]),
];

/// Checks the top-level objects, used or not, before empty values are removed.
pub(crate) fn check_objects(root: &Node) -> Result<(), Error> {
    for section in ["services", "volumes", "secrets", "configs"] {
        for (name, object) in root.entries_of(section) {
            check_object(section, name, object).within(name).within(section)?;
        }
    }
    Ok(())
}

/// Checks the active services.
pub(crate) fn check_services(project: &Project) -> Result<(), Error> {
    let mut containers = BTreeMap::new();
    for (name, service) in project.services() {
        let key = format!("services.{name}");
        check_image(project, service).within(&key)?;
        check_references(project, service).within(&key)?;
        check_settings(service).within(&key)?;
        check_mounts(service).within(&key)?;
        if let Some(container) = service.get("container_name")
            && let Some(other) = containers.insert(container.as_str(), name)
        {
            let error = container.error(format!("the service `{other}` has the same name for its container"));
            return Err(error).within("container_name").within(&key);
        }
    }
    check_cycles(project)
}

fn check_object(section: &str, name: &str, object: &Node) -> Result<(), Error> {
    if name.is_empty() || name.contains(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c)) {
        return Err(object.error("a name may only have letters, digits, `.`, `_` and `-`"));
    }
    let is_external = object.flag("external");
    let sources: &[&str] = match section {
        "secrets" => &["file", "environment"],
        "configs" => &["file", "environment", "content"],
        "volumes" if is_external => return exclusive(object, &["external", "driver", "driver_opts", "labels"]),
        _ => return Ok(()),
    };
    if !is_external && !sources.iter().any(|key| object.has(key)) {
        return Err(object.error(format!("set `{}` or `external`", sources.join("`, `"))));
    }
    exclusive(object, sources)
}

/// Checks that a record has at most one of these keys.
fn exclusive(record: &Node, keys: &[&str]) -> Result<(), Error> {
    let mut present = keys.iter().filter_map(|key| Some((key, record.get(key)?)));
    match (present.next(), present.next()) {
        (Some((first, _)), Some((key, node))) => Err(node.error(format!("cannot be set with `{first}`"))).within(key),
        _ => Ok(()),
    }
}

fn check_image(project: &Project, service: &Node) -> Result<(), Error> {
    if !["image", "build", "provider"].iter().any(|key| service.has(key)) {
        return Err(service.error("set `image` or `build`"));
    }
    let Some(build) = service.get("build") else { return Ok(()) };
    exclusive(build, &["dockerfile", "dockerfile_inline"]).within("build")?;
    if let (Some(platform), Some(platforms)) = (service.get("platform"), build.get("platforms"))
        && !platforms.items().contains(platform)
    {
        return Err(platform.error("is not among `build.platforms`")).within("platform");
    }
    for (key, context) in build.entries_of("additional_contexts") {
        if let Some(name) = context.as_str().and_then(|context| context.strip_prefix("service:"))
            && project.root.at(&["services", name, "build"]).is_none()
        {
            let error = context.error(format!("there is no service `{name}` with `build`"));
            return Err(error).within(key).within("build.additional_contexts");
        }
    }
    Ok(())
}

fn check_references(project: &Project, service: &Node) -> Result<(), Error> {
    for (section, name, node) in references(service) {
        if project.root.at(&[section, name]).is_none() {
            let hint = if section == "volumes" && name.contains(['/', '.']) {
                format!("; for a path, write `./{name}`")
            } else {
                suggestion(name, project.section(section).map(|(name, _)| name))
            };
            return Err(node.error(format!("`{name}` is not defined in the top-level `{section}`{hint}")))
                .within(section);
        }
    }
    for (name, dependency) in service.entries_of("depends_on") {
        if dependency.flag("required") || !project.disabled.contains_key(name) {
            project.service(name, Some(&dependency.location)).within("depends_on")?;
        }
    }
    Ok(())
}

fn check_settings(service: &Node) -> Result<(), Error> {
    exclusive(service, &["network_mode", "networks"])?;
    if let Some(kind) = service.at(&["healthcheck", "test"]).and_then(|test| test.items().first())
        && !matches!(kind.as_str(), Some("CMD" | "CMD-SHELL" | "NONE"))
    {
        return Err(kind.expected("CMD, CMD-SHELL or NONE")).within("healthcheck.test[0]");
    }
    for (key, synonym) in SYNONYMS {
        if let (Some(one), Some(other)) = (service.get(key), service.at(synonym))
            && one != other
        {
            return Err(one.error(format!("differs from `{}`: set only one", synonym.join(".")))).within(key);
        }
    }
    let replicas = service.get("scale").or_else(|| service.at(&["deploy", "replicas"])).and_then(Node::as_i64);
    if let Some(name) = service.get("container_name").filter(|_| replicas > Some(1)) {
        return Err(name.error("cannot be set for more than one replica")).within("container_name");
    }
    for path in [&["gpus"][..], &["deploy", "resources", "reservations", "devices"]] {
        for request in service.at(path).into_iter().flat_map(Node::items) {
            exclusive(request, &["count", "device_ids"]).within(&path.join("."))?;
        }
    }
    for rule in service.at(&["develop", "watch"]).into_iter().flat_map(Node::items) {
        if rule.str_of("action").is_some_and(|action| action.starts_with("sync")) && !rule.has("target") {
            return Err(rule.error("`target` is missing")).within("develop.watch");
        }
    }
    Ok(())
}

fn check_mounts(service: &Node) -> Result<(), Error> {
    let mut targets = BTreeMap::new();
    for key in ["tmpfs", "volumes"] {
        for (index, mount) in service.items_of(key).iter().enumerate() {
            let target = mount.str_of("target").or_else(|| mount.as_str()?.split(':').next()).unwrap_or_default();
            let problem = match targets.insert(target, &mount.location) {
                Some(first) => format!("{target} is already mounted at {first}"),
                None if mount.str_of("type") == Some("bind") && !mount.has("source") => "`source` is missing".into(),
                None => continue,
            };
            return Err(mount.error(problem)).within_item(index).within(key);
        }
    }
    Ok(())
}

/// Searches depth first, without recursion: a chain is as long as the file makes it.
fn check_cycles(project: &Project) -> Result<(), Error> {
    let (mut entered, mut finished) = (BTreeSet::new(), BTreeSet::new());
    for (start, service) in project.services() {
        entered.insert(start);
        let mut path = vec![(start, service.entries_of("depends_on"))];
        while let Some((name, dependencies)) = path.last_mut() {
            let name = *name;
            let Some((next, dependency)) = dependencies.find(|(next, _)| !finished.contains(next)) else {
                finished.insert(name);
                path.pop();
                continue;
            };
            let Some(service) = project.root.at(&["services", next]) else { continue };
            if !entered.insert(next) {
                let cycle: Vec<_> = path.iter().map(|(name, _)| *name).skip_while(|name| *name != next).collect();
                let message = format!("services depend on each other in a cycle: {} -> {next}", cycle.join(" -> "));
                return Err(dependency.error(message)).within(&format!("services.{name}.depends_on"));
            }
            path.push((next, service.entries_of("depends_on")));
        }
    }
    Ok(())
}
