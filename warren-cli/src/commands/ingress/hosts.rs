//! Status of an ingress's hosts: DNS, certificate and ready containers.

use std::{collections::BTreeSet, fmt, net::IpAddr, time::Duration};

use futures::future::join_all;
use serde::Serialize;
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::{certificate, ingress::certificate_expiry, node, scaling, service},
    output,
};

/// Timeout of DNS queries.
const DNS_TIMEOUT: Duration = Duration::from_secs(2);

/// Status of a host.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Host {
    /// `*` for all hosts.
    host: String,
    /// As this machine resolves the host. `None` for all hosts and wildcards, which have no single DNS record, and
    /// if DNS does not answer in time.
    resolves_to: Option<Vec<Address>>,
    certificate: CertificateState,
    services: Vec<Backend>,
}

/// An address of a host.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Address {
    address: IpAddr,
    /// `None` if no node has it; it may be a load balancer's.
    node: Option<String>,
    /// Whether it is that of a node that serves ingresses.
    serves_ingresses: bool,
}

/// State of an ingress's certificate.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", tag = "state")]
enum CertificateState {
    /// The ingress has no TLS.
    Unused,
    Passthrough,
    Valid {
        not_after: pbjson_types::Timestamp,
    },
    Expired {
        not_after: pbjson_types::Timestamp,
    },
    /// It is requested from an ACME server.
    Pending,
    /// Its secret is missing or invalid.
    Missing,
}

/// A service that gets requests for a host.
#[derive(Debug, Serialize)]
struct Backend {
    name: String,
    exists: bool,
    /// Numbers of containers.
    ready: u32,
    desired: u32,
    #[serde(skip)]
    suffix: &'static str,
}

impl Address {
    fn new(address: IpAddr, nodes: &[v1::Node]) -> Self {
        let mut known = nodes.iter().filter_map(|node| node.description.as_ref());
        let node = known.find(|node| node.address.parse::<IpAddr>() == Ok(address));
        let serves_ingresses = node.is_some_and(|node| warren_spec::serves_ingresses(&node.labels));
        Self { address, node: node.map(|node| node.hostname.clone()), serves_ingresses }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node {
            Some(node) if self.serves_ingresses => f.write_str(node),
            Some(node) => write!(f, "{node} (serves no ingresses)"),
            None => write!(f, "{} (not a node)", self.address),
        }
    }
}

impl CertificateState {
    /// The certificate expires at `not_after`. `certificates` are those of `warren certificate`.
    fn new(
        tls: Option<&v1::IngressTls>,
        not_after: Option<pbjson_types::Timestamp>,
        certificates: &[v1::TlsCertificate],
    ) -> Self {
        let Some(tls) = tls else { return Self::Unused };
        let is_requested = |known: &v1::TlsCertificate| {
            known.spec.as_ref().is_some_and(|spec| spec.name == tls.secret_name && !spec.hosts.is_empty())
        };
        match not_after {
            _ if tls.passthrough => Self::Passthrough,
            Some(not_after) if output::left(Some(&not_after)) == Some(Duration::ZERO) => Self::Expired { not_after },
            Some(not_after) => Self::Valid { not_after },
            None if tls.auto_issue || certificates.iter().any(is_requested) => Self::Pending,
            None => Self::Missing,
        }
    }
}

impl fmt::Display for CertificateState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unused => f.write_str("-"),
            Self::Passthrough => f.write_str("in the containers"),
            Self::Valid { not_after } => write!(f, "valid until {}", output::time(not_after)),
            Self::Expired { not_after } => write!(f, "expired {}", output::time(not_after)),
            Self::Pending => f.write_str("not issued yet"),
            Self::Missing => f.write_str("none (see problems)"),
        }
    }
}

impl Backend {
    /// Returns the services that get requests for a host.
    fn all(spec: &v1::IngressSpec, host: &str, services: &[v1::Service]) -> Vec<Self> {
        let paths = spec.rules.iter().filter(|rule| rule.host == host).flat_map(|rule| &rule.paths);
        let backends = paths.flat_map(v1::IngressPath::all_backends);
        let backends = backends.chain(spec.tcp.iter().flat_map(|tcp| &tcp.backends));
        let names: BTreeSet<_> = backends.map(|backend| backend.service_name.as_str()).collect();
        let backend = |name: &str| {
            let service = services.iter().find(|service| service.spec.as_ref().is_some_and(|spec| spec.name == name));
            let v1::ServiceStatus { ready, desired, .. } = service.and_then(|it| it.status).unwrap_or_default();
            Self {
                name: name.to_owned(),
                exists: service.is_some(),
                ready,
                desired,
                suffix: service.map_or("", scaling::suffix),
            }
        };
        names.into_iter().map(backend).collect()
    }
}

/// Like `web 2/3`.
impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, exists, ready, desired, suffix } = self;
        if *exists { write!(f, "{name} {ready}/{desired}{suffix}") } else { write!(f, "{name} missing") }
    }
}

/// Resolves a host on this machine; see [`Host::resolves_to`].
async fn resolve(host: &str, nodes: &[v1::Node]) -> Option<Vec<Address>> {
    if host.is_empty() || host.starts_with("*.") {
        return None;
    }
    let found = tokio::time::timeout(DNS_TIMEOUT, tokio::net::lookup_host((host, 0))).await.ok()?;
    let addresses: BTreeSet<_> = found.into_iter().flatten().map(|it| it.ip()).collect();
    Some(addresses.into_iter().map(|address| Address::new(address, nodes)).collect())
}

fn listed(items: &[impl ToString]) -> String {
    output::joined(&items.iter().map(ToString::to_string).collect::<Vec<_>>(), ", ")
}

/// Returns the status of an ingress's hosts.
pub(super) async fn status(client: &ClientArguments, ingress: &v1::Ingress) -> Result<Vec<Host>, Error> {
    let (Some(spec), not_after) = (&ingress.spec, ingress.certificate_not_after) else { return Ok(Vec::new()) };
    let (nodes, services) = (node::list(client).await?, service::list(client).await?);
    let is_missing = not_after.is_none() && spec.tls.as_ref().is_some_and(|tls| !tls.passthrough);
    let certificates = if is_missing { certificate::list(client).await? } else { Vec::new() };
    // A TCP port is for all hosts.
    let hosts: BTreeSet<_> =
        spec.rules.iter().map(|rule| rule.host.as_str()).chain(spec.tcp.as_ref().map(|_| "")).collect();
    let resolved = join_all(hosts.iter().map(|host| resolve(host, &nodes))).await;
    let status = |(host, resolves_to): (&str, _)| Host {
        host: if host.is_empty() { "*" } else { host }.to_owned(),
        resolves_to,
        certificate: CertificateState::new(spec.tls.as_ref(), certificate_expiry(ingress, host), &certificates),
        services: Backend::all(spec, host, &services),
    };
    Ok(hosts.into_iter().zip(resolved).map(status).collect())
}

fn row(Host { host, resolves_to, certificate, services }: &Host) -> [String; 4] {
    let addresses = match resolves_to.as_deref() {
        Some([]) => "nothing".to_owned(),
        addresses => listed(addresses.unwrap_or_default()),
    };
    [host.clone(), addresses, certificate.to_string(), listed(services)]
}

/// Prints a table of hosts.
pub(super) fn show(hosts: &[Host]) {
    output::table(["HOST", "RESOLVES TO", "CERTIFICATE", "READY"], hosts.iter().map(row));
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
        let shown = |address: &str| Address::new(address.parse().expect("an address"), &nodes).to_string();
        assert_eq!([shown("2001:db8:0::2"), shown("192.0.2.1")], ["b", "a"]);
        assert_eq!(shown("198.51.100.7"), "198.51.100.7 (not a node)");
        assert_eq!(shown("192.0.2.3"), "c (serves no ingresses)");
    }

    #[test]
    fn a_host_without_addresses_differs_from_one_that_is_not_looked_up() {
        let shown = |resolves_to| {
            let certificate = CertificateState::new(None, None, &[]);
            row(&Host { host: "a.example".to_owned(), resolves_to, certificate, services: Vec::new() })[1].clone()
        };
        assert_eq!([shown(Some(Vec::new())), shown(None)], ["nothing", "-"]);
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
            CertificateState::new(Some(&tls), not_after, &known).to_string()
        };
        for (seconds, expected) in [(4_000_000_000, "valid until 2096-10-02"), (1_000_000_000, "expired 2001-09-09")] {
            let shown = shown("own", false, Some(seconds));
            assert!(shown.starts_with(expected), "{shown}");
        }
        assert_eq!([shown("site", true, None), shown("requested", false, None)], ["not issued yet"; 2]);
        assert_eq!([shown("own", false, None), shown("uploaded", false, None)], ["none (see problems)"; 2]);
        assert_eq!(CertificateState::new(None, None, &known).to_string(), "-");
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
        let shown = ["a.example", "b.example", ""].map(|host| listed(&Backend::all(&spec, host, &services)));
        assert_eq!(shown, ["api 0/2, web 2/2", "old missing", "-"]);
    }
}
