//! How close containers are to the limits that no probe sees: open files, memory, disks, one core, and accept queues.
//!
//! This takes several files of each process, so a task of its own reads them, and scrapes get its latest values.

mod disks;
mod listeners;
mod processes;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use warren_agent_ebpf::abi::container::state;
use warren_agent_host::cgroup::{Hierarchies, everywhere};
use warren_telemetry::{Measurement, Series, Source};

use self::{disks::Disks, listeners::Overflows, processes::Threads};
use super::{Groups, Maps, probe::with, usage};

const MIN_INTERVAL: Duration = Duration::from_secs(5);
/// With this pause for each process and thread, reading them takes under 1 % of a core.
const INTERVAL_PER_TASK: Duration = Duration::from_millis(20);
/// Number of a container's processes that are read.
const MAX_PROCESSES: usize = 128;

/// The latest series.
#[derive(Debug, Default)]
pub struct Saturation(ArcSwap<Vec<Series>>);

/// What is kept from one reading to the next.
struct SaturationReader {
    maps: Arc<Maps>,
    groups: Arc<Mutex<Groups>>,
    threads: Threads,
    overflows: Overflows,
}

/// The highest shares among a group's containers, from 0 to 1.
#[derive(Default)]
struct Fullest {
    by_resource: BTreeMap<&'static str, f64>,
    by_mount: BTreeMap<String, f64>,
}

impl Saturation {
    /// Reads the containers in these maps, until `shutdown`.
    pub fn start(
        maps: &Arc<Maps>,
        groups: &Arc<Mutex<Groups>>,
        tasks: &TaskTracker,
        shutdown: &CancellationToken,
    ) -> Arc<dyn Source> {
        let source = Arc::new(Self::default());
        let reader = SaturationReader {
            maps: Arc::clone(maps),
            groups: Arc::clone(groups),
            threads: Threads::default(),
            overflows: Overflows::default(),
        };
        tasks.spawn(shutdown.clone().run_until_cancelled_owned(Arc::clone(&source).refresh(reader)));
        source
    }

    async fn refresh(self: Arc<Self>, mut reader: SaturationReader) {
        while let Ok((series, returned)) = tokio::task::spawn_blocking(move || (reader.read(), reader)).await {
            reader = returned;
            self.0.store(Arc::new(series));
            tokio::time::sleep(MIN_INTERVAL.max(INTERVAL_PER_TASK * reader.threads.count() as u32)).await;
        }
    }
}

impl Source for Saturation {
    fn collect(&self) -> Vec<Series> {
        self.0.load().to_vec()
    }
}

impl SaturationReader {
    fn read(&mut self) -> Vec<Series> {
        let fullest = self.measure();
        let groups = self.groups.lock();
        self.overflows.totals.retain(|group, _| groups.resolve(*group).is_some());
        let mut series = Vec::new();
        // A pod's sandbox has the listeners of the pod's other containers.
        for (group, fullest) in fullest.into_iter().filter(|(group, _)| !groups.name(*group).ends_with("/pause")) {
            let labels = groups.labels(group);
            let gauge = |metric, label: (&str, &str), share: f64| {
                Series::new(metric, &with(&labels, &[label]), Measurement::Gauge(share.min(1.0)))
            };
            for (resource, share) in fullest.by_resource {
                series.push(gauge("warren_container_limit_usage_ratio", ("resource", resource), share));
            }
            for (path, share) in &fullest.by_mount {
                series.push(gauge("warren_container_disk_usage_ratio", ("path", path), *share));
            }
            if let Some(total) = self.overflows.totals.get(&group) {
                let total = Measurement::Counter(*total as f64);
                series.push(Series::new("warren_container_listen_overflows_total", &with(&labels, &[]), total));
            }
        }
        series
    }

    /// Reads the running containers, and returns their shares by group.
    fn measure(&mut self) -> BTreeMap<u32, Fullest> {
        let mut by_group = BTreeMap::<_, Fullest>::new();
        let host = &self.maps.options().host;
        let Some(mount) = host.cgroup2() else { return by_group };
        let hierarchies = Hierarchies::beside(&mount, "memory");
        let disks = Disks::of_this_process();
        self.threads.begin_reading();
        self.overflows.begin_reading(host);

        let containers: Vec<_> = self.maps.written().containers.iter().flatten().collect();
        let running =
            containers.into_iter().filter(|(_, container)| !matches!(container.state, state::CREATING | state::EXITED));
        let wanted = running.filter_map(|(cgroup, container)| {
            let group = self.maps.group(cgroup)?;
            let group = self.groups.lock().resolve(group)?;
            Some((cgroup, (group, container.init_tgid)))
        });
        for (cgroup, (group, init)) in usage::locate(&mount, usage::parent(&self.maps), wanted.collect()) {
            let Fullest { by_resource, by_mount } = by_group.entry(group).or_default();
            raise(by_resource, "memory", hierarchies.memory_share(&everywhere(&cgroup, "memory")));
            for pid in members(&mount, &cgroup, init) {
                let process = host.process(pid);
                raise(by_resource, "open_files", processes::open_files_share(&process));
                raise(by_resource, "core", self.threads.busiest(&process, Instant::now()));
            }
            for (path, share) in disks.used_by(&host.process(init)) {
                raise(by_mount, path, Some(share));
            }
            self.overflows.read(group, &host.process(init));
        }
        by_group
    }
}

fn raise<K: Ord>(shares: &mut BTreeMap<K, f64>, key: K, share: Option<f64>) {
    if let Some(share) = share {
        shares.entry(key).and_modify(|highest| *highest = highest.max(share)).or_insert(share);
    }
}

/// Returns the processes of a container. Outside the host's PID namespace, only the first one is known.
fn members(mount: &Path, cgroup: &Path, init: u32) -> BTreeSet<u32> {
    let file = mount.join(cgroup.strip_prefix("/").unwrap_or(cgroup)).join("cgroup.procs");
    let listed = fs::read_to_string(file).unwrap_or_default();
    listed
        .lines()
        .take(MAX_PROCESSES)
        .filter_map(|pid| pid.parse().ok())
        .chain([init])
        .filter(|pid| *pid != 0)
        .collect()
}
