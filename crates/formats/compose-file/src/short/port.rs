//! The short syntax of `ports`.

use std::{net::IpAddr, ops::RangeInclusive};

use crate::{
    error::Error,
    node::{Node, Value},
    reader::Reader,
    scalar,
};

/// `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`, for one item for each target port.
pub(crate) fn port(node: &Node, _: &mut Reader) -> Result<Option<Value>, Error> {
    let Some(text) = scalar::print(&node.value) else { return Ok(None) };
    let invalid = |why: &str| node.error(format!("invalid port {text:?}: {why}"));
    let ports = |text| range(text).ok_or_else(|| invalid("expected [[ADDRESS:]PORT:]PORT, with ports up to 65535"));

    let (host, container) = text.rsplit_once(':').unwrap_or(("", &text));
    let (address, published) = host.rsplit_once(':').unwrap_or(("", host));
    let (targets, protocol) = container.split_once('/').unwrap_or((container, ""));
    let protocol = match protocol.to_lowercase().as_str() {
        "" | "tcp" => "tcp",
        "udp" => "udp",
        "sctp" => "sctp",
        _ => return Err(invalid("the protocol must be tcp, udp or sctp")),
    };
    let address = without_brackets(address);
    if !address.is_empty() && address.parse::<IpAddr>().is_err() {
        return Err(invalid("the host must be an IP address"));
    }
    let targets = ports(targets)?;
    if targets.contains(&0) {
        return Err(invalid("the container's port cannot be 0"));
    }
    let published: Vec<String> = match (!published.is_empty()).then(|| ports(published)).transpose()? {
        None => vec![String::new(); targets.len()],
        Some(range) if range.len() == targets.len() => range.map(|port| port.to_string()).collect(),
        Some(range) if targets.len() == 1 => vec![format!("{}-{}", range.start(), range.end())],
        Some(_) => return Err(invalid("the ranges differ in length")),
    };

    let mut pairs: Vec<_> = targets.zip(published).collect();
    // Compose's order: 100 is before 99.
    pairs.sort_by_cached_key(|(target, _)| target.to_string());
    let items = pairs.into_iter().map(|(target, published)| {
        let texts = [("host_ip", address), ("published", published.as_str()), ("protocol", protocol)];
        let texts = texts.into_iter().filter(|(_, text)| !text.is_empty()).map(|(key, text)| (key, Value::from(text)));
        node.here(node.map_here(texts.chain([("target", Value::Integer(target.into()))])))
    });
    Ok(Some(Value::List(items.collect())))
}

/// Removes the brackets around an IPv6 address.
pub(super) fn without_brackets(address: &str) -> &str {
    address.strip_prefix('[').and_then(|address| address.strip_suffix(']')).unwrap_or(address)
}

fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    (first <= last).then_some(first..=last)
}
