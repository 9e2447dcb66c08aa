//! Resource usage of containers and of the node, as the kernel accounts for it.

mod samples;
mod used;

use std::{fs, path::Path, sync::Arc, time::Duration};

use warren_proto::v1;
use warren_telemetry::Source;

use crate::{
    cgroup::Hierarchies,
    disk,
    tasks::{RunningContainer, now},
};
pub(crate) use samples::Sampler;
pub(crate) use used::Used;

/// Metrics of the probes that are sent along with resource usage.
const SERIES: [&str; 7] = [
    "warren_container_create_duration_seconds",
    "warren_container_start_duration_seconds",
    "warren_container_stop_duration_seconds",
    "warren_dns_query_duration_seconds",
    "warren_dns_failures_total",
    "warren_dns_lookup_failures_total",
    // Always exported if DNS is measured, so its presence shows that it is.
    "warren_dns_sent_total",
];
/// Unit of CPU times in /proc/stat, whatever the kernel's own tick rate is.
const TICK: Duration = Duration::from_millis(10);

/// Reads the resource usage of the node and its containers. Containers that end meanwhile are left out.
pub(crate) fn read(
    running: &[RunningContainer],
    sources: &[Arc<dyn Source>],
    data_dir: &Path,
) -> v1::StreamStatsResponse {
    let hierarchies = Hierarchies::of_this_process();
    let containers = running.iter().filter_map(|container| of_container(container, &hierarchies)).collect();
    let series = sources.iter().flat_map(|source| source.collect());
    let series = series.filter(|series| SERIES.contains(&series.metric)).map(|series| series.to_proto()).collect();
    let node = v1::NodeStats { series, disk: disk::usage(data_dir), ..of_node() };
    v1::StreamStatsResponse { node: Some(node), containers }
}

/// Like [`read`], but only the CPU time and the memory in use, which takes fewer files.
pub(crate) fn cpu_and_memory(running: &[RunningContainer]) -> v1::StreamStatsResponse {
    let hierarchies = Hierarchies::of_this_process();
    let containers = running.iter().filter_map(|container| {
        let (cpu_usage_nanos, memory) = hierarchies.cpu_and_memory(&cgroups_of(container)?);
        let (container_id, (memory_bytes, _)) = (container.id.clone(), memory.unwrap_or_default());
        Some(v1::ContainerStats { container_id, cpu_usage_nanos, memory_bytes, ..Default::default() })
    });
    v1::StreamStatsResponse { node: Some(of_node()), containers: containers.collect() }
}

/// Returns a container's `/proc/PID/cgroup`, unless the PID belongs to another process by now.
fn cgroups_of(container: &RunningContainer) -> Option<String> {
    fs::read_to_string(format!("/proc/{}/cgroup", container.pid)).ok().filter(|cgroups| cgroups.contains(&container.id))
}

fn of_node() -> v1::NodeStats {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let (cpus, cpu_usage_nanos) = processors(&stat);
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib = |name: &str| {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()).unwrap_or(0)
    };
    let memory_total_bytes = kib("MemTotal") * 1024;
    v1::NodeStats {
        taken_at: Some(now()),
        cpus,
        cpu_usage_nanos,
        memory_bytes: memory_total_bytes.saturating_sub(kib("MemAvailable") * 1024),
        memory_total_bytes,
        ..Default::default()
    }
}

/// Returns the number of CPUs and their total busy time in nanoseconds.
fn processors(stat: &str) -> (u32, u64) {
    let numbered = |line: &&str| line.starts_with("cpu") && !line.starts_with("cpu ");
    let cpus = stat.lines().filter(numbered).count() as u32;
    let all = stat.lines().next().unwrap_or_default();
    let ticks: Vec<u64> = all.split_whitespace().skip(1).filter_map(|ticks| ticks.parse().ok()).collect();
    // user, nice, system, idle, iowait, irq, softirq. Steal is not this machine's; guest time is part of user time.
    let busy: u64 =
        ticks.iter().take(7).enumerate().filter(|(at, _)| *at != 3 && *at != 4).map(|(_, ticks)| ticks).sum();
    (cpus, busy * TICK.as_nanos() as u64)
}

fn of_container(container: &RunningContainer, hierarchies: &Hierarchies) -> Option<v1::ContainerStats> {
    let proc = format!("/proc/{}", container.pid);
    let cgroups = cgroups_of(container)?;
    let own_network = fs::read_link(format!("{proc}/ns/net")).ok() != fs::read_link("/proc/self/ns/net").ok();
    let dev = if own_network { fs::read_to_string(format!("{proc}/net/dev")).ok() } else { None };
    let (received, sent) = dev.map(|dev| traffic(&dev)).unzip();
    Some(v1::ContainerStats {
        container_id: container.id.clone(),
        taken_at: Some(now()),
        network_receive_bytes: received,
        network_transmit_bytes: sent,
        ..hierarchies.usage(&cgroups)
    })
}

/// Returns the bytes received and sent on all interfaces but loopback. `dev` is the content of `/proc/PID/net/dev`.
fn traffic(dev: &str) -> (u64, u64) {
    let interfaces = dev.lines().filter_map(|line| line.trim().split_once(':')).filter(|(name, _)| *name != "lo");
    interfaces.fold((0, 0), |(received, sent), (_, columns)| {
        let mut columns = columns.split_whitespace().map(|column| column.parse::<u64>().unwrap_or(0));
        (received + columns.next().unwrap_or(0), sent + columns.nth(7).unwrap_or(0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_excludes_idle_and_iowait() {
        let stat = "cpu  100 20 30 4000 500 6 7 9 50 0\ncpu0 1 2 3 4\ncpu1 1 2 3 4\nintr 5 1\n";
        assert_eq!(processors(stat), (2, (100 + 20 + 30 + 6 + 7) * 10_000_000));
        assert_eq!(processors(""), (0, 0));
    }

    #[test]
    fn node_traffic_excludes_loopback() {
        let dev = "Inter-|   Receive                                                |  Transmit\n \
            face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed\n    \
            lo:     999      1    0    0    0     0          0         0      999       1    0    0    0     0       0          0\n  \
            eth0:    1234     12    1    2    3     4          5         6    5678      13    0    0    0     0       0          0\n  \
            eth1:1000 1 0 0 0 0 0 0 2000 1 0 0 0 0 0 0\n";
        assert_eq!(traffic(dev), (2234, 7678));
    }
}
