//! A service's ingress, from `x-warren` or from labels for Traefik.

use std::{collections::BTreeSet, net::IpAddr};

use warren_proto::v1::{self, object::Spec};

use crate::{
    context::{Context, Draft, origins},
    field::Field,
    manifest_fields,
    names::{self, SERVICE_LABEL},
    ports,
    traefik::{Labels, Route},
};

/// Top-level domains that are reserved or customary for private use, and for which no public CA issues certificates.
const PRIVATE_DOMAINS: [&str; 11] =
    ["arpa", "corp", "example", "home", "internal", "invalid", "lan", "local", "localdomain", "localhost", "test"];
const HTTP_PORT: u32 = 80;
const INGRESS_ORIGINS: &[(&str, &str)] = &[
    ("spec.allowed_clients", "x-warren.allowed_clients"),
    ("spec.basic_auth_secret", "x-warren.basic_auth_secret"),
    ("spec.tls.email", "x-warren.email"),
    ("spec.tls.secret_name", "x-warren.certificate"),
];

pub(crate) fn translate<'a>(context: &mut Context<'a>, draft: &mut Draft<'a>) {
    let source = draft.source.clone();
    let (labels, mut routes) = (Labels::of(&source), own_routes(&source));
    let is_requested = !routes.is_empty();
    if !is_requested {
        routes = labels.routes(|host| {
            let mut others = context.all_services().filter(|(name, _)| *name != draft.name);
            others.find(|(name, other)| loses_router(context, name, other, host)).map(|(name, _)| name)
        });
    } else if let Some(label) = labels.first() {
        label.warn("x-warren replaces Traefik's rules and middlewares: to confirm, set x-warren.traefik: false");
    }
    let Some(first) = routes.first() else { return };
    let ports =
        check(context, draft).and_then(|()| routes.iter().map(|it| port(context, draft, it, is_requested)).collect());
    let ports: Vec<u32> = match ports {
        Ok(ports) => ports,
        Err(why) if is_requested => return first.source.refuse(format!("the service cannot have an ingress: {why}")),
        Err(why) => return first.source.warn(format!("the service gets no ingress: {why}")),
    };

    if !is_requested && !labels.is_explicitly_enabled() {
        first
            .source
            .warn("is published, although Traefik may not have exposed it: set traefik.enable to true or false");
    }

    let has_certificate = source.peek("x-warren.certificate").is_some();
    // A password must not travel in plain text by default.
    let needs_tls = has_certificate || source.peek("x-warren.basic_auth_secret").is_some();
    let choice = source.boolean("x-warren.tls");
    let (mut secure, mut plain) = (Vec::new(), Vec::new());
    for (route, port) in routes.iter().zip(ports) {
        if draft.has_own_network() {
            ports::declare(draft, port, v1::Protocol::Tcp, &route.source);
        }
        if choice.unwrap_or(needs_tls || is_public(&route.host)) {
            secure.push((route, port));
            continue;
        }
        if choice.is_none() {
            let advice = "set x-warren.certificate, or x-warren.tls: true with an ACME server of your own";
            route.source.warn(format!("{} gets only HTTP, since no public CA certifies it: {advice}", route.host));
        }
        plain.push((route, port));
    }
    let mut name = names::ingress(&draft.spec.name);
    if !secure.is_empty() {
        add(context, draft, name, &secure, Some(tls(&source)));
        name = names::hashed(&format!("{}-http", draft.name), draft.name);
    }
    add(context, draft, name, &plain, None);
}

/// Whether a service has a router for a host that does not become part of an ingress.
fn loses_router(context: &Context<'_>, name: &str, service: &Field<'_>, host: &str) -> bool {
    let labels = Labels::of(service);
    if !labels.may_match(host) {
        return false;
    }
    let Some(routes) = labels.plain_routes() else { return true };
    let image =
        context.facts.builds.get(&context.repository(name)).map(String::as_str).or(service.node.str_of("image"));
    let has_port = routes.iter().all(|route| route.port.is_some())
        || ["x-warren.port", "ports", "expose"].iter().any(|key| service.peek(key).is_some())
        || image.and_then(|image| context.facts.images.get(image)).is_none_or(|image| !image.tcp_ports.is_empty())
        || deployed_port(context, name).is_some();
    !has_port || matches!(service.node.str_of("network_mode"), Some("host" | "none"))
}

fn own_routes<'a>(service: &Field<'a>) -> Vec<Route<'a>> {
    let hosts = service.items("x-warren.host").into_iter().chain(service.items("x-warren.hosts"));
    let route = |source: Field<'a>| Route {
        host: non_empty(&source).to_ascii_lowercase(),
        path: service.get("x-warren.path").map_or_else(|| "/".to_owned(), |path| non_empty(&path)),
        path_type: v1::PathType::Prefix,
        port: None,
        source,
    };
    hosts.map(route).collect()
}

/// Refuses an empty value, as from an unset variable: to the manager it would mean all hosts or paths, or no login.
fn non_empty(field: &Field<'_>) -> String {
    if field.node.as_str() == Some("") {
        field.refuse("is empty: give it a value, or remove it");
    }
    field.to_text()
}

fn is_public(host: &str) -> bool {
    host.parse::<IpAddr>().is_err() && host.rsplit_once('.').is_some_and(|(_, top)| !PRIVATE_DOMAINS.contains(&top))
}

/// Checks that an ingress could run, and reach the service.
fn check(context: &Context<'_>, draft: &Draft<'_>) -> Result<(), String> {
    if draft.is_job() {
        return Err("it is a job".to_owned());
    }
    if !draft.has_own_network() && draft.container.network_of.is_empty() {
        return Err("it has no network of its own; remove network_mode".to_owned());
    }
    for (name, service) in context.project.services() {
        let tcp = service.items_of("ports").iter().filter(|port| port.str_of("protocol") != Some("udp"));
        if let Some(port) = tcp.filter_map(|port| port.str_of("published")).find(|port| matches!(*port, "80" | "443")) {
            return Err(format!("ingresses need port {port} of the nodes; remove it from services.{name}.ports"));
        }
    }
    Ok(())
}

/// Returns the containers' port for a route. Of several, Traefik takes the lowest; `x-warren` does not guess.
fn port(context: &Context<'_>, draft: &Draft<'_>, route: &Route<'_>, is_requested: bool) -> Result<u32, String> {
    if let Some(port) = route.port.or_else(|| draft.source.integer("x-warren.port")) {
        return Ok(port.into());
    }
    let declared = draft.spec.ports.iter().filter(|port| port.protocol() == v1::Protocol::Tcp);
    let mut ports: BTreeSet<_> = declared.map(|port| port.container_port).collect();
    if ports.is_empty() {
        let deployed = deployed_port(context, draft.name);
        match context.facts.image(&draft.container.image) {
            Some(image) if !draft.keeps_image || deployed.is_none() => ports.extend(&image.tcp_ports),
            // The translation after the build corrects this one.
            _ => ports.extend(deployed.or(draft.is_unbuilt.then_some(HTTP_PORT))),
        }
    }
    match ports.first() {
        _ if ports.contains(&HTTP_PORT) => Ok(HTTP_PORT),
        Some(lowest) if ports.len() == 1 || !is_requested => Ok(*lowest),
        Some(_) => Err("it has several ports; choose one with x-warren.port".to_owned()),
        None => Err("its port is not known; set x-warren.port".to_owned()),
    }
}

fn deployed_port(context: &Context<'_>, service: &str) -> Option<u32> {
    context.facts.deployed.iter().find_map(|object| match &object.spec {
        Some(Spec::Ingress(ingress)) if ingress.labels.get(SERVICE_LABEL)? == service => {
            ingress.all_backends().next().map(|backend| backend.port)
        }
        _ => None,
    })
}

fn tls(service: &Field<'_>) -> v1::IngressTls {
    let tls = v1::IngressTls { allow_http: service.is_true("x-warren.allow_http"), ..Default::default() };
    match service.get("x-warren.certificate") {
        Some(name) => v1::IngressTls { secret_name: non_empty(&name), ..tls },
        None => v1::IngressTls { auto_issue: true, email: service.text("x-warren.email").unwrap_or_default(), ..tls },
    }
}

/// Adds an ingress, if there are routes for it.
fn add(
    context: &mut Context<'_>,
    draft: &Draft<'_>,
    name: String,
    routes: &[(&Route<'_>, u32)],
    tls: Option<v1::IngressTls>,
) {
    let Some((first, _)) = routes.first() else { return };
    let source = &draft.source;
    let service = if draft.has_own_network() { &draft.spec.name } else { &draft.container.network_of };
    let (mut rules, mut origins) = (Vec::<v1::IngressRule>::new(), origins(source, INGRESS_ORIGINS));
    for (route, port) in routes {
        let i = rules.iter().position(|rule| rule.host == route.host).unwrap_or(rules.len());
        if i == rules.len() {
            rules.push(v1::IngressRule { host: route.host.clone(), paths: Vec::new() });
            origins.push((format!("spec.rules[{i}]"), route.source.origin()));
            origins
                .extend(source.peek("x-warren.path").map(|it| (format!("spec.rules[{i}].paths[0].path"), it.origin())));
        }
        let path = v1::IngressPath {
            path: route.path.clone(),
            path_type: route.path_type.into(),
            backend: Some(v1::IngressBackend { service_name: service.clone(), port: *port, weight: None }),
            ..Default::default()
        };
        // Traefik needs one router for HTTP and one for HTTPS.
        if !rules[i].paths.contains(&path) {
            rules[i].paths.push(path);
        }
        let scheme = if tls.is_some() { "https" } else { "http" };
        context.note(v1::ObjectKind::Ingress, &name, format!("serves {scheme}://{}{}", route.host, route.path));
    }
    let mut ingress = v1::IngressSpec {
        name,
        labels: context.labels(draft.name),
        rules,
        tls,
        allowed_clients: source.texts("x-warren.allowed_clients"),
        basic_auth_secret: source.get("x-warren.basic_auth_secret").map(|it| non_empty(&it)).unwrap_or_default(),
        ..Default::default()
    };
    manifest_fields::ingress(source, &mut ingress, &mut origins);
    if ingress.has_guard() {
        refuse_bypasses(context, draft, &ingress);
    }
    if !context.facts.omits_ingresses {
        context.add(Spec::Ingress(ingress), &first.source, origins);
    }
}

/// Refuses the published ports that bypass the guard of an ingress. A port with an address, even 0.0.0.0, is what its author
/// has chosen.
fn refuse_bypasses(context: &Context<'_>, draft: &Draft<'_>, ingress: &v1::IngressSpec) {
    if draft.spec.internal {
        return;
    }
    let guarded: BTreeSet<u32> = ingress.all_backends().map(|backend| backend.port).collect();
    // A service that is in another's network has its ports there.
    let joined = draft.source.node.str_of("network_mode").and_then(|mode| mode.strip_prefix("service:"));
    let owner = joined.and_then(|name| context.service(name)).unwrap_or_else(|| draft.source.clone());
    for port in owner.items("ports") {
        let is_guarded = port.integer("target").is_some_and(|target: u32| guarded.contains(&target));
        let is_tcp = port.node.str_of("protocol") != Some("udp");
        let is_published = port.text("published").is_some_and(|number| number != "0");
        if is_guarded && is_tcp && is_published && port.peek("host_ip").is_none() {
            port.refuse(format!(
                "bypasses the guard of ingress {}: remove it, or begin it with 127.0.0.1: for the nodes alone, or with \
                 0.0.0.0: for everybody",
                ingress.name
            ));
        }
    }
}
