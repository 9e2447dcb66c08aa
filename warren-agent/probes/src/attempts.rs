//! What the probes have counted of single containers; see [`warren_agent_ebpf::abi::attempts`].

mod records;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    time::Duration,
};

use aya::{Pod, maps::MapError};
use parking_lot::MutexGuard;
use warren_proto::v1;

pub(super) use self::records::CgroupRecords;
use super::{
    Error, LifecycleEvent, LifecycleEventKind, Maps,
    pinned::Hash,
    requests::{RequestMaps, readable_attempts},
    tcp::TcpMaps,
};

/// How long the counts of an ended container are kept: its successor may have to be compared with them.
const KEPT: Duration = Duration::from_secs(60);

impl Maps {
    fn records(&self) -> MutexGuard<'_, CgroupRecords> {
        self.cgroup_records.lock()
    }

    /// Adds settled DNS queries to the counts of a cgroup.
    pub(super) fn count_queries(&self, cgroup: u64, resolved: u64, failures: u64) {
        add(self.records().queries.entry(cgroup).or_default(), v1::Attempts { count: resolved + failures, failures });
    }

    /// Keeps a container in the samples for a while, if this event is its end.
    pub fn keep_sample(&self, event: &LifecycleEvent) {
        if event.kind == LifecycleEventKind::Stopped {
            self.records().ended.insert(event.cgroup, event.clone());
        }
    }

    /// Returns the counts of the containers in some groups, by container id.
    pub fn samples(&self, groups: &[u32]) -> BTreeMap<String, v1::ContainerSample> {
        let running = self.in_group(|group| groups.contains(&group));
        let mut owners: HashMap<_, _> = running.into_iter().map(|(id, cgroup)| (cgroup, id)).collect();
        let tcp = TcpMaps::open(self.directory()).ok().filter(|_| self.is_up(super::tcp::PROBE.name));
        let records = self.records();
        let ended = records.ended.values().filter(|end| groups.contains(&end.container.group));
        owners.extend(ended.map(|end| (end.cgroup, end.id.clone())));

        let served = RequestMaps::if_up(self).ok().flatten().map(|maps| maps.served(&owners)).unwrap_or_default();
        let mut samples = BTreeMap::<_, v1::ContainerSample>::new();
        for (cgroup, id) in owners {
            let container = self.container(&id).map(|(_, container)| container);
            let container = container.or_else(|| Some(records.ended.get(&cgroup)?.container));
            let sample = samples.entry(id.clone()).or_default();
            sample.served = served.get(&id).cloned();
            sample.container_id = id;
            sample.oom_kills = container.map_or(0, |container| container.oom_kills.into());
            add(sample.dns_queries.get_or_insert_default(), records.queries.get(&cgroup).copied().unwrap_or_default());
            if let Some(tcp) = &tcp {
                let ended = tcp.handshakes.get(&cgroup, 0).unwrap_or_default();
                let connects = v1::Attempts { count: ended.established + ended.failed, failures: ended.failed };
                add(sample.connects.get_or_insert_default(), connects);
            }
        }
        samples
    }

    /// Returns the requests that the containers have received, by container id. Unlike samples, it lists no sockets.
    pub fn served_totals(&self) -> HashMap<String, v1::ServedTotals> {
        let mut all = HashMap::<_, v1::ServedTotals>::new();
        let Ok(Some(maps)) = RequestMaps::if_up(self) else { return all };
        for (id, cgroup) in self.in_group(|_| true) {
            let totals = all.entry(id).or_default();
            let Ok(requests) = maps.by_cgroup.get(&cgroup, 0) else { continue };
            let readable = readable_attempts(&requests);
            totals.count += readable.count;
            totals.failures += readable.failures;
            totals.timed += requests.durations.count();
            totals.micros += requests.durations.sum_ns / 1000;
        }
        all
    }

    /// Returns how many requests each container has received in any protocol, by its id. Empty without the probe.
    pub fn request_counts(&self) -> HashMap<String, u64> {
        let mut all = HashMap::new();
        let Ok(Some(maps)) = RequestMaps::if_up(self) else { return all };
        for (id, cgroup) in self.in_group(|_| true) {
            let count = maps.by_cgroup.get(&cgroup, 0).map_or(0, |requests| requests.counts.iter().flatten().sum());
            *all.entry(id).or_default() += count;
        }
        all
    }

    /// Returns those of these containers to which a client is connected. Lists all sockets, unless there are none.
    pub fn with_clients(&self, containers: &HashSet<&str>) -> HashSet<String> {
        let Ok(Some(maps)) = RequestMaps::if_up(self) else { return HashSet::new() };
        let cgroups = self.in_group(|_| true).into_iter().filter(|(id, _)| containers.contains(id.as_str()));
        let served = maps.served(&cgroups.map(|(id, cgroup)| (cgroup, id)).collect());
        served.into_iter().filter(|(_, sample)| sample.open_connections > 0).map(|(id, _)| id).collect()
    }

    /// Removes the counts of cgroups that are gone. `now` is `CLOCK_MONOTONIC` time.
    pub(super) fn expire_samples(&self, now: Duration) -> Result<(), Error> {
        let CgroupRecords { queries, ended } = &mut *self.records();
        ended.retain(|_, end| now < Duration::from_nanos(end.at_ns) + KEPT);
        let is_kept = |cgroup: &u64| ended.contains_key(cgroup) || self.group(*cgroup).is_some();
        queries.retain(|cgroup, _| is_kept(cgroup));
        if !self.is_up(super::tcp::PROBE.name) {
            return Ok(());
        }
        retain(TcpMaps::open(self.directory())?.handshakes, is_kept).map_err(Error::map("TCP_HANDSHAKES"))?;
        let requests = RequestMaps::open(self.directory())?;
        retain(requests.rejected_by_cgroup, is_kept).map_err(Error::map("REJECTED_SERVED"))?;
        retain(requests.by_cgroup, is_kept).map_err(Error::map("REQUESTS_SERVED"))
    }
}

fn retain<V: Pod>(mut by_cgroup: Hash<u64, V>, is_kept: impl Fn(&u64) -> bool) -> Result<(), MapError> {
    let gone: Vec<_> = by_cgroup.keys().flatten().filter(|cgroup| !is_kept(cgroup)).collect();
    gone.iter().try_for_each(|cgroup| by_cgroup.remove(cgroup))
}

fn add(sum: &mut v1::Attempts, more: v1::Attempts) {
    sum.count += more.count;
    sum.failures += more.failures;
}
