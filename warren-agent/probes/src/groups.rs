//! Names of the groups that containers and their DNS queries are accounted to, and exemplars of their durations.

use std::{
    collections::{BTreeSet, HashMap},
    time::{Duration, Instant},
};

use warren_agent_ebpf::abi::{
    GROUP_NAME_LEN, GroupName,
    container::{duration, flag},
    dns::{qtype, rcode},
    group,
};
use warren_spec::Stack;
use warren_telemetry::{Exemplar, Exemplars, signals, stacks};

use super::{DnsEvent, Error, LifecycleEvent, LifecycleEventKind, Maps, Options, describe, provisional::Aliases};

/// Labels that identify a workload of another engine. In the name of a group, their values are separated by slashes.
const WORKLOAD: [&str; 3] = ["namespace", "workload", "container"];

/// Labels of a group, with their values.
pub type GroupLabels = Vec<(&'static str, String)>;

/// How long a group is kept after its last container, for the next one: a job that runs every hour continues its counts.
pub const RETENTION: Duration = Duration::from_secs(2 * 3600);

/// What a histogram of a group measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Timed {
    /// One of [`duration`].
    Container(u32),
    /// DNS queries with one of [`qtype`] and one of [`rcode`].
    Query(u8, u8),
}

/// Assigns numbers to groups, and finds their names by number. Both are stored in a pinned map beside the counts.
#[derive(Debug)]
pub struct Groups {
    /// Maximum number of groups.
    max: usize,
    /// Whether it was logged that there is no room for more.
    is_full: bool,
    /// Whether the groups are a cluster's services, and not workloads of other engines.
    are_services: bool,
    by_name: HashMap<String, u32>,
    names: HashMap<u32, String>,
    aliases: Aliases,
    /// The highest number that was assigned. Numbers are not reused, because a pending query may still have one.
    last: u32,
    exemplars: HashMap<(u32, Timed), Exemplars>,
    /// Queries that take at least this long are traced.
    dns_slow: Duration,
    /// When each group that has no container was first found without one.
    unused_since: HashMap<u32, Instant>,
    /// How often a name got no group of its own.
    overflows: u64,
    /// Like `.svc.cluster.local`, if the DNS names of Services stand for workloads.
    service_domain: Option<String>,
}

impl Groups {
    /// Reads the groups that were assigned before.
    #[must_use]
    pub fn load(maps: &Maps, options: &Options) -> Self {
        if let Err(error) = maps.complete_merge() {
            tracing::warn!(error = describe(&error), "the counts of ended containers cannot be merged");
        }
        let mut groups = Self {
            max: options.max_workloads,
            is_full: false,
            are_services: options.registered_only,
            by_name: HashMap::new(),
            names: HashMap::new(),
            aliases: Aliases::open(maps.directory()),
            last: 0,
            exemplars: HashMap::new(),
            dns_slow: options.dns_slow,
            unused_since: HashMap::new(),
            overflows: 0,
            service_domain: None,
        };
        for (number, name) in maps.group_names() {
            let text = String::from_utf8_lossy(&name).trim_end_matches('\0').to_owned();
            groups.by_name.insert(text.clone(), number);
            groups.names.insert(number, text);
            groups.last = groups.last.max(number);
        }
        groups
    }

    /// Returns the number of the group with this name, and assigns one if there is none. A name that is too long is
    /// truncated. If there are too many groups, those without containers are removed; if that is not enough, the result
    /// is [`group::OVERFLOW`].
    ///
    /// # Errors
    ///
    /// When a map cannot be written.
    pub fn number(&mut self, maps: &Maps, name: &str) -> Result<u32, Error> {
        let name = fit(name);
        if let Some(number) = self.by_name.get(&name) {
            self.unused_since.remove(number);
            return Ok(*number);
        }
        if self.names.len() >= self.max && self.forget_unused(maps, Instant::now())? == 0 {
            self.overflows += 1;
            if !std::mem::replace(&mut self.is_full, true) {
                tracing::warn!(
                    max = self.max,
                    "too many services or workloads (--max-workloads): further ones are measured together, as `other`"
                );
            }
            return Ok(group::OVERFLOW);
        }
        let number = (self.last + 1).max(group::FIRST_ASSIGNED);
        let mut bytes: GroupName = [0; GROUP_NAME_LEN];
        bytes[..name.len()].copy_from_slice(name.as_bytes());
        maps.add_group(number, bytes)?;
        self.last = number;
        self.by_name.insert(name.clone(), number);
        self.names.insert(number, name);
        Ok(number)
    }

    /// Returns the number of the group with this name, if it has one.
    pub fn find(&self, name: &str) -> Option<u32> {
        self.by_name.get(&fit(name)).copied()
    }

    /// Removes the groups that no container is accounted to any more, with their metrics: two hours after a call has
    /// first found them so, or at once if there is little room for others. Returns how many were removed.
    ///
    /// # Errors
    ///
    /// When a map cannot be written.
    pub fn forget_unused(&mut self, maps: &Maps, now: Instant) -> Result<usize, Error> {
        let is_short_of_room = self.names.len() >= self.max || maps.is_filling_up();
        let used = maps.used_groups();
        self.unused_since.retain(|number, _| !used.contains(number));
        let mut unused: BTreeSet<u32> = self.names.keys().copied().filter(|number| !used.contains(number)).collect();
        unused.retain(|number| {
            let since = *self.unused_since.entry(*number).or_insert(now);
            is_short_of_room || now.saturating_duration_since(since) >= RETENTION
        });
        if unused.is_empty() {
            return Ok(0);
        }
        maps.forget_groups(&self.aliases.of(&unused))?;
        self.names.retain(|number, _| !unused.contains(number));
        self.by_name.retain(|_, number| !unused.contains(number));
        self.exemplars.retain(|(number, _), _| !unused.contains(number));
        self.unused_since.retain(|number, _| !unused.contains(number));
        self.is_full = false;
        Ok(unused.len())
    }

    /// Returns the labels of a group: `service` in a cluster, else those of `namespace`, `workload` and
    /// `container` that have a value.
    #[must_use]
    pub fn labels(&self, number: u32) -> GroupLabels {
        let name = self.name(number);
        if self.are_services {
            return vec![("service", name.to_owned())];
        }
        if !name.contains('/') {
            return vec![("workload", name.to_owned())];
        }
        let labels = WORKLOAD.into_iter().zip(name.splitn(WORKLOAD.len(), '/'));
        labels.filter(|(_, value)| !value.is_empty()).map(|(label, value)| (label, value.to_owned())).collect()
    }

    /// Adds an exemplar for the duration that ends with an event. Ignores events whose duration is in no histogram.
    pub fn add_exemplar(&mut self, event: &LifecycleEvent, exemplar: Exemplar) {
        let which = match event.kind {
            LifecycleEventKind::Created if !event.has(flag::CREATE_FAILED) => duration::CREATE,
            LifecycleEventKind::Started => duration::START,
            LifecycleEventKind::Ready => duration::READY,
            _ => return,
        };
        self.exemplars.entry((event.container.group, Timed::Container(which))).or_default().add(exemplar);
    }

    /// Exports a slow query as a trace of its own, and adds its exemplar. Ignores queries that have failed quickly: with
    /// search domains, most do.
    pub(super) fn trace_query(&mut self, event: &DnsEvent) {
        if Duration::from_nanos(event.duration_ns) < self.dns_slow {
            return;
        }
        let (kind, code) = (qtype::of(event.qtype), event.outcome());
        let retransmits = event.retransmits.to_string();
        let (stack, workload) = self.split_name(event.group);
        let mut attributes = vec![
            ("warren.dns.type", qtype::NAMES[usize::from(kind)]),
            ("warren.dns.rcode", rcode::NAMES[usize::from(code)]),
            ("warren.dns.retransmits", &retransmits),
            ("warren.workload", workload),
        ];
        attributes.extend((!stack.is_default()).then(|| (stacks::ATTRIBUTE, stack.as_str())));
        attributes.extend(event.name.as_deref().map(|name| ("dns.question.name", name)));
        attributes.extend((code != rcode::NOERROR).then(|| (signals::ERROR_TYPE, rcode::NAMES[usize::from(code)])));
        if let Some(exemplar) = signals::record_root("DNS query (kernel)", event.times(), &attributes) {
            // The group may have been removed meanwhile.
            if event.group < group::FIRST_ASSIGNED || self.names.contains_key(&event.group) {
                self.exemplars.entry((event.group, Timed::Query(kind, code))).or_default().add(exemplar);
            }
        }
    }

    /// Returns how often a container's service or workload got no group of its own, because there were too many.
    pub(super) fn overflows(&self) -> u64 {
        self.overflows
    }

    /// Returns the exemplars of one of a group's histograms.
    pub(super) fn exemplars(&self, number: u32, which: Timed) -> impl Iterator<Item = Exemplar> {
        self.exemplars.get(&(number, which)).into_iter().flat_map(Exemplars::iter).copied()
    }

    /// Returns the numbers of the groups that were assigned.
    pub fn numbers(&self) -> impl Iterator<Item = u32> {
        self.names.keys().copied()
    }

    /// Returns the group that a number in the maps stands for; `None` while its container waits for a name.
    #[must_use]
    pub fn resolve(&self, number: u32) -> Option<u32> {
        self.aliases.resolve(number)
    }

    /// Returns the stack of a group, and its name there. Workloads of other engines have no stacks.
    pub(super) fn split_name(&self, number: u32) -> (Stack, &str) {
        let name = self.name(number).trim_matches('/');
        if self.are_services { Stack::split(name) } else { (Stack::DEFAULT, name) }
    }

    /// Returns how the series of a group name another service or workload.
    pub(super) fn relative_name(&self, number: u32, other: &str) -> String {
        if self.are_services { stacks::relative_name(&self.split_name(number).0, other) } else { other.to_owned() }
    }

    /// Has the DNS names of Kubernetes' Services stand for the peers `NAMESPACE/SERVICE`.
    pub fn name_services(&mut self, cluster_domain: &str) {
        self.service_domain = Some(format!(".svc.{cluster_domain}"));
    }

    /// Returns the peer of `SERVICE.NAMESPACE.svc.DOMAIN`, and of the names of pods below it.
    pub(super) fn service(&self, name: &str) -> Option<String> {
        let mut labels = name.strip_suffix(self.service_domain.as_ref()?)?.rsplit('.');
        Some(format!("{}/{}", labels.next()?, labels.next()?))
    }

    /// Returns the peer `PROJECT/SERVICE`, if a group's Compose project has a service of this name. Clients resolve the
    /// address of a container that has just started before the agent has found it.
    pub(super) fn sibling(&self, number: u32, name: &str) -> Option<String> {
        let (project, _) = self.name(number).split_once('/').filter(|(project, _)| !project.is_empty())?;
        self.find(&format!("{project}/{name}/")).map(|_| format!("{project}/{name}"))
    }

    /// Returns the name of a group. That of a service is qualified.
    #[must_use]
    pub fn name(&self, number: u32) -> &str {
        let number = self.resolve(number).unwrap_or(group::UNASSIGNED);
        match number {
            group::HOST => "host",
            group::UNASSIGNED => "unknown",
            group::OVERFLOW => "other",
            _ => self.names.get(&number).map_or("unknown", String::as_str),
        }
    }
}

/// Truncates a name to the size of a map value, and removes control characters, which are invalid in labels.
fn fit(name: &str) -> String {
    let mut fitted = String::new();
    for c in name.chars().filter(|c| !c.is_control()) {
        if fitted.len() + c.len_utf8() > GROUP_NAME_LEN {
            break;
        }
        fitted.push(c);
    }
    fitted
}
