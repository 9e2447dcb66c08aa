//! Counts the handshakes that the kernel has dropped because a listener's accept queue was full.

use std::{collections::HashMap, fs, os::unix::fs::MetadataExt as _, path::Path};

use warren_agent_host::paths::HostPaths;

/// Each network namespace has a file of its own, so its inode identifies the namespace. `ns/net` needs a capability.
const STATISTICS: &str = "net/netstat";

/// The counts of network namespaces, summed by group.
#[derive(Debug, Default)]
pub(super) struct Overflows {
    /// Since the agent's start.
    pub(super) totals: HashMap<u32, u64>,
    /// By group and namespace.
    previous: HashMap<(u32, u64), u64>,
    current: HashMap<(u32, u64), u64>,
    /// The namespaces whose counts are not those of one container.
    shared: [Option<u64>; 2],
}

impl Overflows {
    pub(super) fn begin_reading(&mut self, host: &HostPaths) {
        self.previous = std::mem::take(&mut self.current);
        self.shared = [namespace(&host.process(1)), namespace(Path::new("/proc/self"))];
    }

    /// Adds what the namespace of a process has counted since the previous reading.
    pub(super) fn read(&mut self, group: u32, process: &Path) {
        if let Some(namespace) = namespace(process).filter(|namespace| !self.shared.contains(&Some(*namespace)))
            && let Some(count) = fs::read_to_string(process.join(STATISTICS)).ok().as_deref().and_then(parse)
            && self.current.insert((group, namespace), count).is_none()
        {
            let before = self.previous.get(&(group, namespace)).unwrap_or(&count);
            *self.totals.entry(group).or_default() += count.saturating_sub(*before);
        }
    }
}

fn namespace(process: &Path) -> Option<u64> {
    fs::metadata(process.join(STATISTICS)).ok().map(|file| file.ino())
}

/// The file has a line of names, and below it one of values.
fn parse(statistics: &str) -> Option<u64> {
    let mut lines = statistics.lines().filter(|line| line.starts_with("TcpExt:"));
    let column = lines.next()?.split(' ').position(|name| name == "ListenOverflows")?;
    lines.next()?.split(' ').nth(column)?.parse().ok()
}
