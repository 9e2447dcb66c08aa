//! Status of an ingress's hosts: DNS, certificate and ready containers.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use futures::future::join_all;
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::{certificate, node, service},
    output,
};

/// Timeout of DNS queries.
const DNS_TIMEOUT: Duration = Duration::from_secs(2);

/// Resolves a host on this machine, and describes the result. `-` for all hosts and wildcards, which have no single DNS
/// record.
async fn resolve(host: &str, nodes: &[v1::Node]) -> String {
    if host.is_empty() || host.starts_with("*.") {
        return "-".to_owned();
    }
    let found = tokio::time::timeout(DNS_TIMEOUT, tokio::net::lookup_host((host, 0))).await;
    let addresses = found.ok().and_then(Result::ok).into_iter().flatten();
    targets(&addresses.map(|address| address.ip()).collect::<BTreeSet<_>>(), nodes)
}

/// Lists the nodes that have these addresses, and addresses that no node has, like those of a load balancer.
fn targets(addresses: &BTreeSet<IpAddr>, nodes: &[v1::Node]) -> String {
    let target = |address: &IpAddr| {
        let mut known = nodes.iter().filter_map(|node| node.description.as_ref());
        let node = known.find(|node| node.address.parse::<IpAddr>() == Ok(*address));
        match node {
            Some(node) if !warren_spec::serves_ingresses(&node.labels) => {
                format!("{} (serves no ingresses)", node.hostname)
            }
            Some(node) => node.hostname.clone(),
            None => format!("{address} (not a node)"),
        }
    };
    if addresses.is_empty() {
        return "nothing".to_owned();
    }
    addresses.iter().map(target).collect::<Vec<_>>().join(", ")
}

/// Describes an ingress's certificate, which expires at `not_after`. `certificates` are those of `warren certificate`.
fn validity(
    tls: Option<&v1::IngressTls>,
    not_after: Option<&pbjson_types::Timestamp>,
    certificates: &[v1::TlsCertificate],
) -> String {
    let Some(tls) = tls else { return "-".to_owned() };
    if tls.passthrough {
        return "in the containers".to_owned();
    }
    let is_requested = |known: &v1::TlsCertificate| {
        known.spec.as_ref().is_some_and(|spec| spec.name == tls.secret_name && !spec.hosts.is_empty())
    };
    match not_after {
        Some(end) if output::left(not_after) == Some(Duration::ZERO) => format!("expired {}", output::time(end)),
        Some(end) => format!("valid until {}", output::time(end)),
        None if tls.auto_issue || certificates.iter().any(is_requested) => "not issued yet".to_owned(),
        None => "none (see problems)".to_owned(),
    }
}

/// Counts the ready containers of each service that gets requests for a host, like `web 2/3`.
fn ready(spec: &v1::IngressSpec, host: &str, services: &[v1::Service]) -> String {
    let paths = spec.rules.iter().filter(|rule| rule.host == host).flat_map(|rule| &rule.paths);
    let backends = paths.flat_map(v1::IngressPath::all_backends);
    let backends = backends.chain(spec.tcp.iter().flat_map(|tcp| &tcp.backends));
    let names: BTreeSet<_> = backends.map(|backend| backend.service_name.as_str()).collect();
    let count = |name: &str| {
        let service = services.iter().find(|service| service.spec.as_ref().is_some_and(|spec| spec.name == name));
        let status = service.and_then(|service| service.status);
        status.map_or_else(|| format!("{name} missing"), |status| format!("{name} {}/{}", status.ready, status.desired))
    };
    output::joined(&names.into_iter().map(count).collect::<Vec<_>>(), ", ")
}

/// Prints a table of an ingress's hosts. Its certificate expires at `not_after`.
pub(super) async fn show(
    client: &ClientArguments,
    spec: &v1::IngressSpec,
    not_after: Option<&pbjson_types::Timestamp>,
) -> Result<(), Error> {
    let (nodes, services) = (node::list(client).await?, service::list(client).await?);
    let is_missing = not_after.is_none() && spec.tls.as_ref().is_some_and(|tls| !tls.passthrough);
    let certificates = if is_missing { certificate::list(client).await? } else { Vec::new() };
    // A TCP port is for all hosts.
    let hosts: BTreeSet<_> =
        spec.rules.iter().map(|rule| rule.host.as_str()).chain(spec.tcp.as_ref().map(|_| "")).collect();
    let resolved = join_all(hosts.iter().map(|host| resolve(host, &nodes))).await;
    let row = |(host, resolved): (&str, String)| {
        let name = if host.is_empty() { "*" } else { host };
        let certificate = validity(spec.tls.as_ref(), not_after, &certificates);
        [name.to_owned(), resolved, certificate, ready(spec, host, &services)]
    };
    output::table(["HOST", "RESOLVES TO", "CERTIFICATE", "READY"], hosts.into_iter().zip(resolved).map(row));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_those_of_nodes_or_others() {
        let node = |hostname: &str, address: &str| {
            let (hostname, address) = (hostname.to_owned(), address.to_owned());
            let description = Some(v1::NodeDescription { hostname, address, ..Default::default() });
            v1::Node { description, ..Default::default() }
        };
        let mut nodes = [node("local", ""), node("a", "192.0.2.1"), node("b", "2001:db8::2"), node("c", "192.0.2.3")];
        nodes[3].description.get_or_insert_default().labels.insert("ingress".to_owned(), "off".to_owned());
        let shown = |addresses: &[&str]| {
            let addresses = addresses.iter().map(|address| address.parse::<IpAddr>().expect("an address"));
            targets(&addresses.collect::<BTreeSet<_>>(), &nodes)
        };
        assert_eq!(shown(&["2001:db8:0::2", "192.0.2.1"]), "a, b");
        assert_eq!(shown(&["198.51.100.7"]), "198.51.100.7 (not a node)");
        assert_eq!(shown(&["192.0.2.3"]), "c (serves no ingresses)");
        assert_eq!(shown(&[]), "nothing");
    }

    #[test]
    fn the_expiry_of_the_certificate_is_shown() {
        let certificate = |name: &str, hosts: &[&str]| {
            let hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
            let spec = Some(v1::TlsCertificateSpec { name: name.to_owned(), hosts, ..Default::default() });
            v1::TlsCertificate { spec, ..Default::default() }
        };
        let known = [certificate("requested", &["a.example"]), certificate("uploaded", &[])];
        let shown = |secret_name: &str, auto_issue: bool, not_after: Option<i64>| {
            let tls = v1::IngressTls { secret_name: secret_name.to_owned(), auto_issue, ..Default::default() };
            let not_after = not_after.map(|seconds| pbjson_types::Timestamp { seconds, nanos: 0 });
            validity(Some(&tls), not_after.as_ref(), &known)
        };
        for (seconds, expected) in [(4_000_000_000, "valid until 2096-10-02"), (1_000_000_000, "expired 2001-09-09")] {
            let shown = shown("own", false, Some(seconds));
            assert!(shown.starts_with(expected), "{shown}");
        }
        assert_eq!([shown("site", true, None), shown("requested", false, None)], ["not issued yet"; 2]);
        assert_eq!([shown("own", false, None), shown("uploaded", false, None)], ["none (see problems)"; 2]);
        assert_eq!(validity(None, None, &known), "-");
    }

    #[test]
    fn ready_containers_are_counted_by_host() {
        let service = |name: &str, ready: u32| v1::Service {
            spec: Some(v1::ServiceSpec { name: name.to_owned(), ..Default::default() }),
            status: Some(v1::ServiceStatus { ready, desired: 2, ..Default::default() }),
            ..Default::default()
        };
        let rule = |host: &str, names: &[&str]| {
            let backend = |name: &&str| v1::IngressBackend { service_name: (*name).to_owned(), ..Default::default() };
            let path = v1::IngressPath { backends: names.iter().map(backend).collect(), ..Default::default() };
            v1::IngressRule { host: host.to_owned(), paths: vec![path] }
        };
        let rules = vec![rule("a.example", &["web", "api", "web"]), rule("b.example", &["old"]), rule("", &[])];
        let spec = v1::IngressSpec { rules, ..Default::default() };
        let services = [service("web", 2), service("api", 0)];
        let shown = ["a.example", "b.example", ""].map(|host| ready(&spec, host, &services));
        assert_eq!(shown, ["api 0/2, web 2/2", "old missing", "-"]);
    }
}
