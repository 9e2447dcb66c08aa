//! The probes' maps, and functions that add to them. Their sizes are for a node with up to 8192 containers.

use core::{
    intrinsics::{AtomicOrdering, atomic_xadd},
    ptr::read_volatile,
};

use aya_ebpf::{
    bindings::{BPF_F_NO_PREALLOC, BPF_NOEXIST},
    helpers::bpf_ktime_get_ns,
    macros::map,
    maps::{Array, HashMap, LruHashMap, PerCpuArray, RingBuf},
};
use warren_agent_ebpf::abi::{
    Config, ContainerId, GroupName, Meta, Registration, SweepIntent, Usage,
    container::{self, Container, RecordKey, Unnamed, UnnamedKey},
    counter, dns, group,
    provisional::is_unnamed,
};
use warren_histogram::{Histogram, SLOTS, slot};

const CONTAINERS_MAX: u32 = 8192;
const RING_BYTES: u32 = 256 * 1024;

/// Settings of the programs. The agent sets them before loading.
#[unsafe(no_mangle)]
pub(crate) static CONFIG: Config = Config {
    build: 0,
    dns_slow_ns: 0,
    dns_timeout_ns: 0,
    dns_ports: [0; 4],
    registered_only: 0,
    oom_argument_is_pid: 0,
    dns_names: 0,
    tcp_connections: 0,
};

#[map]
pub(crate) static LIFECYCLE_RING: RingBuf = RingBuf::with_byte_size(RING_BYTES, 0);
#[map]
pub(crate) static DNS_RING: RingBuf = RingBuf::with_byte_size(RING_BYTES, 0);

/// Registrations by the agent, by container id.
#[map]
pub(crate) static REGISTRY: HashMap<ContainerId, Registration> = HashMap::with_max_entries(CONTAINERS_MAX, 0);
/// Operations in progress, by process id of the runtime. Not LRU: those that find no room are counted, and the agent
/// removes those whose exit was missed.
#[map]
pub(crate) static OPERATIONS: HashMap<u32, container::Operation> = HashMap::with_max_entries(1024, 0);
/// Containers, by cgroup id. Not LRU: their state must not be dropped silently.
#[map]
pub(crate) static CONTAINERS: HashMap<u64, container::Container> = HashMap::with_max_entries(CONTAINERS_MAX, 0);
/// Cgroup ids, by container id.
#[map]
pub(crate) static IDS: HashMap<ContainerId, u64> = HashMap::with_max_entries(CONTAINERS_MAX, 0);
/// Cgroups that were created inside a container's cgroup, with the id of the latter.
#[map]
pub(crate) static ALIASES: HashMap<u64, u64> = HashMap::with_max_entries(CONTAINERS_MAX, 0);
/// Group that DNS queries, durations and outcomes are accounted to, by id of a container's cgroup or of one inside it.
#[map]
pub(crate) static GROUPS: HashMap<u64, u32> = HashMap::with_max_entries(2 * CONTAINERS_MAX, 0);
/// Listening TCP sockets of containers, by the socket's address in the kernel.
#[map]
pub(crate) static LISTENERS: HashMap<u64, container::Listener> = HashMap::with_max_entries(2 * CONTAINERS_MAX, 0);
/// First eight bytes of the task names of container runtimes; 0 is unused.
#[map]
pub(crate) static RUNTIMES: Array<u64> = Array::with_max_entries(4, 0);

/// Durations of containers, by group. Only the agent inserts entries, when it assigns a group: the programs that time
/// containers must not allocate memory.
#[map]
static CONTAINER_DURATIONS: HashMap<RecordKey, Histogram> = HashMap::with_max_entries(8192, BPF_F_NO_PREALLOC);
/// Outcomes of containers, by group. Only the agent inserts entries.
#[map]
static CONTAINER_COUNTS: HashMap<RecordKey, u64> = HashMap::with_max_entries(16_384, BPF_F_NO_PREALLOC);
/// What is recorded of containers that belong to no group yet.
#[map]
static UNNAMED: HashMap<UnnamedKey, Unnamed> = HashMap::with_max_entries(2048, 0);
#[map]
static COUNTERS: PerCpuArray<u64> = PerCpuArray::with_max_entries(counter::COUNT, 0);

/// One direction of a TCP connection.
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct CutKey {
    /// The socket's cookie.
    pub(crate) cookie: u64,
    /// 1 for what the server sends, 0 for what the client sends.
    pub(crate) response: u64,
}

/// A DNS message over TCP that continues in the next segment.
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Cut {
    /// Sequence number of the next segment.
    pub(crate) sequence: u32,
    /// Length of the message's rest in bytes.
    pub(crate) rest: u32,
    /// 1 if only the length has been sent, and the next segment begins with the message.
    pub(crate) is_whole: u32,
}

/// Pending queries. LRU, so that queries that are never answered leave room for new ones.
#[map]
pub(crate) static DNS_PENDING: LruHashMap<dns::PendingKey, dns::Pending> = LruHashMap::with_max_entries(16_384, 0);
/// Cookies of TCP connections with data that could not be parsed.
#[map]
pub(crate) static DNS_LOSSY: LruHashMap<u64, u32> = LruHashMap::with_max_entries(1024, 0);
/// Messages over TCP whose rest is in the next segment.
#[map]
pub(crate) static DNS_CUT: LruHashMap<CutKey, Cut> = LruHashMap::with_max_entries(1024, 0);
/// Durations of DNS queries. Not preallocated: 4096 histograms would occupy 8 MB.
#[map]
pub(crate) static DNS_DURATIONS: HashMap<dns::HistogramKey, Histogram> =
    HashMap::with_max_entries(4096, BPF_F_NO_PREALLOC);
/// Counts of unanswered queries. Only the agent writes them; see its sweep.
#[map]
static DNS_TIMEOUTS: HashMap<dns::HistogramKey, u64> = HashMap::with_max_entries(4096, BPF_F_NO_PREALLOC);
/// An empty histogram, from which new ones are inserted: it is too large for the stack.
#[map]
static EMPTY_HISTOGRAM: Array<Histogram> = Array::with_max_entries(1, 0);

/// Used by the agent only: describes the counts in these maps.
#[map]
static META: Array<Meta> = Array::with_max_entries(1, 0);
/// Used by the agent only: since when each series counts, by a hash of its name and labels.
#[map]
static SERIES_STARTS: HashMap<u64, u64> = HashMap::with_max_entries(65_536, BPF_F_NO_PREALLOC);
/// Used by the agent only: the resource attributes of each group.
#[map]
static GROUP_ATTRIBUTES: HashMap<u32, [u8; 1024]> = HashMap::with_max_entries(1024, BPF_F_NO_PREALLOC);
/// Used by the agent only: names of the groups, which are needed as long as the counts.
#[map]
static GROUP_NAMES: HashMap<u32, GroupName> = HashMap::with_max_entries(4096, BPF_F_NO_PREALLOC);
/// Used by the agent only: the timeout that is being counted.
#[map]
static SWEEP_INTENT: Array<SweepIntent> = Array::with_max_entries(1, 0);
/// Used by the agent only: what the cgroups of each group's containers have counted.
#[map]
static USAGE: HashMap<u32, Usage> = HashMap::with_max_entries(2048, BPF_F_NO_PREALLOC);
/// Used by the agent only: the part of each cgroup's counters that is in `USAGE`.
#[map]
static USAGE_READ: HashMap<u64, Usage> = HashMap::with_max_entries(CONTAINERS_MAX, BPF_F_NO_PREALLOC);

/// Adds to a counter in a map, atomically: an interrupt may run another program between a load and a store.
#[inline(always)]
pub(crate) unsafe fn add(to: *mut u64, value: u64) {
    // SAFETY: the caller passes a pointer into a map value, aligned to 8.
    unsafe { atomic_xadd::<u64, u64, { AtomicOrdering::Relaxed }>(to, value) };
}

#[inline(always)]
pub(crate) fn count(index: u32) {
    count_many(index, 1);
}

#[inline(always)]
pub(crate) fn count_many(index: u32, events: u64) {
    if let Some(counter) = COUNTERS.get_ptr_mut(index) {
        // SAFETY: a map value.
        unsafe { add(counter, events) };
    }
}

/// Adds a duration to a histogram in a map.
#[inline(always)]
pub(crate) unsafe fn observe(histogram: *mut Histogram, ns: u64) {
    let slot = slot(ns);
    // The verifier does not follow the proof that `slot` is in range, and LLVM removes a plain check; the volatile copy
    // keeps the check in the program.
    // SAFETY: a local; then a map value, and a slot within it.
    unsafe {
        let slot = read_volatile(&slot);
        if slot < SLOTS {
            add(&raw mut (*histogram).sum_ns, ns);
            add((&raw mut (*histogram).slots).cast::<u64>().add(slot), 1);
        }
    }
}

/// Returns the group for which a duration or outcome of a container is recorded. If the container has no group yet,
/// stores the value in `UNNAMED` for the agent and returns `None`.
#[inline(always)]
unsafe fn group_for(cgroup: u64, container: *const Container, kind: u32, duration_ns: u64) -> Option<u32> {
    // The agent may have changed the container's group since its creation.
    // SAFETY: map values; the caller passes a valid container.
    unsafe {
        let group = GROUPS.get(cgroup).copied().unwrap_or((*container).group);
        if !is_unnamed(group) || cgroup == 0 {
            return Some(group);
        }
        let key = UnnamedKey { cgroup, kind, _reserved: 0 };
        let to = RecordKey { group: 0, kind: 0, by_agent: 0 };
        let at_ns = bpf_ktime_get_ns();
        let record = Unnamed { at_ns, duration_ns, to, count: 0, sum_ns: 0, id: (*container).id };
        // Fails if there is no room, or if a runtime has used the cgroup for two containers in a row.
        if UNNAMED.insert(key, record, BPF_NOEXIST.into()).is_ok() { None } else { Some(group::UNASSIGNED) }
    }
}

/// Records the duration of a container's phase. `which` is one of [`container::duration`].
///
/// # Safety
///
/// `container` must be valid.
#[inline(always)]
pub(crate) unsafe fn record_duration(cgroup: u64, container: *const Container, which: u32, ns: u64) {
    // SAFETY: the caller's duty; then a map value.
    unsafe {
        let Some(group) = group_for(cgroup, container, which, ns) else { return };
        match CONTAINER_DURATIONS.get_ptr_mut(RecordKey { group, kind: which as u16, by_agent: 0 }) {
            Some(histogram) => observe(histogram, ns),
            None => count(counter::LIFECYCLE_MAP_FULL),
        }
    }
}

/// Counts what has happened to a container. `outcome` is one of [`container::outcome`].
///
/// # Safety
///
/// `container` must be valid.
#[inline(always)]
pub(crate) unsafe fn record_outcome(cgroup: u64, container: *const Container, outcome: u32) {
    // SAFETY: the caller's duty; then a map value.
    unsafe {
        let Some(group) = group_for(cgroup, container, outcome, 0) else { return };
        match CONTAINER_COUNTS.get_ptr_mut(RecordKey { group, kind: outcome as u16, by_agent: 0 }) {
            Some(total) => add(total, 1),
            None => count(counter::LIFECYCLE_MAP_FULL),
        }
    }
}

/// Returns the group that a cgroup is accounted to.
#[inline(always)]
pub(crate) fn group_of(cgroup: u64) -> u32 {
    // SAFETY: the value is copied at once.
    unsafe { GROUPS.get(cgroup).copied().unwrap_or(group::HOST) }
}

/// Returns the value of a key, which begins as `initial`; `None` if the map has no room for it.
#[inline(always)]
pub(crate) fn entry<K, V>(map: &HashMap<K, V>, key: &K, initial: &V) -> Option<*mut V> {
    if let Some(value) = map.get_ptr_mut(key) {
        return Some(value);
    }
    // Fails if another CPU has inserted it first, or if the map is full, in which case the next lookup fails too.
    let _ = map.insert(key, initial, BPF_NOEXIST.into());
    map.get_ptr_mut(key)
}

/// Returns the histogram of a key; `None` if the map has no room for it.
#[inline(always)]
pub(crate) fn histogram<K>(map: &HashMap<K, Histogram>, key: &K) -> Option<*mut Histogram> {
    entry(map, key, EMPTY_HISTOGRAM.get(0)?)
}

/// Records the duration of an answered query. If there is no room for its histogram, the overflow group's is used; if
/// that has no room either, the query is counted as lost.
#[inline(always)]
pub(crate) fn observe_dns(key: &dns::HistogramKey, ns: u64) {
    let mut found = histogram(&DNS_DURATIONS, key);
    if found.is_none() {
        let overflow = dns::HistogramKey { group: group::OVERFLOW, ..*key };
        found = histogram(&DNS_DURATIONS, &overflow);
    }
    match found {
        // SAFETY: a map value.
        Some(histogram) => unsafe { observe(histogram, ns) },
        None => count(counter::DNS_HISTOGRAM_FULL),
    }
}
