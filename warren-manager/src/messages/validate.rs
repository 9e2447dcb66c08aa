//! Validation of requests. Errors name the field and say what would be valid.

mod autoscale;
mod backup;
mod certificate;
mod container;
pub(crate) mod following;
mod health;
mod ingress;
mod job;
mod network;
mod rollout;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use warren_proto::v1;
use warren_spec::{LEASES, MAX_PORTS};

pub(crate) use self::{
    backup::backup_settings,
    certificate::certificate_spec,
    ingress::{backends, ingress_spec},
};
use crate::{
    control::schedule,
    state::{
        ACME_ACCOUNT, AGENT_LABELS, Amounts, ClusterNetwork, Constraint, Description, NodeAttribute, ServiceSpec,
        duration, protocol_name, with_defaults,
    },
};

/// Whether a name can be displayed and sent in a header.
pub(crate) fn is_printable(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_graphic())
}

/// An invalid request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Invalid {
    /// The path of the first invalid field.
    pub field: Cow<'static, str>,
    /// Why this field is invalid.
    pub why: String,
    /// The same for programs.
    pub cause: v1::Cause,
    /// Further invalid fields.
    rest: Vec<Self>,
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: Vec<_> = self.all().map(|one| format!("{}: {}", one.field, one.why)).collect();
        f.write_str(&all.join("; "))
    }
}

impl Invalid {
    /// Creates an error about one field.
    pub(crate) fn new(field: impl Into<Cow<'static, str>>, why: impl Into<String>) -> Self {
        Self { field: field.into(), why: why.into(), cause: v1::Cause::Unspecified, rest: Vec::new() }
    }

    /// Sets the cause of the first invalid field.
    pub(crate) fn with_cause(self, cause: v1::Cause) -> Self {
        Self { cause, ..self }
    }

    /// Creates an error about a field that needs a later schema than the cluster's.
    pub(crate) fn unsupported(field: impl Into<Cow<'static, str>>) -> Self {
        let why = "cannot be used until all managers run this version, without an older --max-schema: upgrade the others, and start those that are stopped";
        Self::new(field, why)
    }

    /// Creates an error about a field that the container policy forbids.
    pub(crate) fn forbidden(field: impl Into<Cow<'static, str>>, why: &warren_spec::NotAllowed) -> Self {
        Self::new(field, why.to_string()).with_cause(v1::Cause::NotAllowed)
    }

    /// Returns the first field that the container policy forbids.
    pub(crate) fn forbidden_field(&self) -> Option<&str> {
        self.all().find(|one| one.cause == v1::Cause::NotAllowed).map(|one| &*one.field)
    }

    /// Returns all invalid fields.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.rest)
    }
}

/// Collects the errors of fields that are validated independently of each other.
#[derive(Debug, Default)]
pub(crate) struct Faults(Vec<Invalid>);

impl Faults {
    /// Returns a field's value. If it is invalid, records the error and returns the default.
    pub(crate) fn take<T: Default>(&mut self, checked: Result<T, Invalid>) -> T {
        checked.map_err(|invalid| self.0.push(invalid)).unwrap_or_default()
    }

    /// Returns all errors as one.
    pub(crate) fn end(self) -> Result<(), Invalid> {
        let mut all = self.0.into_iter().flat_map(|mut invalid| {
            let rest = std::mem::take(&mut invalid.rest);
            std::iter::once(invalid).chain(rest)
        });
        let first = all.next();
        first.map_or(Ok(()), |first| Err(Invalid { rest: all.collect(), ..first }))
    }
}

fn invalid<T>(field: impl Into<Cow<'static, str>>, why: impl Into<String>) -> Result<T, Invalid> {
    Err(Invalid::new(field, why))
}

/// The restrictions on services in this cluster.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    /// What containers may use of their nodes.
    pub containers: warren_spec::Policy,
    /// The manager's own ports: API, then metrics; 0 stands for no port.
    pub own_ports: [u16; 2],
    /// Whether certificates can be requested for wildcard hosts.
    pub wildcard_certificates: bool,
}

impl Policy {
    /// Checks that a certificate can be requested for a host.
    pub(crate) fn check_requested(&self, field: String, host: &str) -> Result<(), Invalid> {
        if host.starts_with('*') && !self.wildcard_certificates {
            let why = "needs the DNS-01 challenge for its certificate: set --acme-dns-hook on all managers";
            return invalid(field, format!("{host:?} {why}"));
        }
        Ok(())
    }
}

const MAX_NAME: usize = 63;
const MAX_REPLICAS: i64 = 100_000;
/// Maximum size in bytes of all arguments and variables, and of all labels. They must fit into a process's arguments
/// and a Raft log entry.
const MAX_TEXT: usize = 128 << 10;
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Maximum amount in bytes (a pebibyte) or thousandths of a core (about 10^12 cores). Sums of such amounts cannot
/// overflow.
const MAX_AMOUNT: i64 = 1 << 50;
/// The largest CPU quota, in thousandths of a core.
const MAX_CPU_LIMIT: i64 = 1_000_000;
/// The smallest memory limit in bytes. The kernel refuses containers with less.
const MIN_MEMORY: i64 = 4 << 20;

/// Validates the name of a secret, config or volume.
pub(crate) fn object_name(name: &str) -> Result<(), Invalid> {
    if !warren_spec::secret_name(name) {
        return invalid("name", "must be 1 to 64 letters, digits, '.', '_' or '-', and begin with a letter or digit");
    }
    Ok(())
}

/// Validates the e-mail address for an ACME server, if there is one.
fn email(field: &'static str, address: &str) -> Result<(), Invalid> {
    if !address.is_empty() && !address.contains('@') {
        return invalid(field, format!("{address:?} is not an e-mail address"));
    }
    Ok(())
}

/// Validates a service's spec and fills in its defaults.
///
/// # Errors
///
/// If fields are missing or invalid. The error contains all of them.
pub(crate) fn service_spec(spec: Option<v1::ServiceSpec>, policy: &Policy) -> Result<ServiceSpec, Invalid> {
    let Some(mut spec) = spec else { return invalid("spec", "is missing") };
    let mut faults = Faults::default();
    faults.take(service_name(&spec.name));
    if let Some(job) = &mut spec.job {
        schedule::normalize(&mut job.schedule, &mut job.time_zone);
    }
    faults.take(job::check(&spec));
    if let Some(v1::service_spec::Mode::Replicated(v1::Replicated { replicas })) = spec.mode
        && !(0..=MAX_REPLICAS).contains(&replicas)
    {
        faults.take(invalid("spec.replicated.replicas", format!("{replicas} is not between 0 and {MAX_REPLICAS}")))
    }
    if text(&spec.labels) > MAX_TEXT {
        faults.take(invalid("spec.labels", format!("are longer than {MAX_TEXT} bytes together")))
    }
    let mut container = container::check(spec.container.take(), &policy.containers);
    let ports = ports(&spec.ports);
    if let (Ok(container), Ok(())) = (&mut container, &ports) {
        if matches!(container.network(), v1::NetworkMode::Host | v1::NetworkMode::None)
            && let Some(i) = spec.ports.iter().position(|port| port.host_port != 0)
        {
            let why = "cannot be published: its containers have no network of their own";
            faults.take(invalid(format!("spec.ports[{i}].host_port"), why))
        }
        faults.take(readiness(container, &spec.ports));
        faults.take(container.lease.as_ref().map_or(Ok(()), |wire| lease(wire, &spec)));
    }
    let (restart, update) = (spec.restart.get_or_insert_default(), spec.update_config.get_or_insert_default());
    faults.take(timeout("spec.lost_after", &mut spec.lost_after));
    faults.take(timeout("spec.drain_delay", &mut spec.drain_delay));
    faults.take(rollout::update_config(update));
    spec.container = Some(faults.take(container));
    faults.take(resources(spec.resources.unwrap_or_default()));
    faults.take(known::<v1::RestartCondition>("spec.restart.condition", restart.condition));
    faults.take(timeout("spec.restart.delay", &mut restart.delay));
    faults.take(ports);
    faults.take(known::<v1::EndpointMode>("spec.endpoint_mode", spec.endpoint_mode));
    faults.take(constraints(&spec.constraints));
    faults.take(spec.placement.iter().try_for_each(rollout::placement));
    faults.take(rollout::depends_on(&spec.depends_on));
    faults.take(network::check(&spec));
    faults.take(spec.backup.iter_mut().try_for_each(backup::config));
    faults.take(autoscale::check(&mut spec));
    faults.take(following::follow_image(&mut spec));
    faults.end()?;
    with_defaults(spec).try_into().map_err(|why: &str| Invalid::new("spec.constraints", why))
}

/// Validates that a number is a value of the enum `E`.
fn known<E: TryFrom<i32>>(field: impl Into<Cow<'static, str>>, number: i32) -> Result<(), Invalid> {
    E::try_from(number).map(drop).or_else(|_| invalid(field, format!("{number} is not known")))
}

/// Converts a duration that users set, which must be between 0 and 24 h.
fn limited(field: &'static str, wire: &pbjson_types::Duration) -> Result<Duration, Invalid> {
    let duration = duration(wire);
    if wire.seconds < 0 || wire.nanos < 0 || duration > MAX_TIMEOUT {
        return invalid(field, "is not between 0 and 24 h");
    }
    Ok(duration)
}

/// Validates an optional duration like [`limited`], and leaves it as it will be read back from the log.
fn timeout(field: &'static str, wire: &mut Option<pbjson_types::Duration>) -> Result<(), Invalid> {
    wire.iter_mut().try_for_each(|wire| limited(field, wire).map(|duration| *wire = duration.into()))
}

/// Validates a service's lease, which must be a whole number of seconds, like that of a volume.
fn lease(wire: &pbjson_types::Duration, spec: &v1::ServiceSpec) -> Result<(), Invalid> {
    const FIELD: &str = "spec.container.lease";
    if matches!(spec.mode, Some(v1::service_spec::Mode::Global(_))) {
        return invalid(FIELD, "has no use for a global service: its containers never move to other nodes");
    }
    let is_valid = wire.nanos == 0 && u64::try_from(wire.seconds).is_ok_and(|seconds| LEASES.contains(&seconds));
    let (shortest, longest) = (LEASES.start(), LEASES.end() / 3600);
    if is_valid { Ok(()) } else { invalid(FIELD, format!("is not {shortest} s to {longest} h, in whole seconds")) }
}

/// Validates a request's idempotency key. Its length is limited because the state keeps thousands of them.
pub(crate) fn request_id(id: &str) -> Result<(), Invalid> {
    const LONGEST: usize = 64;
    if id.len() > LONGEST { invalid("request_id", format!("is longer than {LONGEST} bytes")) } else { Ok(()) }
}

/// Validates the condition on which a container becomes ready.
fn readiness(container: &mut v1::ContainerSpec, ports: &[v1::Port]) -> Result<(), Invalid> {
    const FIELD: &str = "spec.container.readiness";
    match v1::ReadinessCondition::try_from(container.readiness) {
        Err(_) => invalid(FIELD, format!("{} is not known", container.readiness)),
        Ok(v1::ReadinessCondition::Health) if container.health_check.is_none() => {
            invalid(FIELD, "health needs a health check")
        }
        Ok(v1::ReadinessCondition::Listening) if ports.iter().all(|port| protocol_name(port) != "tcp") => {
            invalid(FIELD, "listening needs a declared TCP port")
        }
        Ok(_) => timeout("spec.container.ready_timeout", &mut container.ready_timeout),
    }
}

/// Maximum number of entries in each list of a service, such as mounts and devices.
const MAX_LIST: usize = 256;

/// Validates a list of texts. `fault` returns why one is invalid.
fn entries<E: ToString>(
    field: &'static str,
    list: &[String],
    fault: impl Fn(&str) -> Option<E>,
) -> Result<(), Invalid> {
    if list.len() > MAX_LIST {
        return invalid(field, format!("are more than {MAX_LIST}"));
    }
    let first = list.iter().enumerate().find_map(|(i, entry)| Some((i, fault(entry)?)));
    first.map_or(Ok(()), |(i, why)| invalid(format!("{field}[{i}]"), why.to_string()))
}

const MAX_CONSTRAINTS: usize = 32;

fn constraints(texts: &[String]) -> Result<(), Invalid> {
    if texts.len() > MAX_CONSTRAINTS {
        return invalid("spec.constraints", format!("are more than {MAX_CONSTRAINTS}"));
    }
    for (i, text) in texts.iter().enumerate() {
        let field = || format!("spec.constraints[{i}]");
        if let NodeAttribute::Label(name) = text.parse::<Constraint>().map_err(|why| Invalid::new(field(), why))?.of {
            label_name(field(), &name)?;
        }
    }
    Ok(())
}

const MAX_LABEL: usize = 128;

/// Validates the name of a node's label.
fn label_name(field: impl Into<Cow<'static, str>>, name: &str) -> Result<(), Invalid> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "._-/".contains(c);
    let framed = |c: char| c.is_ascii_alphanumeric();
    let whole = (1..=MAX_LABEL).contains(&name.len()) && name.chars().all(plain);
    if !whole || !name.starts_with(framed) || !name.ends_with(framed) {
        let why =
            format!("must be 1 to {MAX_LABEL} letters, digits, '.', '_', '-' or '/', and alphanumeric at both ends");
        return invalid(field, format!("{name:?} {why}"));
    }
    Ok(())
}

/// Validates labels that are to be set on a node or, if they have no value, removed.
pub(crate) fn node_labels(labels: &BTreeMap<String, Option<String>>) -> Result<(), Invalid> {
    for (name, value) in labels {
        label_name("labels", name)?;
        if name.starts_with(AGENT_LABELS) && value.is_some() {
            let why = "is reserved for labels that the agent sets (warren-agent --label)";
            return invalid("labels", format!("{name:?}: {AGENT_LABELS} {why}"));
        }
        node_label_value("labels", name, value.as_deref().unwrap_or_default())?;
    }
    Ok(())
}

fn node_label_value(field: &'static str, name: &str, value: &str) -> Result<(), Invalid> {
    if value.len() > MAX_LABEL || value.chars().any(char::is_control) {
        return invalid(field, format!("the value of {name:?} is longer than {MAX_LABEL} bytes or unprintable"));
    }
    Ok(())
}

/// Validates the labels from an agent's configuration. They do not have the prefix `AGENT_LABELS` yet.
fn agent_labels(labels: &BTreeMap<String, String>) -> Result<(), Invalid> {
    const FIELD: &str = "description.labels";
    if labels.len() > MAX_AGENT_LABELS {
        return invalid(FIELD, format!("are more than {MAX_AGENT_LABELS}"));
    }
    for (name, value) in labels {
        label_name(FIELD, &format!("{AGENT_LABELS}{name}"))?;
        node_label_value(FIELD, name, value)?;
    }
    Ok(())
}

const MAX_AGENT_LABELS: usize = 64;
const MAX_HOSTNAME: usize = 253;
/// More than any machine has: 4096 CPUs, 64 TiB.
const MOST: Amounts = Amounts { cpu_millis: 4_096_000, memory_bytes: 64 << 40 };
/// Size of a WireGuard public key in bytes.
const WIREGUARD_KEY: usize = 32;

/// Validates an agent's description of its node.
pub(crate) fn description(description: &Description, network: Option<&ClusterNetwork>) -> Result<(), Invalid> {
    const HOSTNAME: &str = "description.hostname";
    let hostname = &description.hostname;
    if hostname.is_empty() || hostname.len() > MAX_HOSTNAME {
        return invalid(HOSTNAME, format!("is not 1 to {MAX_HOSTNAME} bytes long"));
    }
    if !is_printable(hostname) {
        return invalid(HOSTNAME, "contains characters other than printable ASCII".to_owned());
    }
    let key = &description.wireguard_public_key;
    if !key.is_empty() && !BASE64.decode(key).is_ok_and(|bytes| bytes.len() == WIREGUARD_KEY) {
        return invalid("description.wireguard_public_key", format!("is not {WIREGUARD_KEY} bytes in base64"));
    }
    agent_labels(&description.labels)?;
    let Amounts { cpu_millis, memory_bytes } = description.resources;
    if !(0..=MOST.cpu_millis).contains(&cpu_millis) || !(0..=MOST.memory_bytes).contains(&memory_bytes) {
        return invalid("description.resources", "are more than any machine has".to_owned());
    }
    let Some(address) = description.address else { return Ok(()) };
    let why = if !is_host_address(address) {
        "cannot be the address of a machine"
    } else if network.is_some_and(|network| network.prefixes().iter().any(|own| own.contains(&address))) {
        "is in one of the cluster's own networks"
    } else {
        return Ok(());
    };
    invalid("description.address", format!("{address} {why}"))
}

/// Whether a machine could have this address.
fn is_host_address(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => !(v4.is_unspecified() || v4.is_multicast() || v4.is_broadcast() || v4.is_link_local()),
        IpAddr::V6(v6) => !(v6.is_unspecified() || v6.is_multicast() || v6.is_unicast_link_local()),
    }
}

fn ports(ports: &[v1::Port]) -> Result<(), Invalid> {
    if ports.len() > MAX_PORTS {
        return invalid("spec.ports", format!("are more than {MAX_PORTS}"));
    }
    let mut published = BTreeSet::new();
    let mut names = BTreeSet::new();
    for (i, port) in ports.iter().enumerate() {
        let field = |name: &str| format!("spec.ports[{i}].{name}");
        if !port.name.is_empty() {
            label(field("name"), &port.name)?;
            // The port's SRV record has the DNS label `_NAME`, so the name must leave room for the underscore.
            if port.name.len() == MAX_NAME {
                return invalid(field("name"), format!("{:?} is longer than {} characters", port.name, MAX_NAME - 1));
            }
            if !names.insert(&port.name) {
                return invalid(field("name"), format!("{:?} is given twice", port.name));
            }
        }
        if !(1..=65535).contains(&port.container_port) {
            return invalid(field("container_port"), format!("{} is not between 1 and 65535", port.container_port));
        }
        if port.host_port > 65535 {
            return invalid(field("host_port"), format!("{} is not between 1 and 65535", port.host_port));
        }
        host_ip(port).map_err(|why| Invalid::new(field("host_ip"), why))?;
        known::<v1::Protocol>(field("protocol"), port.protocol)?;
        known::<v1::PublishMode>(field("publish_mode"), port.publish_mode)?;
        if port.host_port != 0 && !published.insert((port.host_port, protocol_name(port))) {
            return invalid(field("host_port"), format!("{}/{} is given twice", port.host_port, protocol_name(port)));
        }
    }
    Ok(())
}

/// Validates the address on which a port is published. Only loopback addresses are the same on all nodes.
fn host_ip(port: &v1::Port) -> Result<(), String> {
    match port.host_ip.as_str() {
        "" => Ok(()),
        _ if port.host_port == 0 => Err("needs a published port".to_owned()),
        address if address.parse().is_ok_and(|address: Ipv4Addr| address.is_loopback()) => Ok(()),
        address => Err(format!(
            "{address:?} is not an IPv4 loopback address: use 127.0.0.1, or omit it to publish on all addresses"
        )),
    }
}

/// Validates the name of a service, which must also be resolvable in DNS.
fn service_name(text: &str) -> Result<(), Invalid> {
    name(text)?;
    if text == "localhost" || text.bytes().all(|byte| byte.is_ascii_digit()) {
        return invalid("spec.name", format!("{text:?} cannot be a service name: it would not resolve to the service"));
    }
    Ok(())
}

/// Validates the name of a service or ingress.
pub(crate) fn name(name: &str) -> Result<(), Invalid> {
    const FIELD: &str = "spec.name";
    if name.is_empty() {
        return invalid(FIELD, "is missing");
    }
    label(FIELD, name)
}

fn label(field: impl Into<Cow<'static, str>>, name: &str) -> Result<(), Invalid> {
    if !warren_spec::is_dns_label(name) {
        return invalid(
            field,
            format!(
                "{name:?} is not a valid DNS label: 1 to {MAX_NAME} of a-z, 0-9 and '-', with a letter or digit at both ends"
            ),
        );
    }
    Ok(())
}

fn text(map: &BTreeMap<String, String>) -> usize {
    map.iter().map(|(key, value)| key.len() + value.len()).sum()
}

fn resources(wire: v1::Resources) -> Result<(), Invalid> {
    let reservations = wire.reservations.unwrap_or_default();
    let limits = wire.limits.unwrap_or_default();
    for (field, amount) in [
        ("spec.resources.reservations.cpu_millis", reservations.cpu_millis),
        ("spec.resources.reservations.memory_bytes", reservations.memory_bytes),
        ("spec.resources.limits.cpu_millis", limits.cpu_millis),
        ("spec.resources.limits.memory_bytes", limits.memory_bytes),
    ] {
        if amount < 0 {
            return invalid(field, format!("{amount} is negative"));
        }
        if amount > MAX_AMOUNT {
            return invalid(field, format!("{amount} is more than any machine has"));
        }
    }
    if limits.memory_bytes != 0 && limits.memory_bytes < MIN_MEMORY {
        return invalid("spec.resources.limits.memory_bytes", format!("is less than {MIN_MEMORY}"));
    }
    if limits.cpu_millis != 0 && !(10..=MAX_CPU_LIMIT).contains(&limits.cpu_millis) {
        return invalid("spec.resources.limits.cpu_millis", format!("is not between 10 and {MAX_CPU_LIMIT}"));
    }
    if limits.memory_bytes != 0 && reservations.memory_bytes > limits.memory_bytes {
        return invalid("spec.resources.reservations.memory_bytes", "is more than the limit");
    }
    if limits.cpu_millis != 0 && reservations.cpu_millis > limits.cpu_millis {
        return invalid("spec.resources.reservations.cpu_millis", "is more than the limit");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use warren_proto::fields;

    use super::*;
    use crate::state::{Mode, fixtures};

    fn spec() -> v1::ServiceSpec {
        v1::ServiceSpec {
            name: "web".to_owned(),
            container: Some(v1::ContainerSpec { image: "nginx".to_owned(), ..Default::default() }),
            ..Default::default()
        }
    }

    #[test]
    fn schedules_are_stored_as_earlier_versions_read_them() {
        for (text, zone, stored) in [
            ("@daily ", "", Some(["@daily", ""])),
            ("@DAILY", "UTC", Some(["@daily", "UTC"])),
            ("\t@Weekly\n", " Europe/Berlin\n", Some(["@weekly", "Europe/Berlin"])),
            ("0  9 * * MON", "", Some(["0  9 * * MON", ""])),
            ("@REBOOT", "", None),
            (" ", "", None),
            ("@daily", " ", None),
        ] {
            let stored = stored.map(|fields| fields.map(str::to_owned));

            let job = v1::JobConfig { schedule: text.to_owned(), time_zone: zone.to_owned(), ..Default::default() };
            let valid = service_spec(Some(v1::ServiceSpec { job: Some(job), ..spec() }), &Policy::default());
            let job = valid.ok().and_then(|valid| valid.to_proto().job);
            assert_eq!(job.map(|job| [job.schedule, job.time_zone]), stored, "{text:?}");

            let settings =
                v1::BackupSettings { schedule: text.to_owned(), time_zone: zone.to_owned(), ..Default::default() };
            let settings = backup_settings(settings).ok();
            assert_eq!(settings.map(|settings| [settings.schedule, settings.time_zone]), stored, "{text:?}");
        }
    }

    #[test]
    fn omitted_fields_have_defaults() {
        let spec = service_spec(Some(spec()), &Policy::default()).expect("valid");
        assert_eq!(spec.mode, Mode::Replicated(1));
        assert_eq!(spec.restart.condition(), v1::RestartCondition::Any);
        assert_eq!((spec.restart.delay, spec.restart.max_attempts), (Some(Duration::from_secs(1).into()), 0));
    }

    #[test]
    fn certificates_of_wildcard_hosts_need_a_dns_hook() {
        let check = |wildcard_certificates: bool, host: &str| {
            Policy { wildcard_certificates, ..Policy::default() }.check_requested("spec.hosts[0]".to_owned(), host)
        };
        assert!(check(false, "a.example").is_ok() && check(true, "*.a.example").is_ok());
        let refused = check(false, "*.a.example").expect_err("there is no hook");
        assert_eq!(refused.field, "spec.hosts[0]");
        assert!(refused.why.contains("--acme-dns-hook"), "{refused:?}");
    }

    #[test]
    fn invalid_ports_are_rejected_and_named() {
        let port = v1::Port { name: "http".to_owned(), container_port: 80, host_port: 8080, ..Default::default() };
        let open = Policy { containers: warren_spec::Policy::everything(), ..Policy::default() };
        let refused = |ports: &[v1::Port], network: v1::NetworkMode| {
            let mut spec = v1::ServiceSpec { ports: ports.to_vec(), ..spec() };
            spec.container.get_or_insert_default().network = network.into();
            service_spec(Some(spec), &open).err().map(|error| error.field.into_owned())
        };
        let clustered = |ports: &[v1::Port]| refused(ports, v1::NetworkMode::Cluster);
        let udp = v1::Port { name: String::new(), protocol: v1::Protocol::Udp.into(), ..port.clone() };
        assert_eq!(clustered(&[port.clone(), udp.clone()]), None);
        for (change, field) in [
            (v1::Port { name: "Http".to_owned(), ..port.clone() }, "name"),
            (v1::Port { container_port: 0, ..port.clone() }, "container_port"),
            (v1::Port { container_port: 65536, ..port.clone() }, "container_port"),
            (v1::Port { host_port: 65536, ..port.clone() }, "host_port"),
            (v1::Port { host_ip: "192.0.2.1".to_owned(), ..port.clone() }, "host_ip"),
            (v1::Port { host_ip: "127.0.0.1".to_owned(), host_port: 0, ..port.clone() }, "host_ip"),
            (v1::Port { protocol: 9, ..port.clone() }, "protocol"),
            (v1::Port { publish_mode: 9, ..port.clone() }, "publish_mode"),
        ] {
            assert_eq!(clustered(&[change]), Some(format!("spec.ports[0].{field}")));
        }
        let twice = v1::Port { name: String::new(), ..port.clone() };
        assert_eq!(clustered(&[port.clone(), twice]), Some("spec.ports[1].host_port".to_owned()));
        assert_eq!(
            clustered(&[port.clone(), v1::Port { host_port: 1, ..port.clone() }]),
            Some("spec.ports[1].name".to_owned())
        );
        for network in [v1::NetworkMode::Host, v1::NetworkMode::None] {
            assert_eq!(refused(std::slice::from_ref(&udp), network), Some("spec.ports[0].host_port".to_owned()));
        }
    }

    #[test]
    fn validation_errors_name_the_field() {
        let with = |change: fn(&mut v1::ServiceSpec)| {
            let mut spec = spec();
            change(&mut spec);
            service_spec(Some(spec), &Policy::default()).expect_err("invalid").field
        };
        assert_eq!(service_spec(None, &Policy::default()).expect_err("invalid").field, "spec");
        for name in ["", "Web", "a_b", "-a", "a-", "a.b", "über"] {
            let spec = v1::ServiceSpec { name: name.to_owned(), ..spec() };
            assert_eq!(service_spec(Some(spec), &Policy::default()).expect_err(name).field, "spec.name");
        }
        assert_eq!(with(|spec| spec.name = "a".repeat(64)), "spec.name");
        assert_eq!(with(|spec| spec.allow_from = vec!["prod".into(), "10.0.0.0/8".into()]), "spec.allow_from[1]");
        let negative = v1::Replicated { replicas: -1 };
        let spec_with = v1::ServiceSpec { mode: Some(v1::service_spec::Mode::Replicated(negative)), ..spec() };
        assert_eq!(
            service_spec(Some(spec_with), &Policy::default()).expect_err("negative").field,
            "spec.replicated.replicas"
        );
        let mut bad_limit = spec();
        bad_limit.resources = Some(v1::Resources {
            reservations: Some(v1::ResourceAmounts { cpu_millis: -1, memory_bytes: 0 }),
            limits: None,
        });
        let field = service_spec(Some(bad_limit), &Policy::default()).expect_err("limit").field;
        assert_eq!(field, "spec.resources.reservations.cpu_millis");
        let several =
            v1::ServiceSpec { name: "A".to_owned(), container: None, constraints: vec!["x".to_owned()], ..spec() };
        let all = service_spec(Some(several), &Policy::default()).expect_err("much is wrong");
        let all: Vec<_> = all.all().map(|invalid| &*invalid.field).collect();
        assert_eq!(all, ["spec.name", "spec.container.image", "spec.constraints[0]"]);
    }

    fn web(mut fields: serde_json::Value) -> v1::ServiceSpec {
        fields["name"] = "web".into();
        fields["container"]["image"] = "nginx".into();
        serde_json::from_str(&fields.to_string()).expect("a spec")
    }

    /// The state's tests of defaults and of the frozen layout rely on this.
    #[test]
    fn validation_only_adds_the_defaults() {
        let stated = serde_json::json!({"restart": {"delay": "1s"}, "lostAfter": "0s", "updateConfig": {}});
        for spec in [fixtures::full_spec(), stated, serde_json::json!({})].map(web) {
            let expected: ServiceSpec = with_defaults(spec.clone()).try_into().expect("valid");
            assert_eq!(service_spec(Some(spec), &Policy::default()).expect("valid"), expected);
        }
    }

    /// In hashicorp/nomad#6459, the change of a nested field left the containers as they were.
    #[test]
    fn no_change_is_overlooked_or_lost_in_the_log() {
        let old = service_spec(Some(web(fixtures::full_spec())), &Policy::default()).expect("valid").to_proto();
        warren_fuzz::fuzz(&[old.encode_to_vec().as_slice()], |bytes| {
            let Ok(new) = v1::ServiceSpec::decode(bytes) else { return };
            assert_eq!(fields::changes(&old, &new).is_empty(), old == new);
            assert!(old.container == new.container || fields::replaces_containers(&old, &new));
            if let Ok(valid) = service_spec(Some(new), &Policy::default()) {
                let stored = serde_json::to_string(&valid).expect("JSON");
                assert_eq!(serde_json::from_str::<ServiceSpec>(&stored).expect("a spec"), valid);
            }
        });
    }
}
