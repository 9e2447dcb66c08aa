//! The cluster's own names and their DNS records. No I/O.

use std::{
    net::IpAddr,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use hickory_server::proto::{
    ProtoError,
    rr::{
        LowerName, Name, RData, Record, RecordType,
        rdata::{A, AAAA, PTR, SOA, SRV},
    },
    serialize::binary::{BinEncodable as _, BinEncoder, NameEncoding},
};
use imbl::{HashMap, OrdMap};
use ipnet::IpNet;
use rand::seq::SliceRandom as _;
use warren_proto::v1;
use warren_spec::Stack;

/// TTL of all records, in seconds. Short, because containers come and go.
pub(crate) const TTL: u32 = 5;

/// Returns the only search domain of a stack's containers.
#[must_use]
pub fn search_domain(stack: &Stack, domain: &str) -> String {
    if stack.is_default() { domain.to_owned() } else { format!("{stack}.{domain}") }
}

/// Parses addresses of a service, and returns those that names lead to.
fn named_addresses(entry: &v1::ServiceEntry, addresses: &[String]) -> impl Iterator<Item = IpAddr> {
    let all = addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok());
    all.filter(|address| address.is_ipv4() || !entry.ipv6_for_ports())
}

/// The names within one stack.
#[derive(Clone, Debug, Default)]
struct StackNames {
    services: HashMap<String, Arc<Service>>,
    /// The services that have each alias.
    aliases: HashMap<String, Vec<Arc<Service>>>,
    /// Addresses of containers by their default hostname.
    hostnames: HashMap<String, Vec<IpAddr>>,
}

/// A service of the zone.
#[derive(Debug)]
struct Service {
    stack: Stack,
    name: String,
    entry: v1::ServiceEntry,
    virtuals: Vec<IpAddr>,
    /// What its name and its aliases resolve to.
    addresses: Vec<IpAddr>,
    /// All endpoints, healthy or not.
    endpoints: Vec<Endpoint>,
}

#[derive(Debug)]
struct Endpoint {
    slot: u32,
    /// The container's short id.
    hostname: String,
    healthy: bool,
    /// Whether a deployment keeps traffic from it. Only its hostname then leads to it.
    is_standby: bool,
    addresses: Vec<IpAddr>,
    /// The endpoint's full entry, if its ports differ from the service's.
    wire: Option<Box<v1::Endpoint>>,
}

impl Endpoint {
    /// Returns the endpoint's number for a port of its service, or `None` if it does not have that port.
    fn port(&self, of_service: &v1::Port) -> Option<u16> {
        let own = self.wire.as_ref().map_or(Some(of_service), |wire| wire.port(of_service))?;
        u16::try_from(own.container_port).ok()
    }
}

/// An answer for one of the cluster's names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The name has records of the requested type.
    Found {
        /// Records of the requested type.
        records: Vec<Record>,
        /// Address records of the names that `records` refer to.
        additional: Vec<Record>,
    },
    /// The name exists, but has no records of the requested type (NODATA).
    NoData,
    /// The name does not exist (NXDOMAIN).
    NoSuchName,
}

/// An immutable snapshot of the cluster's names. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Zone {
    domain: LowerName,
    /// The domain in DNS wire format.
    domain_bytes: Vec<u8>,
    /// The cluster's networks. The zone is authoritative for their reverse names.
    networks: Vec<IpNet>,
    /// The stacks that have services, by name.
    stacks: HashMap<String, StackNames>,
    /// Services by id, to find the former name of a renamed service.
    services: OrdMap<String, Arc<Service>>,
    /// Names by address.
    reverse: HashMap<IpAddr, (Stack, String)>,
    soa: Record,
    /// That record in DNS wire format.
    soa_bytes: Vec<u8>,
}

impl Zone {
    /// Creates a zone without services.
    ///
    /// # Errors
    ///
    /// When `domain` is not a valid domain name.
    pub fn new(domain: &str, networks: &[IpNet]) -> Result<Self, ProtoError> {
        let mut domain = Name::from_ascii(domain)?;
        domain.set_fqdn(true);
        let (soa, soa_bytes) = soa(&domain, 1)?;
        let mut domain_bytes = Vec::new();
        for label in &domain {
            domain_bytes.push(label.len() as u8);
            domain_bytes.extend_from_slice(label);
        }
        domain_bytes.push(0);
        Ok(Self {
            domain_bytes,
            domain: LowerName::new(&domain),
            networks: networks.to_vec(),
            stacks: HashMap::new(),
            services: OrdMap::new(),
            reverse: HashMap::new(),
            soa,
            soa_bytes,
        })
    }

    /// Replaces the zone's networks and services. An unchanged service costs one comparison.
    pub fn update<'a>(&mut self, networks: &[IpNet], services: impl Iterator<Item = &'a v1::ServiceEntry> + Clone) {
        self.networks = networks.to_vec();
        let ids: std::collections::BTreeSet<&str> = services.clone().map(|entry| entry.id.as_str()).collect();
        let gone: Vec<_> = self.services.keys().filter(|id| !ids.contains(id.as_str())).cloned().collect();
        for id in gone {
            self.remove(&id);
        }
        let has_changed =
            |entry: &v1::ServiceEntry| self.services.get(&entry.id).is_none_or(|known| known.entry != *entry);
        let updated: Vec<_> = services.filter(|entry| has_changed(entry)).collect();
        // Remove all changed services before inserting any: a name or an address may move from one service to another.
        for entry in &updated {
            self.remove(&entry.id);
        }
        for entry in updated {
            self.insert(entry);
        }
        let serial = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        // Cannot fail: `new` built a record from the same domain.
        if let Ok(soa) = soa(&Name::from(&self.domain), serial as u32) {
            (self.soa, self.soa_bytes) = soa;
        }
    }

    fn remove(&mut self, id: &str) {
        let Some(service) = self.services.remove(id) else { return };
        let endpoints = service.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
        for address in endpoints.chain(&service.virtuals) {
            self.reverse.remove(address);
        }
        let Some(names) = self.stacks.get_mut(service.stack.as_str()) else { return };
        for endpoint in &service.endpoints {
            names.hostnames.remove(&endpoint.hostname);
        }
        for alias in &service.entry.aliases {
            let mut others = names.aliases.remove(alias).unwrap_or_default();
            others.retain(|other| other.entry.id != id);
            if !others.is_empty() {
                names.aliases.insert(alias.clone(), others);
            }
        }
        names.services.remove(&service.name);
        if names.services.is_empty() {
            self.stacks.remove(service.stack.as_str());
        }
    }

    fn insert(&mut self, entry: &v1::ServiceEntry) {
        let parse = |list: &[String]| Vec::from_iter(named_addresses(entry, list));
        let endpoint = |e: &v1::Endpoint| Endpoint {
            slot: e.slot,
            hostname: warren_spec::short_id(&e.container_id).to_owned(),
            addresses: parse(&e.addresses),
            healthy: e.healthy,
            is_standby: e.weight == Some(0),
            wire: e.own_ports.is_some().then(|| Box::new(e.clone())),
        };
        let endpoints = entry.endpoints.iter().map(endpoint).collect();
        let (stack, name) = Stack::split(&entry.name);
        let names = self.stacks.entry(stack.to_string()).or_default();
        let (name, virtuals) = (name.to_ascii_lowercase(), parse(&entry.virtual_addresses));
        let service = Service { stack, name, entry: entry.clone(), virtuals, addresses: Vec::new(), endpoints };
        let service = Arc::new(Service { addresses: service.resolve(), ..service });
        for alias in &entry.aliases {
            names.aliases.entry(alias.clone()).or_default().push(Arc::clone(&service));
        }
        for endpoint in &service.endpoints {
            for address in &endpoint.addresses {
                self.reverse.insert(*address, (service.stack.clone(), service.instance(endpoint)));
            }
            names.hostnames.insert(endpoint.hostname.clone(), endpoint.addresses.clone());
        }
        for address in &service.virtuals {
            self.reverse.insert(*address, (service.stack.clone(), service.name.clone()));
        }
        names.services.insert(service.name.clone(), Arc::clone(&service));
        self.services.insert(entry.id.clone(), service);
    }

    /// The SOA record, which is part of negative answers.
    #[must_use]
    pub fn soa(&self) -> &Record {
        &self.soa
    }

    /// Answers a question from the stack `client`. Returns `None` if the name does not belong to the cluster, and the
    /// question must be forwarded.
    #[must_use]
    pub fn answer(&self, client: &Stack, name: &LowerName, kind: RecordType) -> Option<Answer> {
        let own = Name::from(name);
        if name.num_labels() > 2
            && let Ok(network) = own.parse_arpa_name()
        {
            return self.answer_reverse(client, &own, network, kind);
        }
        let below = self.domain.zone_of(name);
        let labels: Vec<String> = own.iter().map(|label| String::from_utf8_lossy(label).into_owned()).collect();
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        let labels = if below { &labels[..labels.len() - usize::from(self.domain.num_labels())] } else { &labels[..] };
        let (stack, host) = self.locate(client, labels, below)?;
        // An alias hides the addresses of a public name, but not its other records, like MX.
        if !below && host.len() > 1 && !kind.is_ip_addr() && self.has_alias(stack, host) {
            return None;
        }
        let mut addresses = Vec::new();
        if self.addresses(stack, host, &mut addresses) {
            return Some(answer_addresses(&own, kind, addresses));
        }
        Some(match host {
            [] if kind == RecordType::SOA => Answer::Found { records: vec![self.soa.clone()], additional: Vec::new() },
            [] => Answer::NoData,
            // NXDOMAIN would deny the names below a stack's domain, too (RFC 8020).
            [name] if below && labels.len() == 1 && self.stacks.contains_key(*name) => Answer::NoData,
            [protocol, service] if self.service(stack, service).is_some_and(|it| it.has_protocol(protocol)) => {
                Answer::NoData
            }
            [port, protocol, service] => match self.service(stack, service) {
                Some(service) => self.answer_port(client, &own, kind, port, protocol, service),
                None => Answer::NoSuchName,
            },
            _ => Answer::NoSuchName,
        })
    }

    /// Returns the stack that a name is in and its labels within that stack; `None` for a public name. `has_domain` is
    /// whether the cluster's domain follows the labels.
    pub(crate) fn locate<'a>(
        &self,
        client: &'a Stack,
        labels: &'a [&'a str],
        has_domain: bool,
    ) -> Option<(&'a str, &'a [&'a str])> {
        let own = client.as_str();
        let is_own = match labels {
            [] => has_domain,
            [_] => true,
            _ if !has_domain && self.has_alias(own, labels) => true,
            ["vip", service] if has_domain => self.service(own, service).is_some_and(|it| !self.is_vip_shadowed(it)),
            [.., "_tcp" | "_udp", _] if has_domain => true,
            // Without the domain, only SRV and `vip.` names of an existing service belong to the cluster. Others, like
            // `_dmarc.example.app`, are public, even if there is a service or a stack `app`.
            [.., "_tcp" | "_udp", service] | ["vip", service] => {
                labels.len() <= 3 && self.service(own, service).is_some()
            }
            _ => false,
        };
        match labels {
            _ if is_own => Some((own, labels)),
            [host @ .., stack] if has_domain => Some((*stack, host)),
            _ => None,
        }
    }

    /// Whether `vip.SERVICE.DOMAIN` is also what the search domain of this service's stack makes of the name of its
    /// service or alias `vip`, which then takes precedence.
    fn is_vip_shadowed(&self, service: &Service) -> bool {
        let stack = service.stack.as_str();
        !service.stack.is_default()
            && service.name == stack
            && (self.service(stack, "vip").is_some() || self.has_alias(stack, &["vip"]))
    }

    fn has_alias(&self, stack: &str, labels: &[&str]) -> bool {
        self.stacks.get(stack).is_some_and(|it| !it.aliases.is_empty() && it.aliases.contains_key(&labels.join(".")))
    }

    fn service(&self, stack: &str, name: &str) -> Option<&Service> {
        self.stacks.get(stack)?.services.get(name).map(Arc::as_ref)
    }

    /// The domain in DNS wire format. It may contain upper-case letters.
    #[must_use]
    pub fn domain_bytes(&self) -> &[u8] {
        &self.domain_bytes
    }

    /// The SOA record in DNS wire format. It is not compressed, and so valid anywhere in a message.
    #[must_use]
    pub fn soa_bytes(&self) -> &[u8] {
        &self.soa_bytes
    }

    /// Lists the names of services and containers: each one's stack, its name within that, and its addresses. The kinds
    /// of names that are used most come first. A name may be repeated. Aliases that begin with `vip.` are left out,
    /// because they mean something else with the domain appended.
    pub fn hosts(&self) -> impl Iterator<Item = (&Stack, String, Vec<IpAddr>)> {
        let services = || self.services.values();
        let endpoints = || services().flat_map(|service| service.endpoints.iter().map(move |it| (service, it)));
        let aliases = services().flat_map(|service| service.entry.aliases.iter().map(move |it| (service, it.clone())));
        let names = services()
            .map(|service| (service, service.name.clone()))
            .chain(aliases.filter(|(_, alias)| !alias.starts_with("vip.")))
            .chain(services().filter(|it| !self.is_vip_shadowed(it)).map(|it| (it, format!("vip.{}", it.name))))
            .chain(endpoints().map(|(service, endpoint)| (service, service.instance(endpoint))))
            .chain(endpoints().map(|(service, endpoint)| (service, endpoint.hostname.clone())));
        names.filter_map(|(service, name)| {
            let mut addresses = Vec::new();
            let exists = self.addresses(service.stack.as_str(), &name.split('.').collect::<Vec<_>>(), &mut addresses);
            exists.then_some((&service.stack, name, addresses))
        })
    }

    /// Appends the addresses of a name within a stack to `into`. Returns false if no service or container has it.
    pub(crate) fn addresses(&self, stack: &str, host: &[&str], into: &mut Vec<IpAddr>) -> bool {
        self.stacks.get(stack).is_some_and(|names| match host {
            [name] => names.addresses(name, into),
            ["vip", service] if names.virtual_addresses(service, into) => true,
            _ => names.alias_addresses(&host.join("."), into),
        })
    }

    fn answer_port(
        &self,
        client: &Stack,
        own: &Name,
        kind: RecordType,
        port: &str,
        protocol: &str,
        service: &Service,
    ) -> Answer {
        let is_it = |known: &&v1::Port| {
            !known.name.is_empty()
                && port.strip_prefix('_') == Some(known.name.as_str())
                && protocol == protocol_label(known)
        };
        let Some(port) = service.entry.ports.iter().find(is_it) else { return Answer::NoSuchName };
        if kind != RecordType::SRV || service.healthy().next().is_none() {
            return Answer::NoData;
        }
        let (mut records, mut additional) = (Vec::new(), Vec::new());
        let mut order: Vec<_> = service.healthy().collect();
        order.shuffle(&mut rand::rng());
        for endpoint in order {
            let Ok(target) = self.name_of(client, &service.stack, &service.instance(endpoint)) else { continue };
            let Some(number) = endpoint.port(port) else { continue };
            let srv = SRV::new(0, 10, number, target.clone());
            records.push(Record::from_rdata(own.clone(), TTL, RData::SRV(srv)));
            additional.extend(endpoint.addresses.iter().map(|address| record(&target, *address)));
        }
        Answer::Found { records, additional }
    }

    fn answer_reverse(&self, client: &Stack, own: &Name, network: IpNet, kind: RecordType) -> Option<Answer> {
        let ours = self.networks.iter().any(|known| known.contains(&network));
        if !ours {
            return None;
        }
        let full = network.prefix_len() == network.max_prefix_len();
        let found = full.then(|| self.reverse.get(&network.addr())).flatten();
        Some(match found.and_then(|(stack, name)| self.name_of(client, stack, name).ok()) {
            Some(target) if kind == RecordType::PTR => {
                let records = vec![Record::from_rdata(own.clone(), TTL, RData::PTR(PTR(target)))];
                Answer::Found { records, additional: Vec::new() }
            }
            Some(_) => Answer::NoData,
            // A partial reverse name may have names below it, so it is not NXDOMAIN.
            None if !full => Answer::NoData,
            None => Answer::NoSuchName,
        })
    }

    /// Returns the full name of a stack's service or container. Only within the stack `default` does it name no stack.
    fn name_of(&self, client: &Stack, stack: &Stack, label: &str) -> Result<Name, ProtoError> {
        let mut name = Name::from_ascii(label)?;
        if !(client.is_default() && stack.is_default()) {
            name = name.append_label(stack.as_str().as_bytes())?;
        }
        name.append_domain(&Name::from(&self.domain))
    }
}

impl StackNames {
    /// Appends the addresses of a single-label name (`web`, an alias, `web-2` or a container's short id) to `into`.
    /// Returns false if the name does not exist.
    fn addresses(&self, name: &str, into: &mut Vec<IpAddr>) -> bool {
        if let Some(service) = self.services.get(name) {
            into.extend(&service.addresses);
            return true;
        }
        if self.alias_addresses(name, into) {
            return true;
        }
        if let Some(addresses) = self.hostnames.get(name) {
            into.extend(addresses);
            return true;
        }
        let Some((service, slot)) = warren_spec::slot(name) else { return false };
        let Some(service) = self.services.get(service) else { return false };
        // While a container is being replaced, its slot has two endpoints: the first one is used.
        let in_slot = service.endpoints.iter().find(|endpoint| endpoint.slot == slot && !endpoint.is_standby);
        into.extend(in_slot.into_iter().flat_map(|endpoint| &endpoint.addresses));
        // Unhealthy containers are included: peers of one service may need each other to become healthy. A slot without
        // a running container is reported as NXDOMAIN.
        !into.is_empty()
    }

    /// Appends the addresses of the services with this alias to `into`. Returns false if there are none.
    fn alias_addresses(&self, alias: &str, into: &mut Vec<IpAddr>) -> bool {
        let Some(services) = self.aliases.get(alias) else { return false };
        // A service that would refuse connections is left out, unless the others are no better off.
        let rank = |service: &Arc<Service>| service.entry.serving().next().map(|endpoint| endpoint.healthy);
        let best = services.iter().filter_map(rank).max();
        into.extend(services.iter().filter(|service| rank(service) == best).flat_map(|service| &service.addresses));
        true
    }

    /// Appends the addresses of `vip.` and a service's name to `into`. Returns false if there is no such service.
    fn virtual_addresses(&self, service: &str, into: &mut Vec<IpAddr>) -> bool {
        let Some(service) = self.services.get(service) else { return false };
        into.extend(service.answered_virtuals());
        true
    }
}

impl Service {
    /// Returns the addresses for the service's name. Unready containers are given with IPv4 only: most never listen on
    /// IPv6, and some clients keep their first answer.
    fn resolve(&self) -> Vec<IpAddr> {
        // Only its virtual address makes a client wait.
        if self.entry.endpoint_mode() != v1::EndpointMode::Dnsrr || self.entry.holds_all_clients() {
            return self.answered_virtuals().collect();
        }
        let addresses = self.entry.serving().flat_map(|endpoint| {
            let all = named_addresses(&self.entry, &endpoint.addresses);
            all.filter(|address| endpoint.healthy || address.is_ipv4())
        });
        addresses.collect()
    }

    /// The ready endpoints (the API's field `healthy` means ready).
    fn healthy(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().filter(|endpoint| endpoint.healthy)
    }

    /// The service's virtual addresses, of the address families in which a healthy container can be reached. If there
    /// is no healthy container, only those of one family, preferably IPv4: clients then try one address instead of two.
    fn answered_virtuals(&self) -> impl Iterator<Item = IpAddr> {
        let reaches = |is_it: fn(&IpAddr) -> bool| self.healthy().flat_map(|endpoint| &endpoint.addresses).any(is_it);
        let (has_v4, has_v6) = match (reaches(IpAddr::is_ipv4), reaches(IpAddr::is_ipv6)) {
            (false, false) => {
                let has_v4 = self.virtuals.iter().any(IpAddr::is_ipv4);
                (has_v4, !has_v4)
            }
            reached => reached,
        };
        self.virtuals.iter().copied().filter(move |address| if address.is_ipv4() { has_v4 } else { has_v6 })
    }

    /// The endpoint's own name. Endpoints of a global service have no slot, so this is their hostname.
    fn instance(&self, endpoint: &Endpoint) -> String {
        if endpoint.slot == 0 { endpoint.hostname.clone() } else { format!("{}-{}", self.name, endpoint.slot) }
    }

    fn has_protocol(&self, label: &str) -> bool {
        self.entry.ports.iter().any(|port| !port.name.is_empty() && protocol_label(port) == label)
    }
}

fn answer_addresses(name: &Name, kind: RecordType, mut addresses: Vec<IpAddr>) -> Answer {
    addresses.retain(|address| kind == RecordType::ANY || is_of(*address, kind));
    if addresses.is_empty() {
        return Answer::NoData;
    }
    addresses.shuffle(&mut rand::rng());
    let records = addresses.into_iter().map(|address| record(name, address)).collect();
    Answer::Found { records, additional: Vec::new() }
}

fn protocol_label(port: &v1::Port) -> &'static str {
    if port.protocol() == v1::Protocol::Udp { "_udp" } else { "_tcp" }
}

fn is_of(address: IpAddr, kind: RecordType) -> bool {
    matches!((address, kind), (IpAddr::V4(_), RecordType::A) | (IpAddr::V6(_), RecordType::AAAA))
}

fn record(name: &Name, address: IpAddr) -> Record {
    let data = match address {
        IpAddr::V4(v4) => RData::A(A(v4)),
        IpAddr::V6(v6) => RData::AAAA(AAAA(v6)),
    };
    Record::from_rdata(name.clone(), TTL, data)
}

/// Builds and encodes the SOA record. The zone is never transferred, so refresh, retry and expire have no effect; the
/// last value is the TTL of negative answers, in seconds.
fn soa(domain: &Name, serial: u32) -> Result<(Record, Vec<u8>), ProtoError> {
    let [server, contact] = ["ns", "hostmaster"].map(|label| Name::from_ascii(label)?.append_domain(domain));
    let data = SOA::new(server?, contact?, serial, 3600, 600, 86_400, TTL);
    let record = Record::from_rdata(domain.clone(), TTL, RData::SOA(data));
    let mut bytes = Vec::new();
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_name_encoding(NameEncoding::Uncompressed);
    record.emit(&mut encoder)?;
    Ok((record, bytes))
}

#[cfg(test)]
mod tests;
