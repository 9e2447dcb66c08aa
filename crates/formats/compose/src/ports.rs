//! Published and declared ports. None is published more widely than under Docker.

use std::{
    net::{IpAddr, Ipv4Addr},
    ops::RangeInclusive,
};

use warren_proto::v1::{self, Protocol, PublishMode};
use warren_spec::MAX_PORTS;

use crate::{
    context::{Context, Draft},
    field::Field,
};

const PROTOCOLS: [(&str, Protocol); 2] = [("tcp", Protocol::Tcp), ("udp", Protocol::Udp)];

pub(crate) fn translate(draft: &mut Draft<'_>) {
    let source = draft.source.clone();
    if draft.is_job() || !draft.has_own_network() {
        let why = if draft.is_job() { "a job has no ports" } else { "the service has no network of its own" };
        return ["ports", "expose"].into_iter().filter_map(|key| source.get(key)).for_each(|field| field.ignore(why));
    }
    if let Some(ports) = source.get("ports") {
        let mut items = ports.to_items();
        if items.len() > MAX_PORTS {
            return ports.refuse(format!("are more than {MAX_PORTS}: shorten the ranges, or use network_mode: host"));
        }
        // Those with a choice of host ports come last.
        items.sort_by_key(|port| port.node.str_of("published").is_some_and(|text| text.contains('-')));
        for port in &items {
            publish(draft, port);
        }
    }
    for field in source.items("expose") {
        expose(draft, &field);
    }
}

/// Declares the ports of the image's EXPOSE for a service that has no others, so that updates wait for it to listen.
pub(crate) fn declare_exposed(context: &Context<'_>, draft: &mut Draft<'_>) {
    // The image does not tell on which ports other services in its network listen, which ingresses may use.
    let has_guests = context.relations.joined.contains(draft.name);
    if draft.is_job() || !draft.has_own_network() || has_guests || !draft.spec.ports.is_empty() {
        return;
    }
    let deployed = context.deployed.service(&draft.spec.name).map(|service| &service.ports);
    // Other ports cannot have come from the image.
    let deployed = deployed.filter(|ports| ports.iter().all(|it| it.host_port == 0 && it.protocol() != Protocol::Udp));
    let numbers = match context.facts.image(&draft.container.image) {
        Some(image) if !draft.keeps_image || deployed.is_none() => image.tcp_ports.clone(),
        _ => deployed.into_iter().flatten().map(|port| port.container_port).collect(),
    };
    let source = draft.source.clone();
    for number in numbers {
        declare(draft, number, Protocol::Tcp, &source);
    }
}

/// Declares that containers listen on a port. That only serves their readiness, so any beyond the limit can be omitted.
pub(crate) fn declare(draft: &mut Draft<'_>, number: u32, protocol: Protocol, field: &Field<'_>) {
    let ports = &draft.spec.ports;
    if ports.len() < MAX_PORTS && !ports.iter().any(|it| (it.container_port, it.protocol()) == (number, protocol)) {
        add(draft, v1::Port { container_port: number, protocol: protocol.into(), ..Default::default() }, field);
    }
}

fn add(draft: &mut Draft<'_>, port: v1::Port, field: &Field<'_>) {
    // Files list a port twice for IPv4 and IPv6.
    if !draft.spec.ports.contains(&port) {
        draft.trace(&format!("ports[{}]", draft.spec.ports.len()), field);
        draft.spec.ports.push(port);
    }
}

fn publish(draft: &mut Draft<'_>, field: &Field<'_>) {
    let container_port = field.integer("target").unwrap_or(0);
    let protocol = field.choice("protocol", &PROTOCOLS).unwrap_or(Protocol::Tcp);
    let mode = field.choice("mode", &[("ingress", PublishMode::Ingress), ("host", PublishMode::Host)]);
    let host_ip = field.get("host_ip");
    let Some(published) = field.text("published").filter(|text| text != "0") else {
        field
            .warn(format!("is not published on a random port: write HOST_PORT:{container_port}, or set x-warren.host"));
        return declare(draft, container_port, protocol, field);
    };
    if draft.spec.internal {
        field.warn("is not published, because all networks of the service are internal");
        return declare(draft, container_port, protocol, field);
    }
    let Some(mut choices) = range(&published) else {
        return field.refuse(format!("{published:?} is not a port or a range: use numbers from 1 to 65535"));
    };
    let first = *choices.start();
    let is_free =
        |number: &u32| !draft.spec.ports.iter().any(|it| (it.host_port, it.protocol()) == (*number, protocol));
    let host_port = choices.find(is_free).unwrap_or(first);
    if published.contains('-') {
        draft
            .notes
            .push(format!("publishes port {container_port} of all its containers on {host_port}, of {published}"));
    }
    let port = v1::Port {
        container_port,
        host_port,
        protocol: protocol.into(),
        publish_mode: mode.unwrap_or(PublishMode::Ingress).into(),
        host_ip: host_ip.and_then(|it| loopback(&it)).map(|address| address.to_string()).unwrap_or_default(),
        ..Default::default()
    };
    add(draft, port, field);
}

/// Returns the address to which a port is limited. Refuses one that not all nodes have.
fn loopback(field: &Field<'_>) -> Option<Ipv4Addr> {
    let text = field.to_text();
    match text.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => None,
        Ok(IpAddr::V4(address)) if address.is_loopback() => Some(address),
        Ok(address) if address.is_loopback() => {
            field.warn("the port is published on 127.0.0.1 instead");
            Some(Ipv4Addr::LOCALHOST)
        }
        _ => field.require(
            None,
            &format!("a port cannot be limited to {text}: use 127.0.0.1, or omit the address to publish on all"),
        ),
    }
}

fn expose(draft: &mut Draft<'_>, field: &Field<'_>) {
    let text = field.to_text().to_ascii_lowercase();
    let (numbers, protocol) = text.split_once('/').unwrap_or((&text, "tcp"));
    match range(numbers).zip(PROTOCOLS.iter().find(|(name, _)| *name == protocol)) {
        Some((numbers, (_, protocol))) => numbers.for_each(|number| declare(draft, number, *protocol, field)),
        None => field.ignore("it is not a TCP or UDP port, or a range of them"),
    }
}

fn range(text: &str) -> Option<RangeInclusive<u32>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (first.parse::<u16>().ok()?, last.parse::<u16>().ok()?);
    (1..=last).contains(&first).then(|| first.into()..=last.into())
}
