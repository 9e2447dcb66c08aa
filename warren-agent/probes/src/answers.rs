//! Keeps a copy of the resolver's zone in the kernel, which answers containers' A and AAAA queries from it.
//!
//! A name is either current in the kernel or absent, and then the resolver answers.

use std::{
    collections::{HashMap, HashSet},
    net::{IpAddr, Ipv4Addr},
    os::fd::{AsFd as _, BorrowedFd},
};

use aya::{
    maps::{Array, MapData, MapError, PerCpuArray, ProgramArray},
    programs::ProgramFd,
};
use hickory_proto::rr::RecordType;
use parking_lot::{Mutex, MutexGuard};
use warren_agent_ebpf::abi::answers::{Client, Key, MAX_NAMES, Multiple, Name, SOA_LEN, Single, Template};
use warren_dns::{Limits, Zone, record_header};
use warren_histogram::Histogram;
use warren_spec::Stack;

use super::{
    Error, Maps, describe, monotonic_now,
    pinned::{Hash, or_absent, pinned_maps},
    probe::{Hook, Probe, Program},
};

const FILTER: &str = "answer_filter";
const QUERY: &str = "answer_query";
/// The types that the kernel answers, in the order of its arrays.
const TYPES: [RecordType; 2] = [RecordType::A, RecordType::AAAA];

pub(super) const PROBE: Probe = Probe {
    programs: &[Program { name: FILTER, hook: Hook::Classifier }, Program { name: QUERY, hook: Hook::Classifier }],
    is_enabled: |options| options.signals.kernel_answers,
    pins: AnswerMaps::pins,
    ..Probe::optional("answers")
};

pinned_maps! {
    /// The maps of the programs that answer.
    struct AnswerMaps {
        program: ProgramArray<MapData> = "ANSWER_PROGRAM",
        template: Array<MapData, Template> = "ANSWER_TEMPLATE",
        single: Hash<Key, Single> = "ANSWER_SINGLE",
        multiple: Hash<Key, Multiple> = "ANSWER_MULTIPLE",
        clients: Array<MapData, Client> = "ANSWER_CLIENTS",
        durations: PerCpuArray<MapData, Histogram> = "ANSWER_DURATIONS".copied(),
        reported: Array<MapData, Histogram> = "ANSWER_REPORTED".copied(),
    }
}

/// The kernel's part of the node's resolver.
#[derive(Debug)]
pub struct Answers {
    filter: ProgramFd,
    query: ProgramFd,
    limits: Limits,
    /// Locked for one entry at a time: the resolver needs them for every query.
    maps: Mutex<AnswerMaps>,
    /// What the kernel answers; `None` before the first update, and after one that failed.
    written: Mutex<Option<Hosts>>,
}

type Hosts = HashMap<Key, Vec<IpAddr>>;

impl Answers {
    /// Opens the programs and their maps. Returns `None` if they are not loaded.
    ///
    /// # Errors
    ///
    /// When their pins cannot be opened.
    pub fn open(maps: &Maps, limits: Limits) -> Result<Option<Self>, Error> {
        let (Some(filter), Some(query)) = (maps.classifier(FILTER)?, maps.classifier(QUERY)?) else { return Ok(None) };
        let maps = Mutex::new(AnswerMaps::open(maps.directory())?);
        Ok(Some(Self { filter, query, limits, maps, written: Mutex::default() }))
    }

    fn maps(&self) -> MutexGuard<'_, AnswerMaps> {
        self.maps.lock()
    }

    /// Returns the program for containers' links.
    pub fn filter(&self) -> BorrowedFd<'_> {
        self.filter.as_fd()
    }

    /// Has the kernel answer the queries from an address, if they arrive on this link.
    pub fn add_client(&self, address: Ipv4Addr, link: u32, stack: &Stack) -> Result<(), Error> {
        let interval_ns = 1_000_000_000 / u64::from(self.limits.rate.get());
        let burst_ns = interval_ns * u64::from(self.limits.burst.get());
        // A stack's name is a label. Were it not, no key would match.
        let stack = encode(stack.as_str()).unwrap_or(Name([0; _]));
        let client = Client { address: address.octets(), link, interval_ns, burst_ns, paid_ns: 0, stack };
        self.maps().clients.set(Client::index(client.address), client, 0).map_err(Error::map("ANSWER_CLIENTS"))
    }

    /// Has the kernel answer from this zone, or else not at all. Returns the number of names that are left to the
    /// resolver.
    ///
    /// # Errors
    ///
    /// When the kernel may still answer from an earlier zone.
    pub fn update(&self, zone: &Zone) -> Result<usize, Error> {
        let mut written = self.written.lock();
        let (earlier, (hosts, total)) = (written.take(), select(zone, MAX_NAMES as usize));
        match template(zone).map(|template| self.write(&template, earlier.as_ref(), hosts)) {
            Some(Ok(hosts)) => return Ok(total - written.insert(hosts).len()),
            Some(Err(error)) => tracing::warn!(error = describe(&error), "cannot write service names to the kernel"),
            None => tracing::debug!("the DNS domain is too long for answers in the kernel"),
        }
        or_absent(self.maps().program.clear_index(&0)).map_err(Error::map("ANSWER_PROGRAM"))?;
        Ok(total)
    }

    /// Writes the names that have changed. Returns those that the kernel has.
    fn write(&self, template: &Template, earlier: Option<&Hosts>, hosts: Hosts) -> Result<Hosts, MapError> {
        let present = match earlier {
            Some(earlier) => earlier.keys().copied().collect(),
            None => self.maps().names()?,
        };
        for name in present.iter().filter(|name| !hosts.contains_key(name)) {
            self.maps().remove(name)?;
        }
        let mut written = Hosts::with_capacity(hosts.len());
        for (name, addresses) in hosts {
            let is_current = earlier.is_some_and(|earlier| earlier.get(&name) == Some(&addresses));
            if is_current || self.maps().insert(name, &addresses).is_ok() {
                written.insert(name, addresses);
            } else {
                self.maps().remove(&name)?;
            }
        }
        self.maps().template.set(0, template, 0)?;
        if earlier.is_none() {
            self.maps().program.set(0, &self.query, 0)?;
        }
        Ok(written)
    }

    /// Reports the durations of the answers since the last call, by this agent or an earlier one.
    pub fn take_durations(&self, mut report: impl FnMut(RecordType, &Histogram)) -> Result<(), MapError> {
        let mut maps = self.maps();
        for (index, kind) in (0..).zip(TYPES) {
            let mut all = Histogram::EMPTY;
            maps.durations.get(&index, 0)?.iter().for_each(|of_processor| all.merge(of_processor));
            let reported = maps.reported.get(&index, 0)?;
            maps.reported.set(index, all, 0)?;
            let slots = std::array::from_fn(|slot| all.slots[slot].saturating_sub(reported.slots[slot]));
            report(kind, &Histogram { sum_ns: all.sum_ns.saturating_sub(reported.sum_ns), slots });
        }
        Ok(())
    }

    /// Charges a query that the resolver answers, and returns whether the client is within its rate limit; `None` if
    /// the kernel does not know the client.
    pub fn allows(&self, client: IpAddr) -> Option<bool> {
        let IpAddr::V4(address) = client else { return None };
        let (index, mut maps) = (Client::index(address.octets()), self.maps());
        let client = maps.clients.get(&index, 0).ok().filter(|client| client.address == address.octets())?;
        let Some(paid_ns) = client.charge(monotonic_now().as_nanos() as u64) else { return Some(false) };
        // A query that the kernel has answered between the two system calls is free.
        maps.clients.set(index, Client { paid_ns, ..client }, 0).ok().map(|()| true)
    }
}

impl AnswerMaps {
    fn names(&self) -> Result<Vec<Key>, MapError> {
        self.single.keys().chain(self.multiple.keys()).collect()
    }

    fn insert(&mut self, name: Key, addresses: &[IpAddr]) -> Result<(), MapError> {
        let single = Single::new(name, addresses);
        if single.is_complete() {
            self.single.insert(name, single, 0)?;
            or_absent(self.multiple.remove(&name))
        } else {
            self.multiple.insert(name, Multiple::new(name, addresses), 0)?;
            or_absent(self.single.remove(&name))
        }
    }

    fn remove(&mut self, name: &Key) -> Result<(), MapError> {
        or_absent(self.multiple.remove(name))?;
        or_absent(self.single.remove(name))
    }
}

/// Returns the first names of a zone, and the number of all.
fn select(zone: &Zone, at_most: usize) -> (Hosts, usize) {
    let (mut hosts, mut omitted) = (Hosts::new(), HashSet::new());
    for (stack, name, addresses) in zone.hosts() {
        match key(stack, &name) {
            Some(key) if hosts.len() < at_most || hosts.contains_key(&key) => _ = hosts.insert(key, addresses),
            _ => _ = omitted.insert((stack, name)),
        }
    }
    let total = hosts.len() + omitted.len();
    (hosts, total)
}

fn key(stack: &Stack, name: &str) -> Option<Key> {
    Some(Key { host: encode(name)?, stack: encode(stack.as_str())? })
}

fn encode(name: &str) -> Option<Name> {
    let mut labels = Vec::with_capacity(name.len() + 1);
    for label in name.split('.') {
        labels.push(u8::try_from(label.len()).ok().filter(|len| (1..64).contains(len))?);
        labels.extend_from_slice(label.as_bytes());
    }
    Name::new(&labels)
}

/// Returns `None` if the zone's domain is too long.
fn template(zone: &Zone) -> Option<Template> {
    let (domain, record) = (zone.domain_bytes(), zone.soa_bytes());
    let mut soa = [0; SOA_LEN];
    soa.get_mut(..record.len())?.copy_from_slice(record);
    Some(Template {
        domain: Name::new(domain)?,
        domain_len: domain.len() as u32,
        soa_len: record.len() as u32,
        soa,
        record_headers: TYPES.map(record_header),
    })
}

#[cfg(test)]
mod tests {
    use warren_proto::v1;

    use super::*;

    #[test]
    fn names_of_services_get_room_before_those_of_containers() {
        let endpoint = |slot| v1::Endpoint {
            container_id: format!("id{slot}"),
            slot,
            addresses: vec![format!("10.128.0.{slot}")],
            ..Default::default()
        };
        let web =
            v1::ServiceEntry { name: "web".to_owned(), endpoints: [1, 2].map(endpoint).into(), ..Default::default() };
        let mut zone = Zone::new("warren", &[]).expect("a zone");
        zone.update(&[], std::iter::once(&web));
        let (hosts, total) = select(&zone, 3);
        let expected: HashSet<_> =
            ["web", "vip.web", "web-1"].into_iter().filter_map(|name| key(&Stack::DEFAULT, name)).collect();
        assert_eq!((hosts.into_keys().collect::<HashSet<_>>(), total), (expected, 6));
    }

    #[test]
    fn domains_of_up_to_70_characters_fit() {
        let fits = |len: usize| {
            template(&Zone::new(&format!("{}.example", "x".repeat(len - 8)), &[]).expect("a zone")).is_some()
        };
        assert_eq!([70, 71].map(fits), [true, false]);
    }
}
